//! Reads certificates, keys and revocation lists from PEM and DER files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error as Rustls, InconsistentKeys};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::compatible::Compatible;
use crate::error::{BASE64_OF_BEGIN, Error, Result};
use crate::key_text::key_text;

/// Where PEM data is.
#[derive(Clone, Copy)]
pub(crate) enum Input<'a> {
    File(&'a Path),
    /// What errors call the data, and the data.
    Memory(&'static str, &'a [u8]),
}

impl<'a> Input<'a> {
    pub(crate) fn name(self) -> &'a Path {
        match self {
            Self::File(path) => path,
            Self::Memory(name, _) => Path::new(name),
        }
    }

    fn text(self) -> Result<String> {
        Ok(match self {
            Self::File(path) => key_text(&read(path)?),
            Self::Memory(_, bytes) => key_text(bytes),
        })
    }
}

/// A certificate chain and its key.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) cert: Input<'a>,
    pub(crate) key: Input<'a>,
}

impl Pair<'_> {
    /// The files to watch for changes.
    pub(crate) fn files(self) -> Vec<PathBuf> {
        let files = [self.cert, self.key].into_iter().filter(|input| matches!(input, Input::File(_)));
        files.map(|file| file.name().to_owned()).collect()
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|source| Error::File { path: path.to_owned(), source })
}

fn content(path: &Path, what: impl ToString) -> Error {
    Error::Content { path: path.to_owned(), what: what.to_string() }
}

/// The sections of one kind in the text of a PEM file. The library's errors quote the text, which may be a private key.
fn sections<T: PemObject>(path: &Path, text: &str) -> impl Iterator<Item = Result<T>> {
    let is_one_line = |line: &str| line.contains("-----BEGIN ") && line.contains("-----END ");
    let explain = move |error| match error {
        _ if text.lines().any(is_one_line) => "tls: the PEM data has lost its line ends",
        pem::Error::MissingSectionEnd { .. } => {
            "tls: a PEM section has no END line that matches its BEGIN line"
        }
        pem::Error::IllegalSectionStart { .. } => "tls: a BEGIN line of the PEM data is malformed",
        pem::Error::Base64Decode(_) => "tls: a PEM section is not valid base64",
        _ => "tls: the PEM data is malformed",
    };
    T::pem_reader_iter(text.as_bytes())
        .map(move |section| section.map_err(|error| content(path, explain(error))))
}

/// The certificates in a PEM file, at least one.
pub(crate) fn certificates(input: Input<'_>) -> Result<Vec<CertificateDer<'static>>> {
    let path = input.name();
    let text = input.text()?;
    let certificates = sections(path, &text).collect::<Result<Vec<_>>>()?;
    if certificates.is_empty() {
        return Err(content(path, lack("certificate", &text)));
    }
    Ok(certificates)
}

/// The first private key in a PEM file: PKCS #1, PKCS #8 or SEC1.
fn private_key(input: Input<'_>) -> Result<PrivateKeyDer<'static>> {
    let path = input.name();
    let text = input.text()?;
    match sections(path, &text).next() {
        Some(Ok(key)) => Ok(key),
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            Err(content(path, "tls: encrypted private keys are not supported; remove the passphrase"))
        }
        Some(Err(error)) => Err(error),
        None => Err(content(path, lack("key", &text))),
    }
}

/// Says that a text has no section with the wanted `input`, and what it has instead.
fn lack(input: &str, text: &str) -> String {
    let instead = [
        ("BEGIN OPENSSH PRIVATE KEY-----", "a key in OpenSSH's format"),
        ("BEGIN CERTIFICATE REQUEST-----", "a certificate request"),
        ("PUBLIC KEY-----", "a public key"),
        ("BEGIN X509 CRL-----", "a revocation list"),
        (BASE64_OF_BEGIN, "PEM data that is encoded in base64 once more"),
        if input == "key" {
            ("BEGIN CERTIFICATE-----", "a certificate")
        } else {
            ("PRIVATE KEY-----", "a private key")
        },
        ("-----BEGIN ", "a BEGIN line that is indented, quoted or of an unknown kind"),
    ];
    let found = instead.into_iter().find(|(sign, _)| text.contains(sign));
    let cause = found.map(|(_, what)| format!("; the file has {what}")).unwrap_or_default();
    format!("tls: failed to find any PEM data in {input} input{cause}")
}

/// A certificate chain with its private key.
pub(crate) fn certified_key(pair: Pair<'_>, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>> {
    let certificates = certificates(pair.cert)?;
    let key = private_key(pair.key)?;
    // rustls compares the key with the first certificate, so it must be able to parse that certificate.
    let compatible = certificates.iter().map(|certificate| Compatible::of(certificate).der.into_owned());
    match CertifiedKey::from_der(compatible.collect(), key, provider) {
        Ok(key) => Ok(Arc::new(CertifiedKey { cert: certificates, ..key })),
        Err(Rustls::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(content(pair.key.name(), "tls: private key does not match public key"))
        }
        Err(Rustls::General(_)) => Err(content(
            pair.key.name(),
            "tls: the private key must be RSA (2048 to 8192 bits), ECDSA (P-256, P-384 or P-521) or Ed25519",
        )),
        Err(error) => Err(content(pair.cert.name(), error)),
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
