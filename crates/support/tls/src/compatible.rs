//! Rewrites certificates that Go accepts and webpki does not, so that webpki accepts them.
//!
//! | certificate | created by | rewritten as |
//! |---|---|---|
//! | version 1, without extensions | `openssl x509 -req` without `-extfile` | version 3, without extensions |
//! | a client's or server's, but marked as a CA | `openssl req -x509 -CA` | the same, not marked as a CA |
//! | with critical policies | company CAs | not critical; as in Go, every policy is acceptable |
//! | with URIs | SPIFFE | with registered ids in their place, which [`uri_constraints`](crate::uri_constraints) checks |
//!
//! Nothing else changes, and [`AsSigned`] verifies the signature over the original bytes. The first two rows apply only to
//! the certificate that a client or server presents as its own, never to an issuer.

use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Sequence, ToDer as _};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::nom::Offset as _;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// `[0] { INTEGER 2 }`: the beginning of a version 3 certificate. A version 1 certificate begins with its
/// serial number.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
const TRUE: u8 = 0xff;
/// The tags of two kinds of alternative names.
const URI: u8 = 0x86;
const REGISTERED_ID: u8 = 0x88;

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
    /// Rewrites the certificate of a client or server if necessary.
    pub(crate) fn of(certificate: &'a CertificateDer<'_>) -> Self {
        Self::new(certificate, true)
    }

    /// Rewrites an intermediate certificate if necessary.
    pub(crate) fn of_issuer(certificate: &'a CertificateDer<'_>) -> Self {
        Self::new(certificate, false)
    }

    fn new(der: &'a [u8], is_leaf: bool) -> Self {
        Self::rewrite(der, is_leaf)
            .unwrap_or_else(|| Self { der: CertificateDer::from(der), rewritten: None })
    }

    fn rewrite(der: &[u8], is_leaf: bool) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let before: &[u8] = certificate.tbs_certificate.as_ref();
        let now = match is_leaf && certificate.version() == X509Version::V1 {
            true => with_version(before)?,
            false => with_known_extensions(before, &certificate, is_leaf)?,
        };
        // The signature algorithm and the signature.
        let rest = der.get(der.offset(before) + before.len()..)?;
        let der = sequence(&[&now, rest])?.into();
        Some(Self { der, rewritten: Some(Rewritten { now, before: before.to_vec() }) })
    }

    /// The original bytes, if `message` is the rewritten signed part.
    fn signed(&self, message: &[u8]) -> Option<&[u8]> {
        self.rewritten
            .as_ref()
            .filter(|rewritten| rewritten.now == message)
            .map(|rewritten| &*rewritten.before)
    }
}

fn with_version(signed: &[u8]) -> Option<Vec<u8>> {
    let (_, fields) = Sequence::from_der(signed).ok()?;
    sequence(&[VERSION_3, &fields.content])
}

/// Changes single bytes of the extensions; `None` if none needs a change.
fn with_known_extensions(signed: &[u8], certificate: &X509Certificate<'_>, is_leaf: bool) -> Option<Vec<u8>> {
    let mut changed = signed.to_vec();
    let mut replace = |at: usize, old: u8, new: u8| {
        if let Some(byte) = changed.get_mut(at).filter(|byte| **byte == old) {
            *byte = new;
        }
    };
    // The tag and the length of a value precede its content.
    let tag_of = |content: &[u8]| {
        let header = 2 + usize::from(content.len() > 0x7f) + usize::from(content.len() > 0xff);
        signed.offset(content) - header
    };
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            // SEQUENCE { BOOLEAN TRUE, ..
            ParsedExtension::BasicConstraints(_)
                if is_leaf && matches!(extension.value, [_, _, 1, 1, ..]) =>
            {
                replace(signed.offset(extension.value) + 4, TRUE, 0);
            }
            ParsedExtension::CertificatePolicies(_) if extension.critical => {
                replace(tag_of(extension.value) - 1, TRUE, 0);
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                for name in &names.general_names {
                    if let GeneralName::URI(uri) = name
                        && !uri.is_empty()
                    {
                        replace(tag_of(uri.as_bytes()), URI, REGISTERED_ID);
                    }
                }
            }
            _ => {}
        }
    }
    (changed != signed).then_some(changed)
}

fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}

/// A signature algorithm that verifies the original bytes of a rewritten certificate.
#[derive(Debug)]
pub(crate) struct AsSigned<'a> {
    pub(crate) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(crate) certificates: &'a [Compatible<'a>],
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let original = self.certificates.iter().find_map(|certificate| certificate.signed(message));
        self.algorithm.verify_signature(public_key, original.unwrap_or(message), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
