//! Reads the certificates and keys that `init` and `make-certs` write.

use std::net::IpAddr;

use rcgen::{KeyPair, PublicKeyData as _};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::host_address::HostAddress;

/// A member's certificate begins with these addresses.
pub(super) const LOOPBACK: [&str; 3] = ["127.0.0.1", "::1", "localhost"];

/// The identity in a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateHolder {
    /// At the client port, this is the user. It may be empty.
    pub(super) common_name: String,
    /// A member's addresses besides [`LOOPBACK`]. A client has none.
    pub(super) addresses: Vec<HostAddress>,
}

/// The first certificate of a PEM file.
#[derive(Debug)]
pub(super) struct StoredCertificate {
    pub(super) der: Vec<u8>,
    pub(super) holder: CertificateHolder,
    /// The encoded name of its CA.
    pub(super) issuer: Vec<u8>,
    public_key: Vec<u8>,
}

impl StoredCertificate {
    pub(super) fn parse(file: &[u8]) -> Result<Self, String> {
        let der = sections(file, "CERTIFICATE").into_iter().next().ok_or("the file has no certificate")?;
        let certificate = decode(&der)?;
        let common_name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
        let holder = CertificateHolder {
            common_name: common_name.unwrap_or_default().to_owned(),
            addresses: addresses(&certificate),
        };
        let issuer = certificate.issuer().as_raw().to_vec();
        let public_key = certificate.public_key().subject_public_key.data.to_vec();
        Ok(Self { der, holder, issuer, public_key })
    }

    pub(super) fn belongs_to(&self, key: &KeyPair) -> bool {
        self.public_key == key.der_bytes()
    }
}

/// Whether a bundle has the CA that a certificate of the chain names, by its name and its key's identifier. A bundle
/// may also have the certificate itself.
pub(crate) fn has_issuer(bundle: &str, chain: &str) -> bool {
    let [authorities, chain] = [bundle, chain].map(|file| sections(file.as_bytes(), "CERTIFICATE"));
    if chain.first().is_some_and(|own| authorities.contains(own)) {
        return true;
    }
    let is_issuer = |authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>| {
        let named =
            certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(named) => named.key_identifier.as_ref(),
                _ => None,
            });
        let own = authority.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(own) => Some(own),
            _ => None,
        });
        certificate.issuer() == authority.subject() && named.zip(own).is_none_or(|(named, own)| named == own)
    };
    let mut authorities = authorities.iter().filter_map(|der| decode(der).ok());
    authorities.any(|authority| {
        chain.iter().filter_map(|der| decode(der).ok()).any(|issued| is_issuer(&authority, &issued))
    })
}

pub(super) fn decode(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let decoded = X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    decoded.map_err(|error| format!("the certificate is damaged: {error}"))
}

fn addresses(certificate: &X509Certificate<'_>) -> Vec<HostAddress> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    let texts = names.filter_map(|name| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let ip = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            ip.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    });
    let mut texts: Vec<String> = texts.collect();
    // Only the first occurrence is implied: a member on this machine lists its address again.
    for implied in LOOPBACK {
        if let Some(index) = texts.iter().position(|text| text == implied) {
            texts.remove(index);
        }
    }
    texts.iter().filter_map(|text| HostAddress::parse(text).ok()).collect()
}

/// The contents of the PEM sections with this label.
pub(super) fn sections(file: &[u8], label: &str) -> Vec<Vec<u8>> {
    let sections = pem::parse_many(tls::key_text(file)).unwrap_or_default();
    sections.into_iter().filter(|section| section.tag() == label).map(pem::Pem::into_contents).collect()
}

/// Reads a key in PKCS #8, in the SEC1 format of `make-certs`, or in the PKCS #1 format of cfssl and kubeadm.
///
/// The pair keeps that format, so `serialize_pem` gives a valid file only for PKCS #8.
pub(super) fn parse_key(file: &[u8]) -> Result<KeyPair, String> {
    let labels = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
    let der = labels.into_iter().flat_map(|label| sections(file, label)).next();
    der.and_then(|der| KeyPair::try_from(der).ok()).ok_or_else(|| {
        "the file has no unencrypted ECDSA key, Ed25519 key, or RSA key of 2048 to 8192 bits".to_owned()
    })
}
