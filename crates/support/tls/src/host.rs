//! Whether a certificate is valid for a host, by Go's rules.
//!
//! webpki is stricter: it refuses a wildcard before a single label, as in `*.etcd`, and a host whose last label is a
//! number, as in `etcd.1`. Both are common in containers.

use std::net::IpAddr;

use crate::certificate::Names;

/// Checks that the alternative names include the host. The error has Go's text.
pub(crate) fn check(names: &Names, host: &str) -> Result<(), String> {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(address) = bare.parse::<IpAddr>() {
        if names.ips.iter().any(|ip| ip.to_canonical() == address.to_canonical()) {
            return Ok(());
        }
        let valid: Vec<String> = names.ips.iter().map(IpAddr::to_string).collect();
        return Err(match valid.is_empty() {
            true => {
                format!("x509: cannot validate certificate for {bare} because it doesn't contain any IP SANs")
            }
            false => format!("x509: certificate is valid for {}, not {bare}", valid.join(", ")),
        });
    }
    if names.dns.iter().any(|pattern| matches(pattern, host)) {
        return Ok(());
    }
    let valid: Vec<String> = names.dns.iter().map(|name| name.escape_debug().to_string()).collect();
    Err(match valid.is_empty() {
        true => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
        false => format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
    })
}

/// Whether the text of a failed handshake says that a trusted certificate is for another host.
#[must_use]
pub fn is_wrong_host(error: &str) -> bool {
    ["cannot validate certificate for", "certificate is valid for", "certificate is not valid for any names"]
        .iter()
        .any(|words| error.contains(&format!("x509: {words}")))
}

/// A wildcard stands for the whole first label. Text that is no host name matches only itself.
fn matches(pattern: &str, host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host);
    if name.is_empty() {
        return false;
    }
    if pattern.eq_ignore_ascii_case(host) {
        return true;
    }
    name.split('.').all(is_label)
        && match (pattern.strip_prefix("*."), name.split_once('.')) {
            (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
            _ => pattern.eq_ignore_ascii_case(name),
        }
}

pub(crate) fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_matches_itself_and_a_wildcard_matches_one_label() {
        for (pattern, accepted, refused) in [
            (
                "*.etcd",
                &["etcd-0.etcd", "A_1.ETCD."][..],
                &["etcd", ".etcd", "a.b.etcd", "aetcd", "a.etcd.x", "-a.etcd"][..],
            ),
            ("etcd.1", &["etcd.1", "Etcd.1."], &["etcd.10", "a.etcd.1", "etcd.1.."]),
            ("*", &["*"], &["etcd", "a.b"]),
            ("*.", &[], &["etcd", "etcd."]),
            ("e*.svc", &[], &["etcd.svc"]),
            ("a.*.svc", &[], &["a.b.svc"]),
            ("", &[], &["", "."]),
            ("10.0.0.1", &[], &["10.0.0.1"]),
            ("*.0.0.1", &[], &["10.0.0.1"]),
        ] {
            let names = Names { dns: vec![pattern.to_owned()], ..Names::default() };
            for host in accepted.iter().chain(refused) {
                assert_eq!(check(&names, host).is_ok(), accepted.contains(host), "{pattern} for {host}");
            }
        }
    }

    #[test]
    fn an_address_matches_in_any_notation() {
        let names = Names { ips: vec![[10, 0, 0, 1].into(), "::1".parse().unwrap()], ..Names::default() };
        for host in ["10.0.0.1", "::ffff:10.0.0.1", "[::1]", "0:0::1"] {
            assert_eq!(check(&names, host), Ok(()));
        }
        assert_eq!(
            check(&names, "10.0.0.2").unwrap_err(),
            "x509: certificate is valid for 10.0.0.1, ::1, not 10.0.0.2"
        );
    }
}
