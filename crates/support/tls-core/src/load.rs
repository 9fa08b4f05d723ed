//! Reads certificates, keys and revocation lists from PEM and DER files.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error as Rustls, InconsistentKeys};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::compatible::Compatible;
use crate::error::{Error, P521_HINT, Result};
use crate::key_text::key_text;
use crate::settings::Pair;

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|source| Error::File { path: path.to_owned(), source })
}

fn content(path: &Path, what: impl ToString) -> Error {
    Error::Content { path: path.to_owned(), what: what.to_string() }
}

/// The sections of one kind in the text of a PEM file.
fn sections<T: PemObject>(path: &Path, text: &str) -> impl Iterator<Item = Result<T>> {
    // The library would print these lines as lists of numbers.
    let explain = |error| match error {
        pem::Error::MissingSectionEnd { end_marker } => {
            format!("section end {:?} missing", String::from_utf8_lossy(&end_marker))
        }
        pem::Error::IllegalSectionStart { line } => {
            format!("illegal section start: {:?}", String::from_utf8_lossy(&line))
        }
        error => error.to_string(),
    };
    T::pem_reader_iter(text.as_bytes())
        .map(move |section| section.map_err(|error| content(path, explain(error))))
}

/// The certificates in a PEM file, at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let text = key_text(&read(path)?);
    let certificates = sections(path, &text).collect::<Result<Vec<_>>>()?;
    match certificates.is_empty() {
        true => Err(content(path, "tls: failed to find any PEM data in certificate input")),
        false => Ok(certificates),
    }
}

/// The first private key in a PEM file: PKCS #1, PKCS #8 or SEC1.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>> {
    let text = key_text(&read(path)?);
    let key = sections(path, &text).next().transpose()?;
    key.ok_or_else(|| {
        let what = match text.contains(" ENCRYPTED") {
            true => "tls: encrypted private keys are not supported",
            false => "tls: failed to find any PEM data in key input",
        };
        content(path, what)
    })
}

/// A certificate chain with its private key.
pub(crate) fn certified_key(pair: Pair<'_>, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>> {
    let (certificates, key) = (certificates(pair.cert)?, private_key(pair.key)?);
    // rustls compares the key with the first certificate, so it must be able to parse that certificate.
    let compatible = certificates.iter().map(|certificate| Compatible::of(certificate).der.into_owned());
    match CertifiedKey::from_der(compatible.collect(), key, provider) {
        Ok(key) => Ok(Arc::new(CertifiedKey { cert: certificates, ..key })),
        Err(Rustls::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(content(pair.key, "tls: private key does not match public key"))
        }
        Err(Rustls::General(_)) => Err(content(
            pair.key,
            format!(
                "tls: the private key must be RSA (2048 bits or more), ECDSA (P-256, P-384 or P-521) or Ed25519{P521_HINT}"
            ),
        )),
        Err(error) => Err(content(pair.cert, error)),
    }
}

/// The serial numbers of revoked certificates, without leading zeros.
#[derive(Debug, Default)]
pub(crate) struct Revoked(Vec<(String, HashSet<Vec<u8>>)>);

impl Revoked {
    /// Reads one revocation list in DER, or any number of them in PEM. As in etcd, the signatures of the
    /// lists are not verified: a user who can write this file could also replace the certificates.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let bytes = read(path)?;
        let text = key_text(&bytes);
        let lists = match text.contains("-----BEGIN") {
            true => sections(path, &text).collect::<Result<_>>()?,
            false => vec![CertificateRevocationListDer::from(bytes)],
        };
        if lists.is_empty() {
            return Err(content(path, "the file contains no revocation list"));
        }
        let mut by_issuer = Vec::new();
        for list in &lists {
            let (_, list) = CertificateRevocationList::from_der(list)
                .map_err(|error| content(path, format!("not a revocation list: {error}")))?;
            let serials = list.iter_revoked_certificates().map(|revoked| trimmed(revoked.raw_serial()));
            by_issuer.push((list.issuer().to_string(), serials.collect()));
        }
        Ok(Self(by_issuer))
    }

    /// Whether a list of this issuer has the serial number. Without an issuer, all lists count.
    pub(crate) fn contains(&self, issuer: Option<&str>, serial: &[u8]) -> bool {
        let serial = trimmed(serial);
        self.0
            .iter()
            .any(|(name, serials)| issuer.is_none_or(|issuer| issuer == name) && serials.contains(&serial))
    }
}

/// Removes leading zeros, which DER adds to some serial numbers.
pub(crate) fn trimmed(serial: &[u8]) -> Vec<u8> {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    serial[zeros..].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_section_is_explained_in_words() {
        for (text, expected) in [
            ("-----BEGIN CERTIFICATE-----\nAAAA\n", "CERTIFICATE"),
            ("-----BEGIN CERTIFICATE--\n", "illegal section start: \"-----BEGIN"),
            ("-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n", "base64"),
        ] {
            let error =
                sections::<CertificateDer<'_>>(Path::new("ca.crt"), text).next().unwrap().unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
