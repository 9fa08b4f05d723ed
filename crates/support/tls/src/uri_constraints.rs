//! The name constraints on URIs, as SPIFFE's CAs have them.
//!
//! webpki refuses every URI below such a constraint. So URIs are [hidden](crate::compatible) from it as registered ids, and
//! this module checks them in the chain that webpki has verified. What cannot be read is refused.

use std::net::Ipv4Addr;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Error as Asn1Error, FromDer as _, Sequence};
use x509_parser::extensions::{GeneralName, GeneralSubtree};
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;

use crate::certificate::parse;
use crate::host::is_label;

/// Whether each certificate of a chain, which begins with the leaf, permits the URIs of all certificates before it.
pub(crate) fn are_met<'a>(chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> bool {
    let mut hosts = Vec::new();
    for certificate in chain {
        if !hosts.is_empty() && permits(certificate, &hosts) != Some(true) {
            return false;
        }
        hosts.extend(hosts_of(certificate).unwrap_or_else(|| vec![None]));
    }
    true
}

/// The host of each URI in a certificate.
fn hosts_of(der: &CertificateDer<'_>) -> Option<Vec<Option<String>>> {
    let certificate = parse(der).ok()?;
    let extension = certificate.subject_alternative_name().ok()?;
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    let hosts = names.filter_map(|name| match name {
        GeneralName::RegisteredID(hidden) => Some(host(hidden.as_bytes())),
        _ => None,
    });
    Some(hosts.collect())
}

/// The host in lower case; `None` unless the URI has a plain domain name and no user.
fn host(uri: &[u8]) -> Option<String> {
    let (scheme, rest) = str::from_utf8(uri).ok()?.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "0"));
    (is_label(scheme) && is_name(host) && port.parse::<u16>().is_ok()).then(|| host.to_ascii_lowercase())
}

/// A constraint with a leading dot covers the subdomains. Without the dot it covers one host in RFC 5280, and also the
/// subdomains in Go. The stricter reading counts.
fn permits(issuer: &CertificateDer<'_>, hosts: &[Option<String>]) -> Option<bool> {
    let issuer = parse(issuer).ok()?;
    let Some(constraints) = issuer.name_constraints().ok()? else { return Some(true) };
    // The parser takes a list that it cannot read for an absent one.
    let raw = issuer.get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS).ok()??.value;
    let (_, lists) = Sequence::from_der(raw).ok()?;
    let read = constraints.value.permitted_subtrees.iter().chain(&constraints.value.excluded_subtrees);
    if lists.der_iter::<Any<'_>, Asn1Error>().count() != read.count() {
        return None;
    }
    let permitted = domains(constraints.value.permitted_subtrees.as_deref())?;
    let excluded = domains(constraints.value.excluded_subtrees.as_deref())?;
    let covers = |domain: &str, host: &str| {
        domain.is_empty() || domain == host || domain.starts_with('.') && host.ends_with(domain)
    };
    let is_allowed = |host: &str| {
        (permitted.is_empty() || permitted.iter().any(|domain| covers(domain, host)))
            && !excluded.iter().any(|domain| covers(domain, host) || covers(&format!(".{domain}"), host))
    };
    Some(
        permitted.is_empty() && excluded.is_empty()
            || hosts.iter().all(|host| host.as_deref().is_some_and(is_allowed)),
    )
}

/// The constraints on URIs; `None` if one is not a domain.
fn domains(subtrees: Option<&[GeneralSubtree<'_>]>) -> Option<Vec<String>> {
    let is_domain = |text: &str| text.is_empty() || is_name(text.strip_prefix('.').unwrap_or(text));
    let domains = subtrees.unwrap_or_default().iter().filter_map(|subtree| match subtree.base {
        GeneralName::URI(domain) => Some(is_domain(domain).then(|| domain.to_ascii_lowercase())),
        GeneralName::Invalid(..) => Some(None),
        _ => None,
    });
    domains.collect()
}

fn is_name(text: &str) -> bool {
    text.split('.').all(is_label) && text.parse::<Ipv4Addr>().is_err()
}
