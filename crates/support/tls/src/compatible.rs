//! Rewrites certificates that Go accepts and webpki does not, so that webpki accepts them.
//!
//! | certificate | created by | rewritten as |
//! |---|---|---|
//! | version 1, without extensions | `openssl x509 -req` without `-extfile` | version 3, without extensions |
//! | a client's or server's, but marked as a CA | `openssl req -x509 -CA` | the same, not marked as a CA |
//!
//! Nothing else changes, and [`AsSigned`] verifies the signature over the original bytes. A rewritten
//! certificate cannot issue others, so only the certificate that a client or server presents as its own is
//! rewritten, never an issuer.

use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Sequence, ToDer as _};
use x509_parser::nom::Offset as _;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// `[0] { INTEGER 2 }`: the beginning of a version 3 certificate. A version 1 certificate begins with its
/// serial number.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];

/// A certificate in a form that webpki accepts.
#[derive(Debug)]
pub(crate) struct Compatible<'a> {
    pub(crate) der: CertificateDer<'a>,
    rewritten: Option<Rewritten>,
}

/// The signed part of a certificate, before and after it was rewritten.
#[derive(Debug)]
struct Rewritten {
    now: Vec<u8>,
    before: Vec<u8>,
}

impl<'a> Compatible<'a> {
    /// Rewrites the certificate if necessary.
    pub(crate) fn of(certificate: &'a CertificateDer<'_>) -> Self {
        let der = certificate.as_ref();
        Self::rewrite(der).unwrap_or_else(|| Self { der: CertificateDer::from(der), rewritten: None })
    }

    fn rewrite(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let before: &[u8] = certificate.tbs_certificate.as_ref();
        let now = match certificate.version() == X509Version::V1 {
            true => with_version(before)?,
            false => without_mark(before, &certificate)?,
        };
        // The signature algorithm and the signature.
        let rest = der.get(der.offset(before) + before.len()..)?;
        let der = sequence(&[&now, rest])?.into();
        Some(Self { der, rewritten: Some(Rewritten { now, before: before.to_vec() }) })
    }

    /// The original bytes, if `message` is the rewritten signed part.
    fn signed<'b>(&'b self, message: &'b [u8]) -> &'b [u8] {
        match &self.rewritten {
            Some(Rewritten { now, before }) if now == message => before,
            _ => message,
        }
    }
}

fn with_version(signed: &[u8]) -> Option<Vec<u8>> {
    let (_, fields) = Sequence::from_der(signed).ok()?;
    sequence(&[VERSION_3, &fields.content])
}

/// Removes the CA mark; `None` if the certificate has none.
fn without_mark(signed: &[u8], certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let constraints = certificate.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
    // SEQUENCE { BOOLEAN TRUE, ..
    let [_, _, 1, 1, 0xff, ..] = constraints else { return None };
    let mut changed = signed.to_vec();
    *changed.get_mut(signed.offset(constraints) + 4)? = 0;
    Some(changed)
}

fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}

/// A signature algorithm that verifies the original bytes of a rewritten certificate.
#[derive(Debug)]
pub(crate) struct AsSigned<'a> {
    pub(crate) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(crate) certificate: &'a Compatible<'a>,
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.algorithm.verify_signature(public_key, self.certificate.signed(message), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
