//! Trusted certificates, and the verification of chains up to them.
//!
//! webpki builds and checks chains, but checks little of the trusted certificate at their end. This module
//! adds Go's rules: each issuer must be a CA, valid at this time and for this usage, with a key that may sign
//! certificates and within its limit on intermediate certificates. So if the trusted file contains the
//! certificate of a client, that client is accepted, but not certificates that it issues.
//!
//! A certificate that is itself in the trusted file needs no chain, even if it is marked as a CA, as those
//! from `openssl req -x509` are. Go does the same, and users rely on it.

use std::path::Path;

use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use tokio_rustls::rustls::{CertificateError, DistinguishedName, Error as Rustls, RootCertStore};
use webpki::{Cert, EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};

use crate::certificate::{Usage, check_trusted, may_issue};
use crate::compatible::{AsSigned, Compatible};
use crate::error::{Error, Result};
use crate::load;
use crate::verify::Refusal;

/// The trusted certificates, also in the form that webpki uses.
#[derive(Debug)]
pub(crate) struct Trusted {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Trusted {
    /// Reads the certificates in a file, or those that the system trusts.
    pub(crate) fn read(file: Option<&Path>, provider: &CryptoProvider) -> Result<Self> {
        let (certificates, file) = match file {
            Some(file) => (load::certificates(file)?, Some(file)),
            None => (rustls_native_certs::load_native_certs().certs, None),
        };
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            // An invalid certificate among those of the system is ignored: it is not the user's mistake.
            if let (Err(error), Some(file)) = (roots.add(certificate.clone()), file) {
                return Err(Error::Content { path: file.to_owned(), what: error.to_string() });
            }
        }
        if roots.is_empty() {
            return Err(Error::settings("no trusted CA: the system has no CA certificates"));
        }
        Ok(Self { certificates, roots, algorithms: provider.signature_verification_algorithms })
    }

    /// The subjects of the trusted certificates. ClientVerifier may use them to choose a certificate.
    pub(crate) fn names(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// Checks that a certificate is trusted, or issued by a trusted one through the `others` that were
    /// presented with it.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Rustls> {
        if self.certificates.contains(certificate) {
            return check_trusted(certificate, usage, now);
        }
        let compatible = Compatible::of(certificate);
        let as_signed = |&algorithm| AsSigned { algorithm, certificate: &compatible };
        let algorithms: Vec<AsSigned<'_>> = self.algorithms.all.iter().map(as_signed).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        let purpose = match usage {
            Usage::Client => KeyUsage::client_auth(),
            Usage::Server => KeyUsage::server_auth(),
        };
        let check_issuers = |path: &VerifiedPath<'_>| match self.issuers_are_valid(path, usage, now) {
            true => Ok(()),
            false => Err(webpki::Error::UnknownIssuer),
        };
        let parsed = EndEntityCert::try_from(&compatible.der).map_err(refusal)?;
        let roots = &self.roots.roots;
        let verified =
            parsed.verify_for_usage(&algorithms, roots, others, now, purpose, None, Some(&check_issuers));
        verified.map(drop).map_err(refusal)
    }

    /// Checks the issuers in a chain for what webpki does not check.
    fn issuers_are_valid(&self, path: &VerifiedPath<'_>, usage: Usage, now: UnixTime) -> bool {
        let between: Vec<CertificateDer<'_>> = path.intermediate_certificates().map(Cert::der).collect();
        let is_root = |certificate: &CertificateDer<'_>| {
            anchor_from_trusted_cert(certificate).is_ok_and(|anchor| anchor == *path.anchor())
        };
        between.iter().enumerate().all(|(before, issuer)| may_issue(issuer, before))
            && self.certificates.iter().any(|certificate| {
                is_root(certificate)
                    && may_issue(certificate, between.len())
                    && check_trusted(certificate, usage, now).is_ok()
            })
    }
}

/// Converts an error of webpki to that of rustls.
fn refusal(error: webpki::Error) -> Rustls {
    Rustls::InvalidCertificate(match error {
        // As in Go, an authority that only has the name of a trusted one is an unknown one.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            CertificateError::UnknownIssuer
        }
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        error => return Refusal(format!("tls: failed to verify certificate: x509: {error}")).into(),
    })
}
