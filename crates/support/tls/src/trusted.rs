//! Trusted certificates, and the verification of chains up to them.
//!
//! webpki builds and checks chains, but checks little of the trusted certificate at their end. This module
//! adds Go's rules: each issuer must be a CA, valid at this time and for this usage, with a key that may sign
//! certificates and within its limit on intermediate certificates. So if the trusted file contains the
//! certificate of a client, that client is accepted, but not certificates that it issues.
//!
//! A certificate that is itself in the trusted file needs no chain, even if it is marked as a CA, as those
//! from `openssl req -x509` are. Go does the same, and users rely on it.

use std::iter;

use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use tokio_rustls::rustls::{CertificateError, DistinguishedName, Error as Rustls, RootCertStore};
use webpki::{
    Cert, EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, VerifiedPath,
    anchor_from_trusted_cert,
};

use crate::certificate::{Usage, check_trusted, may_issue, parse};
use crate::compatible::{AsSigned, Compatible};
use crate::error::{Error, Result};
use crate::load::{self, Input};
use crate::uri_constraints;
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
    pub(crate) fn read(file: Option<Input<'_>>, provider: &CryptoProvider) -> Result<Self> {
        let (certificates, file) = match file {
            Some(file) => (load::certificates(file)?, Some(file.name())),
            None => (rustls_native_certs::load_native_certs().certs, None),
        };
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            // An invalid certificate among the system's CAs is ignored: it is not the user's mistake.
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
        self.verify_at(certificate, others, usage, now, Some(now))
    }

    /// Whether this has each certificate of the other.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.certificates.iter().all(|certificate| self.certificates.contains(certificate))
    }

    /// Whether the chain of a connection that was `opened` earlier leads to one of these certificates. Their own dates do
    /// not count, because a renewed CA begins after that handshake.
    pub(crate) fn still_trusts(&self, chain: &[CertificateDer<'_>], usage: Usage, opened: UnixTime) -> bool {
        chain
            .split_first()
            .is_some_and(|(own, others)| self.verify_at(own, others, usage, opened, None).is_ok())
    }

    /// The presented certificates must be valid at `now`, and the trusted one at `trusted_at`.
    fn verify_at(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
        trusted_at: Option<UnixTime>,
    ) -> Result<(), Rustls> {
        if self.certificates.contains(certificate) {
            return check_trusted(certificate, usage, trusted_at);
        }
        let presented: Vec<_> =
            iter::once(Compatible::of(certificate)).chain(others.iter().map(Compatible::of_issuer)).collect();
        let others: Vec<_> = presented[1..].iter().map(|issuer| issuer.der.clone()).collect();
        let as_signed = |&algorithm| AsSigned { algorithm, certificates: &presented };
        let algorithms: Vec<AsSigned<'_>> = self.algorithms.all.iter().map(as_signed).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        let check_issuers = |path: &VerifiedPath<'_>| self.check_issuers(path, usage, trusted_at);
        let refusal = |error| refusal(error, &presented);
        let parsed = EndEntityCert::try_from(&presented[0].der).map_err(refusal)?;
        let roots = &self.roots.roots;
        let verified =
            parsed.verify_for_usage(&algorithms, roots, &others, now, usage, None, Some(&check_issuers));
        verified.map(drop).map_err(refusal)
    }

    /// Checks the issuers in a chain for what webpki does not check.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        usage: Usage,
        now: Option<UnixTime>,
    ) -> Result<(), webpki::Error> {
        let between: Vec<CertificateDer<'_>> = path.intermediate_certificates().map(Cert::der).collect();
        let is_root = |certificate: &CertificateDer<'_>| {
            anchor_from_trusted_cert(certificate).is_ok_and(|anchor| anchor == *path.anchor())
        };
        let root = self.certificates.iter().find(|certificate| {
            is_root(certificate)
                && may_issue(certificate, between.len())
                && check_trusted(certificate, usage, now).is_ok()
        });
        let all_may_issue = between.iter().enumerate().all(|(before, issuer)| may_issue(issuer, before));
        let root = root.filter(|_| all_may_issue).ok_or(webpki::Error::UnknownIssuer)?;
        let leaf = path.end_entity().der();
        match uri_constraints::are_met(iter::once(&leaf).chain(&between).chain([root])) {
            true => Ok(()),
            false => Err(webpki::Error::NameConstraintViolation),
        }
    }
}

/// As in Go, a certificate fits if it lists this usage, the usage "any", or no usage.
impl ExtendedKeyUsageValidator for Usage {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        const ANY: &[u8] = &[0x55, 0x1d, 0x25, 0];
        let needed: &[u8] = match self {
            Self::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            Self::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
        };
        let listed = listed.collect::<Result<Vec<_>, _>>()?;
        match listed.is_empty() || [needed, ANY].iter().any(|id| listed.contains(&KeyPurposeId::new(id))) {
            true => Ok(()),
            false => Err(WRONG_USAGE),
        }
    }
}

#[expect(deprecated, reason = "only webpki can create the error that replaces this one")]
const WRONG_USAGE: webpki::Error = webpki::Error::RequiredEkuNotFound;

/// Converts an error of webpki to an error of rustls.
fn refusal(error: webpki::Error, presented: &[Compatible<'_>]) -> Rustls {
    Rustls::InvalidCertificate(match error {
        // As in Go, a CA that only has the name of a trusted CA is unknown.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            CertificateError::UnknownIssuer
        }
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        error if error == WRONG_USAGE => CertificateError::InvalidPurpose,
        error => {
            return Refusal(format!("tls: failed to verify certificate: x509: {}", cause(&error, presented)))
                .into();
        }
    })
}

/// Explains an error of webpki, which has only a name.
fn cause(error: &webpki::Error, presented: &[Compatible<'_>]) -> String {
    /// Key usage, alternative names, basic constraints, name constraints, CRL distribution points, extended key usage.
    const HANDLED: [&str; 6] = ["2.5.29.15", "2.5.29.17", "2.5.29.19", "2.5.29.30", "2.5.29.31", "2.5.29.37"];
    match error {
        webpki::Error::UnsupportedCriticalExtension => {
            let unhandled = presented.iter().find_map(|certificate| {
                let certificate = parse(&certificate.der).ok()?;
                let critical = certificate.extensions().iter().filter(|extension| extension.critical);
                let id = critical
                    .map(|extension| extension.oid.to_id_string())
                    .find(|id| !HANDLED.contains(&id.as_str()))?;
                Some(format!(" {id} in the certificate of {:?}", certificate.subject().to_string()))
            });
            format!("unhandled critical extension{}", unhandled.unwrap_or_default())
        }
        webpki::Error::NameConstraintViolation => {
            "a root or intermediate certificate is not authorized to sign for this name: \
             its NameConstraints exclude the name, or limit other names than hosts, addresses and URIs"
                .to_owned()
        }
        webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "a certificate is signed with an unsupported algorithm; \
             use RSA or ECDSA with SHA-256, SHA-384 or SHA-512, or Ed25519"
                .to_owned()
        }
        webpki::Error::EndEntityUsedAsCa => {
            "certificate is not authorized to sign other certificates".to_owned()
        }
        webpki::Error::PathLenConstraintViolated => {
            "too many intermediates for path length constraint".to_owned()
        }
        error => error.to_string(),
    }
}
