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
    authorities
        .any(|authority| chain.iter().filter_map(|der| decode(der).ok()).any(|it| is_issuer(&authority, &it)))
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

/// Reads a key in PKCS #8, a P-256 key in the SEC1 format of `make-certs`, or an RSA key in the PKCS #1 format of cfssl
/// and kubeadm.
pub(super) fn parse_key(file: &[u8]) -> Result<KeyPair, String> {
    const P256: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
    const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
    let wrapped = [("EC PRIVATE KEY", P256), ("RSA PRIVATE KEY", RSA)]
        .into_iter()
        .filter_map(|(label, algorithm)| as_pkcs8(algorithm, sections(file, label).first()?));
    let pkcs8 = sections(file, "PRIVATE KEY").into_iter().chain(wrapped).next();
    let key = pkcs8.and_then(|pkcs8| KeyPair::try_from(pkcs8).ok());
    key.ok_or_else(|| {
        "the file has no unencrypted key in PKCS #8, P-256 key in SEC1, or RSA key of 2048 to 4096 bits"
            .to_owned()
    })
}

/// ring reads only PKCS #8, which is a version, an algorithm and the key in a sequence.
fn as_pkcs8(algorithm: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let encode = |tag: u8, content: &[u8]| {
        let header: &[u8] = match u16::try_from(content.len()).ok()?.to_be_bytes() {
            [0, low @ 0..0x80] => &[tag, low],
            [0, low] => &[tag, 0x81, low],
            [high, low] => &[tag, 0x82, high, low],
        };
        Some([header, content].concat())
    };
    encode(0x30, &[encode(0x02, &[0])?, encode(0x30, algorithm)?, encode(0x04, key)?].concat())
}
