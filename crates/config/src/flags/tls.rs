//! TLS flags for client and peer connections.

use ::tls::{Version, check_cipher_suites};

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, list, number, path, put};
use crate::Config;

fn version(value: &str, default: Version) -> Result<Version, String> {
    if value.is_empty() { Ok(default) } else { Version::parse(value).map_err(|error| error.to_string()) }
}

const VERSIONS: &[&str] = &["TLS1.2", "TLS1.3"];

fn cipher_suites(config: &mut Config, value: &str) -> Result<(), String> {
    let suites = list(value)?;
    check_cipher_suites(&suites).map_err(|error| error.to_string())?;
    config.client_tls.settings.cipher_suites.clone_from(&suites);
    config.peer_tls.settings.cipher_suites = suites;
    Ok(())
}

fn min_version(config: &mut Config, value: &str) -> Result<(), String> {
    let version = version(value, Version::Tls12)?;
    config.client_tls.settings.min_version = version;
    config.peer_tls.settings.min_version = version;
    Ok(())
}

fn max_version(config: &mut Config, value: &str) -> Result<(), String> {
    let version = version(value, Version::Tls13)?;
    config.client_tls.settings.max_version = version;
    config.peer_tls.settings.max_version = version;
    Ok(())
}

pub(super) const FLAGS: &[Flag] = flags! {
    "cert-file", Kind::Path, "", [client_tls.settings.cert_file: path],
        "TLS server certificate for client connections.";
    "key-file", Kind::Path, "", [client_tls.settings.key_file: path],
        "Private key of --cert-file.";
    "trusted-ca-file", Kind::Path, "", [client_tls.settings.trusted_ca_file: path],
        "CA certificates that verify clients; setting it requires client certificates.";
    "client-cert-auth", Kind::Switch, "false", [client_tls.settings.client_cert_auth: boolean],
        "Require client certificates (mTLS), and take the user name from them.";
    "client-cert-user", Kind::Choice(&["cn", "uri"]), "cn", [client_cert_user_by_uri: |v| Ok(v == "uri")],
        "With uri, the only URI in a client certificate names the user, if that user exists (only in etcd-rs).";
    "json-cert-auth", Kind::Switch, "false", [json_cert_auth: boolean],
        "Let JSON clients log in by certificate, except browsers and proxies (only in etcd-rs).";
    "client-cert-allowed-hostname", Kind::List, "", [client_tls.settings.allowed_hostnames: list],
        "Allowed host names or addresses; a client certificate must match one.";
    "client-crl-file", Kind::Path, "", [client_tls.settings.crl_file: path],
        "Revocation list (CRL) for client certificates.";
    "client-cert-file", Kind::Path, "", [client_tls.settings.client_cert_file: path],
        "Certificate to present to other servers in place of --cert-file.";
    "client-key-file", Kind::Path, "", [client_tls.settings.client_key_file: path],
        "Private key of --client-cert-file.";
    "auto-tls", Kind::Switch, "false", [client_tls.auto: boolean],
        "Serve clients with a generated, self-signed certificate.";
    "peer-cert-file", Kind::Path, "", [peer_tls.settings.cert_file: path],
        "TLS certificate for peer connections.";
    "peer-key-file", Kind::Path, "", [peer_tls.settings.key_file: path],
        "Private key of --peer-cert-file.";
    "peer-trusted-ca-file", Kind::Path, "", [peer_tls.settings.trusted_ca_file: path],
        "CA certificates that verify the other members; setting it requires their certificates.";
    "peer-client-cert-auth", Kind::Switch, "false", [peer_tls.settings.client_cert_auth: boolean],
        "Require client certificates from peers (mTLS).";
    "peer-cert-allowed-cn", Kind::List, "", [peer_tls.settings.allowed_cns: list],
        "Allowed common names (CN); a peer certificate must match one.";
    "peer-cert-allowed-hostname", Kind::List, "", [peer_tls.settings.allowed_hostnames: list],
        "Allowed host names or addresses; a peer certificate must match one.";
    "peer-crl-file", Kind::Path, "", [peer_tls.settings.crl_file: path],
        "Revocation list (CRL) for peer certificates.";
    "peer-client-cert-file", Kind::Path, "", [peer_tls.settings.client_cert_file: path],
        "Certificate to present when connecting to other members, in place of --peer-cert-file.";
    "peer-client-key-file", Kind::Path, "", [peer_tls.settings.client_key_file: path],
        "Private key of --peer-client-cert-file.";
    "peer-auto-tls", Kind::Switch, "false", [peer_tls.auto: boolean],
        "Serve the other members with a generated, self-signed certificate.";
    "peer-skip-client-san-verification", Kind::Switch, "false", [peer_tls.skip_san_verification: boolean],
        "Do not check a peer's address against the subject alternative names (SAN) of its certificate.";
    "self-signed-cert-validity", Kind::Number("YEARS"), "1", [self_signed_cert_validity: number],
        "Validity of generated certificates.";
    "cipher-suites", Kind::List, "", [cipher_suites],
        "TLS 1.2 cipher suites to allow, by their Go names [default: all secure ones].";
    "tls-min-version", Kind::Choice(VERSIONS), "", [min_version],
        "Oldest TLS version to accept [default: TLS1.2].";
    "tls-max-version", Kind::Choice(VERSIONS), "", [max_version],
        "Newest TLS version to accept [default: TLS1.3].";
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn set(config: &mut Config, name: &str, value: &str) -> Result<(), String> {
        let flag = FLAGS.iter().find(|flag| flag.name == name).unwrap();
        flag.set(config, value)
    }

    #[test]
    fn an_empty_path_removes_a_file() {
        let mut config = Config::default();
        set(&mut config, "peer-cert-file", "a.pem").unwrap();
        assert_eq!(config.peer_tls.settings.cert_file, Some("a.pem".into()));
        set(&mut config, "peer-cert-file", "").unwrap();
        assert!(config.peer_tls.settings.is_empty());
    }

    #[test]
    fn versions_and_cipher_suites_apply_to_clients_and_peers() {
        let mut config = Config::default();
        let suites = ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256"];
        set(&mut config, "cipher-suites", &suites.join(",")).unwrap();
        set(&mut config, "tls-min-version", "TLS1.3").unwrap();
        for settings in [&config.client_tls.settings, &config.peer_tls.settings] {
            assert_eq!(settings.cipher_suites, suites);
            assert_eq!(settings.min_version, Version::Tls13);
        }
        assert_eq!(set(&mut config, "tls-max-version", "tls1.3"), Ok(()));
        assert_eq!(
            set(&mut config, "tls-max-version", "TLS1.1").unwrap_err(),
            "must be one of: TLS1.2, TLS1.3"
        );
    }
}
