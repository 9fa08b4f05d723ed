//! The parts of a certificate that etcd's rules use besides its chain: names and addresses.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error as Rustls};
use x509_parser::extensions::{GeneralName, KeyUsage};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// The names and addresses of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    pub(crate) common_name: String,
    pub(crate) dns: Vec<String>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) uris: Vec<String>,
}

pub(crate) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Rustls> {
    let (_, certificate) = X509Certificate::from_der(der)
        .map_err(|_| Rustls::InvalidCertificate(CertificateError::BadEncoding))?;
    Ok(certificate)
}

impl Names {
    pub(crate) fn of(der: &CertificateDer<'_>) -> Result<Self, Rustls> {
        let certificate = parse(der)?;
        let mut names = Self::default();
        // As in Go, the last common name counts.
        if let Some(name) = certificate.subject().iter_common_name().last() {
            names.common_name = name.as_str().unwrap_or_default().to_owned();
        }
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
            match name {
                GeneralName::DNSName(name) => names.dns.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => names.ips.extend(address(bytes)),
                GeneralName::URI(uri) => names.uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        Ok(names)
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Checks a certificate from the trusted file: it must be valid for this usage, and at this time if there is one.
pub(crate) fn check_trusted(
    der: &CertificateDer<'_>,
    usage: Usage,
    now: Option<UnixTime>,
) -> Result<(), Rustls> {
    let certificate = parse(der)?;
    let now = now.map(|now| i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    let validity = certificate.validity();
    if now.is_some_and(|now| now < validity.not_before.timestamp()) {
        return Err(Rustls::InvalidCertificate(CertificateError::NotValidYet));
    }
    if now.is_some_and(|now| now > validity.not_after.timestamp()) {
        return Err(Rustls::InvalidCertificate(CertificateError::Expired));
    }
    let fits = match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(extension)) => {
            let purposes = extension.value;
            let named = match usage {
                Usage::Client => purposes.client_auth,
                Usage::Server => purposes.server_auth,
            };
            named || purposes.any
        }
        Err(_) => return Err(Rustls::InvalidCertificate(CertificateError::BadEncoding)),
    };
    match fits {
        true => Ok(()),
        false => Err(Rustls::InvalidCertificate(CertificateError::InvalidPurpose)),
    }
}

/// Whether a certificate may issue others, with `between` intermediate certificates below it.
pub(crate) fn may_issue(der: &CertificateDer<'_>, between: usize) -> bool {
    let Ok(certificate) = parse(der) else { return false };
    let is_ca = certificate.basic_constraints().is_ok_and(|constraints| match constraints {
        Some(constraints) => {
            let limit = constraints.value.path_len_constraint;
            constraints.value.ca && limit.is_none_or(|limit| between <= limit as usize)
        }
        // Before version 3 certificates had no basic constraints.
        None => certificate.version() != X509Version::V3,
    });
    // A key usage without any bit set restricts nothing.
    let signs = |usage: &KeyUsage| usage.flags == 0 || usage.key_cert_sign();
    is_ca && certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| signs(usage.value)))
}
