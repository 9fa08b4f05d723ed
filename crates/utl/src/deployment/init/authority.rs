//! A CA, which issues ECDSA P-256 certificates with the same extensions as `make-certs`.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::ParsedExtension;

use super::certificate::{self, CertificateHolder, LOOPBACK, StoredCertificate};

const CA_LIFETIME: Duration = Duration::days(3650);
pub(super) const CERTIFICATE_LIFETIME: Duration = Duration::days(1825);
/// A host whose clock is behind by this much accepts a new certificate.
const CLOCK_SKEW: Duration = Duration::hours(1);

#[derive(Debug)]
pub(super) struct CertificateAuthority {
    /// The file with the CA's own certificate.
    pub(super) file: Vec<u8>,
    pub(super) expiry: OffsetDateTime,
    der: Vec<u8>,
    subject: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Returns the PEM certificate of a new CA.
    pub(super) fn self_sign(name: &str, key: &KeyPair) -> Result<String, rcgen::Error> {
        let mut params = params(name, CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params.self_signed(key)?.pem())
    }

    pub(super) fn new(file: Vec<u8>, key: KeyPair) -> Result<Self, String> {
        let stored = StoredCertificate::parse(&file)?;
        if !stored.belongs_to(&key) {
            return Err("the certificate does not match its key".to_owned());
        }
        let decoded = certificate::decode(&stored.der)?;
        let mut params = params(&stored.holder.common_name, CA_LIFETIME);
        // An adopted CA may have any subject. Go writes plain names as `PrintableString`.
        params.distinguished_name = DistinguishedName::new();
        for attribute in decoded.subject().iter_attributes() {
            let (Some(oid), Ok(text)) = (attribute.attr_type().iter(), attribute.as_str()) else { continue };
            let value = match attribute.attr_value().tag() {
                Tag::PrintableString => text.try_into().map(DnValue::PrintableString).ok(),
                Tag::Ia5String => text.try_into().map(DnValue::Ia5String).ok(),
                _ => None,
            };
            params
                .distinguished_name
                .push(DnType::from_oid(&Vec::from_iter(oid)), value.unwrap_or_else(|| text.into()));
        }
        for extension in decoded.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        let subject = decoded.subject().as_raw().to_vec();
        let expiry = decoded.validity().not_after.to_datetime();
        Ok(Self { file, expiry, der: stored.der, subject, issuer: Issuer::new(params, key) })
    }

    /// Whether a certificate is from this CA, or from the one that it has replaced under the same name.
    pub(super) fn is_named_in(&self, certificate: &StoredCertificate) -> bool {
        certificate.issuer == self.subject
    }

    pub(super) fn is_in_bundle(&self, file: &[u8]) -> bool {
        certificate::sections(file, "CERTIFICATE").contains(&self.der)
    }

    /// Returns a new key and its certificate, in PEM.
    pub(super) fn issue(&self, holder: &CertificateHolder) -> Result<(String, String), String> {
        if self.expiry < OffsetDateTime::now_utc() {
            return Err(format!(
                "the CA expired on {}; rotate it, as docs/security.md shows",
                self.expiry.date()
            ));
        }
        let (key, certificate) = self.sign(holder).map_err(|error| error.to_string())?;
        // TLS compares the names byte by byte.
        if !self.is_named_in(&StoredCertificate::parse(certificate.as_bytes())?) {
            return Err(
                "the subject of the CA has a repeated part or a rare encoding, so use another CA".to_owned()
            );
        }
        Ok((key, certificate))
    }

    fn sign(&self, holder: &CertificateHolder) -> Result<(String, String), rcgen::Error> {
        let mut params = params(&holder.common_name, CERTIFICATE_LIFETIME);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        // A client cannot pose as a member towards other clients.
        if !holder.addresses.is_empty() {
            params.extended_key_usages.insert(0, ExtendedKeyUsagePurpose::ServerAuth);
            let own = holder.addresses.iter().map(ToString::to_string);
            let names: Vec<String> = LOOPBACK.map(str::to_owned).into_iter().chain(own).collect();
            params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        }
        // The serial number is a hash of the key, so each certificate needs a new key.
        let key = KeyPair::generate()?;
        Ok((key.serialize_pem(), params.signed_by(&key, &self.issuer)?.pem()))
    }
}

fn params(common_name: &str, lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    let now = OffsetDateTime::now_utc();
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + lifetime;
    params.distinguished_name = DistinguishedName::new();
    match common_name {
        "" => params.distinguished_name.push(DnType::OrganizationName, "etcd"),
        name => params.distinguished_name.push(DnType::CommonName, name),
    }
    params
}
