//! Cipher suites by their names in Go.
//!
//! A list only restricts TLS 1.2; the suites of TLS 1.3 are all secure and always offered. For TLS 1.2 rustls
//! supports the six suites with forward secrecy and authenticated encryption. Lists written for etcd often
//! contain older ones too: these are ignored with a warning, unless no other remains. As in etcd, a name that
//! Go does not know is refused.

use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use tokio_rustls::rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::{CipherSuite, SupportedCipherSuite, Tls12CipherSuite};

use crate::error::{Error, Result};

/// The suites for TLS 1.2 that rustls supports, by their names in Go.
const OFFERED: &[(&str, CipherSuite)] = &[
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Suites that Go supports, and rustls does not because they are weak.
const WEAK: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Go's names for the suites of TLS 1.3. They may be listed, but this has no effect.
const TLS13: &[&str] = &["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

enum Meaning {
    Offered(CipherSuite),
    NotOffered,
    Tls13,
}

fn meaning(name: &str) -> Result<Meaning> {
    // Go also has shorter names for the suites with ChaCha20.
    let suffix = if name.ends_with("_CHACHA20_POLY1305") { "_SHA256" } else { "" };
    let full = [name, suffix].concat();
    if let Some((_, suite)) = OFFERED.iter().find(|(known, _)| *known == full) {
        return Ok(Meaning::Offered(*suite));
    }
    match name {
        name if TLS13.contains(&name) => Ok(Meaning::Tls13),
        name if WEAK.contains(&name) => Ok(Meaning::NotOffered),
        _ => {
            let offered: Vec<&str> = OFFERED.iter().map(|(name, _)| *name).collect();
            let offered = offered.join(", ");
            Err(Error::settings(format!(
                "unexpected TLS cipher suite {name:?} (supported for TLS 1.2: {offered})"
            )))
        }
    }
}

/// Checks a list for `cipher_suites` in [`Settings`](crate::Settings).
///
/// # Errors
/// The list contains an unknown name, or only weak suites. The text contains the supported names.
pub fn check_cipher_suites(names: &[String]) -> Result<()> {
    let mut for_tls12 = 0;
    let mut offered = 0;
    for name in names {
        match meaning(name)? {
            Meaning::Offered(_) => {
                for_tls12 += 1;
                offered += 1;
            }
            Meaning::NotOffered => for_tls12 += 1,
            Meaning::Tls13 => {}
        }
    }
    if for_tls12 > 0 && offered == 0 {
        return Err(Error::settings(format!(
            "all listed cipher suites are weak and not supported: {}",
            names.join(",")
        )));
    }
    Ok(())
}

/// Logs a warning for each ignored suite, when a listener is created.
pub(crate) fn warn_of_ignored(names: &[String]) {
    for name in names {
        if let Ok(Meaning::NotOffered) = meaning(name) {
            tracing::warn!(cipher_suite = name, "ignoring a weak cipher suite, which is not supported");
        }
    }
}

/// The suites of rustls, without a limit on the records of a TLS 1.2 connection. With AES-GCM, rustls would close it silently
/// after 2^24 records, because TLS 1.2 cannot change its key. Go has no such limit.
static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let unlimited = |suite| {
        let SupportedCipherSuite::Tls12(suite) = suite else { return suite };
        let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common };
        SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
    };
    aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().copied().map(unlimited).collect()
});

/// The cryptography provider, restricted to the listed suites for TLS 1.2.
pub(crate) fn provider(names: &[String]) -> Result<Arc<CryptoProvider>> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.clone_from(&SUITES);
    // A client sends key shares for the first two groups, so a server without ML-KEM needs no second hello.
    provider.kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
    let mut wanted = Vec::new();
    for name in names {
        if let Meaning::Offered(suite) = meaning(name)? {
            wanted.push(suite);
        }
    }
    if !wanted.is_empty() {
        let is_tls13 = |suite: &SupportedCipherSuite| suite.tls13().is_some();
        provider.cipher_suites.retain(|suite| is_tls13(suite) || wanted.contains(&suite.suite()));
    }
    Ok(Arc::new(provider))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Regression: a connection with TLS 1.2 closed after 2^24 records.
    #[test]
    fn only_tls_13_limits_the_records_of_a_key() {
        let limited = |suite: &SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls12(suite) => suite.common.confidentiality_limit < u64::MAX,
            SupportedCipherSuite::Tls13(suite) => suite.common.confidentiality_limit < u64::MAX,
        };
        let suites = Vec::from_iter(provider(&[]).unwrap().cipher_suites.iter().copied().filter(limited));
        assert_eq!(
            Vec::from_iter(suites.iter().map(SupportedCipherSuite::suite)),
            [CipherSuite::TLS13_AES_256_GCM_SHA384, CipherSuite::TLS13_AES_128_GCM_SHA256]
        );
    }

    #[test]
    fn only_listed_suites_and_those_of_tls13_are_offered() {
        let list = names(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_128_CBC_SHA"]);
        check_cipher_suites(&list).unwrap();
        let suites = provider(&list).unwrap().cipher_suites.clone();
        let tls12: Vec<_> = suites.iter().filter(|suite| suite.tls13().is_none()).collect();
        assert_eq!(tls12.len(), 1);
        assert_eq!(tls12[0].suite(), CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256);
        assert_eq!(suites.len(), 4);
        assert_eq!(provider(&[]).unwrap().cipher_suites.len(), 9);
        assert_eq!(provider(&names(TLS13)).unwrap().cipher_suites.len(), 9);
    }

    #[test]
    fn unknown_suites_and_lists_of_weak_ones_are_refused() {
        let refused = |list: &[&str]| check_cipher_suites(&names(list)).unwrap_err().to_string();
        let unknown = refused(&["TLS_AES_128_GCM_SHA256", "FOO"]);
        let (what, supported) = unknown.split_once(" (supported for TLS 1.2: ").unwrap();
        assert_eq!(what, "unexpected TLS cipher suite \"FOO\"");
        let supported = names(&supported.trim_end_matches(')').split(", ").collect::<Vec<_>>());
        assert_eq!((supported.len(), provider(&supported).unwrap().cipher_suites.len()), (6, 9));
        assert_eq!(
            refused(&["TLS_RSA_WITH_AES_128_CBC_SHA"]),
            "all listed cipher suites are weak and not supported: TLS_RSA_WITH_AES_128_CBC_SHA"
        );
    }
}
