//! The IP addresses and host names of members.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// An IP address, a host name or a wildcard such as `*.example.com`, in its canonical spelling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct HostAddress(String);

impl HostAddress {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            let ip = ip.to_canonical();
            if ip.is_unspecified() || ip.is_multicast() {
                return Err(format!("{text:?} is not the address of one host"));
            }
            return Ok(Self(ip.to_string()));
        }
        if text.contains([':', '/']) {
            return Err(format!(
                "{text:?} is neither an IP address nor a host name; write it without a scheme, port, mask or zone"
            ));
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if !is_host_name(name.strip_prefix("*.").unwrap_or(&name)) {
            return Err(format!("{text:?} is neither an IP address nor a host name"));
        }
        Ok(Self(name))
    }

    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }

    pub(super) fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// The spelling that a colon may follow.
    pub(super) fn bracketed(&self) -> String {
        if self.0.contains(':') { format!("[{self}]") } else { self.0.clone() }
    }
}

impl TryFrom<String> for HostAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // `10.0.0.256` and `10.0.1` are mistyped IP addresses.
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    name.len() <= 253 && !is_numeric && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_an_address_gives_the_canonical_one() {
        for (text, expected) in [
            (" 10.0.0.1\r", "10.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("FD00:0::1", "[fd00::1]"),
            ("[fd00::1]", "[fd00::1]"),
            ("DB3.Example.com.", "db3.example.com"),
            ("3com", "3com"),
            ("*.etcd", "*.etcd"),
        ] {
            assert_eq!(HostAddress::parse(text).unwrap().bracketed(), expected);
        }
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        let texts = "|10.0.0.256|10.0.1|10.0.0.01|0.0.0.0|::|10.0.0.1:2380|[::1]:2380|https://a|10.0.0.0/24|\
                     fe80::1%eth0|a..b|-a|a-.b|a b|a'b|$HOST|[a]|*|a.*.b|bücher.example";
        for text in texts.split('|') {
            assert!(HostAddress::parse(text).is_err(), "{text}");
        }
    }
}
