use std::time::Duration;

use super::*;
use crate::{ClusterState, LogOutput};

fn refusal(text: &str) -> String {
    contents(text).unwrap_err()
}

#[test]
fn keys_are_case_insensitive_and_the_last_value_counts() {
    let Contents { config, given, .. } = contents(
        "name: other\nname: node1\nLISTEN-peer-urls: http://127.0.0.1:2,http://127.0.0.1:1\n\
         quota-backend-bytes: -1\ngrpc-keepalive-timeout: 1500000000\nlog-outputs: [stdout]\nforce-new-cluster: true\n\
         initial-cluster-token: 7\nmax-wals: 5\nheartbeat-interval:\nfeature-gates: PriorityRequest=true\n",
    )
    .unwrap();
    assert_eq!((config.name.as_str(), config.initial_cluster_token.as_str()), ("node1", "7"));
    assert_eq!(config.listen_peer_urls, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
    assert_eq!(config.quota_backend_bytes, None);
    assert_eq!(config.grpc_keepalive_timeout, Duration::from_millis(1500));
    assert_eq!(config.log_outputs, [LogOutput::Stdout]);
    assert!(config.force_new_cluster && given.contains("name") && !given.contains("heartbeat-interval"));
    assert!(given.contains("PriorityRequest"), "{given:?}");
}

/// Ansible quotes numbers, Helm writes large ones in scientific notation, and users write `yes` or `off`.
#[test]
fn common_variants_of_values_are_accepted() {
    let config = contents(
        "name: no\nheartbeat-interval: \"200\"\nelection-timeout: 2_000\nquota-backend-bytes: 8.589934592e+09\n\
         initial-cluster-state: EXISTING\nforce-new-cluster: \"yes\"\npre-vote: off\ninitial-cluster-token: 007\n\
         corrupt-check-time: 10m\ngrpc-keepalive-timeout: \"1500000000\"\nlog-outputs: stdout\n\
         listen-client-urls: [http://127.0.0.1:1, http://127.0.0.1:2]\nlisten-metrics-urls: \"\"\n\
         initial-cluster:\n  a: http://a:1\n  b: http://b:1\nfeature-gates: {CompactHashCheck: true}\n\
         client-transport-security:\n  client-cert-auth: yes\n",
    )
    .unwrap()
    .config;
    assert_eq!((config.name.as_str(), config.initial_cluster_token.as_str()), ("no", "007"));
    assert_eq!(config.heartbeat_interval, Duration::from_millis(200));
    assert_eq!(config.election_timeout, Duration::from_secs(2));
    assert_eq!(config.quota_backend_bytes, Some(8 * 1024 * 1024 * 1024));
    assert_eq!(config.initial_cluster_state, ClusterState::Existing);
    assert!(config.force_new_cluster && !config.pre_vote && config.client_tls.settings.client_cert_auth);
    assert_eq!(config.corrupt_check_time, Duration::from_secs(600));
    assert_eq!(config.grpc_keepalive_timeout, Duration::from_millis(1500));
    assert_eq!(config.log_outputs, [LogOutput::Stdout]);
    assert_eq!(config.listen_client_urls, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
    assert_eq!(config.initial_cluster, "a=http://a:1,b=http://b:1");
    assert!(config.compact_hash_check);
}

/// The sample file that comes with etcd. It contains settings of the removed v2 proxy.
#[test]
fn etcds_sample_file_is_accepted() {
    let text = include_str!("../../../../../fuzz/corpus/config_file/etcd_sample");
    let Contents { config, unknown, .. } = contents(text).unwrap();
    config.check().unwrap();
    assert!(!config.strict_reconfig_check);
    assert_eq!(config.client_tls.settings.cipher_suites.len(), 2);
    assert_eq!(unknown[0], ("discovery-fallback".to_owned(), 16));
}

#[test]
fn unknown_keys_are_ignored_and_returned_with_their_lines() {
    let text = "hartbeat-interval: 5\ncert-file: x\ndiscovery:\npeer-transport-security:\n  ca-file: y\n";
    let Contents { given, unknown, .. } = contents(text).unwrap();
    assert!(given.names.is_empty());
    let expected = [("hartbeat-interval", 1), ("cert-file", 2), ("peer-transport-security.ca-file", 5)];
    assert_eq!(unknown, expected.map(|(key, line)| (key.to_owned(), line)));
}

#[test]
fn registry_settings_are_read_from_nested_sections() {
    let text = "discovery-config:\n  token: t\n  client:\n    endpoints: [b:1, a:1]\n    dial-timeout: 1000000000\n    \
                secure: {insecure-transport: false, cacert: /ca}\n    auth: {username: u, password: p}\n";
    let registry = contents(text).unwrap().config.discovery.registry;
    assert_eq!(
        (registry.token.as_str(), registry.endpoints),
        ("t", vec!["a:1".to_owned(), "b:1".to_owned()])
    );
    assert_eq!((registry.dial_timeout, registry.insecure_transport), (Duration::from_secs(1), false));
    assert_eq!((registry.user.as_str(), registry.password.as_str()), ("u", "p"));
}

#[test]
fn an_empty_file_selects_all_defaults() {
    for text in ["", "# nothing\n", "---\n"] {
        assert_eq!(contents(text).unwrap().given.names, Vec::<&str>::new(), "{text:?}");
    }
}

#[test]
fn only_an_empty_document_may_follow_the_first() {
    assert_eq!(contents("---\nname: 1.10\n---\n").unwrap().config.name, "1.10");
    assert!(refusal("name: a\n---\nname: b\n").starts_with("line 3: the file has a second YAML document"));
}

#[test]
fn errors_contain_the_line_and_the_allowed_values() {
    for (text, expected) in [
        (
            "name: a\ngrpc-keepalive-timeout: soon\n",
            "line 2: invalid value for grpc-keepalive-timeout: \
             must be a duration with a unit, such as 100ms, 30s or 1h30m",
        ),
        (
            "watch-leaderless-timeout: 30",
            "line 1: invalid value for watch-leaderless-timeout: \
             must be a duration with a unit, such as 100ms, 30s or 1h30m",
        ),
        ("election-timeout: 1.5", "line 1: invalid value for election-timeout: must be a whole number"),
        ("election-timeout: -5", "line 1: invalid value for election-timeout: must not be negative"),
        ("election-timeout: [5]", "line 1: invalid value for election-timeout: must be a single value"),
        ("force-new-cluster: maybe", "line 1: invalid value for force-new-cluster: must be true or false"),
        (
            "initial-cluster-state: old",
            "line 1: invalid value for initial-cluster-state: must be one of: new, existing",
        ),
        (
            "listen-peer-urls: http://127.0.0.1",
            "line 1: invalid value for listen-peer-urls: \
             URL address does not have the form \"host:port\": http://127.0.0.1",
        ),
        (
            "auth-token: token",
            "line 1: invalid value for auth-token: must be simple, or jwt with its options",
        ),
        (
            "\n\npeer-transport-security:\n  # a comment\n  client-cert-auth: 5\n",
            "line 5: invalid value for peer-transport-security.client-cert-auth: must be true or false",
        ),
        (
            "quota-backend-bytes: 99999999999999999999",
            "line 1: invalid value for quota-backend-bytes: is too large",
        ),
        (
            "peer-transport-security: true",
            "line 1: invalid value for peer-transport-security: must have keys of its own, indented below it",
        ),
    ] {
        assert_eq!(refusal(text), expected);
    }
}

/// The error had neither the key nor the line, only the name of the suite.
#[test]
fn unknown_cipher_suites_are_refused_with_their_line_and_the_supported_names() {
    for value in ["FOO,TLS_AES_128_GCM_SHA256", "[FOO, TLS_AES_128_GCM_SHA256]"] {
        let refused = refusal(&format!("name: a\ncipher-suites: {value}"));
        let expected = "line 2: invalid value for cipher-suites: \
                        unexpected TLS cipher suite \"FOO\" (supported for TLS 1.2: TLS_ECDHE_";
        assert!(refused.starts_with(expected), "{refused}");
    }
}

/// A name such as `1.10` was read as the number 1.1.
#[test]
fn texts_that_look_like_numbers_keep_their_spelling() {
    let name = |text: &str| contents(text).unwrap().config.name;
    assert_eq!(name("name: 1.0"), "1.0");
    assert_eq!(name("\u{feff}initial-cluster-token: \"\u{e9}\" # \u{e9}\nname: 1.10 # comment"), "1.10");
    assert_eq!(name("{heartbeat-interval: 1.0e2, name: 1e3}"), "1e3");
    assert_eq!(name("initial-cluster-token: &version 3.70\nname: *version"), "3.70");
    let initial = contents("initial-cluster: {1.0: \"http://a:1\"}").unwrap().config.initial_cluster;
    assert_eq!(initial, "1.0=http://a:1");
}

/// etcd accepts them, and tools write them for sections without settings.
#[test]
fn empty_sections_are_accepted() {
    for empty in ["", " \"\"", " {}", " null", "\n  # cert-file: /cert"] {
        let text = format!("client-transport-security:{empty}\npeer-transport-security:{empty}\nname: a\n");
        let Contents { config, unknown, .. } = contents(&text).unwrap();
        assert_eq!((config.name.as_str(), unknown), ("a", Vec::new()), "{text:?}");
    }
}

/// These errors named neither the file nor the line, and the first one not even the key.
#[test]
fn errors_of_checks_that_need_several_flags_contain_the_lines() {
    let refused = |text: &str| {
        let Contents { config, lines, .. } = contents(text).unwrap();
        locate("etcd.yml", &lines, &config.check().unwrap_err().to_string())
    };
    assert_eq!(
        refused("name: a\nlisten-client-urls: http://etcd.example.org:2379"),
        "etcd.yml: line 2: --listen-client-urls \"http://etcd.example.org:2379\" must have an IP address or \
         localhost as host (expected IP in URL for binding (http://etcd.example.org:2379))"
    );
    assert_eq!(
        refused("election-timeout: 500\nname: a\nheartbeat-interval: 500"),
        "etcd.yml: line 1, line 3: --election-timeout[500ms] should be at least as 5 times as \
         --heartbeat-interval[500ms]"
    );
    assert_eq!(
        refused("client-transport-security:\n  cert-file: /cert"),
        "etcd.yml: KeyFile and CertFile must both be present[key: , cert: /cert]"
    );
}

#[test]
fn invalid_yaml_is_refused_with_its_line() {
    assert!(refusal("name: a\nname: b: c\n").starts_with("line 2: invalid YAML: "));
    assert!(refusal("- a").starts_with("line 1: the file must consist of lines such as"));
    assert_eq!(read("/no/such/file").unwrap_err(), "open /no/such/file: no such file or directory");
}

#[test]
fn keys_of_sections_are_flags_and_only_valid_there() {
    for (key, flag) in SECTIONS.iter().flat_map(|section| section.keys) {
        assert!(all_flags().any(|known| known.name == *flag), "{key}");
        assert!(flag_of(&[flag]).is_none(), "{flag}");
    }
}

/// Regression: such a key was only logged, so clients without a certificate could write.
#[test]
fn a_restriction_in_the_wrong_place_is_refused() {
    for (text, place) in [
        ("client-cert-auth: true", "client-cert-auth, indented below client-transport-security"),
        ("Trusted_CA_File: /ca", "trusted-ca-file, indented below client-transport-security"),
        ("trusted-ca-file: /ca\nclient-transport-security: {trusted-ca-file: /other}", "below client-"),
        ("client-cert-auth: true\npeer-transport-security: {client-cert-auth: true}", "below client-"),
        ("peer-client-cert-auth: yes", "client-cert-auth, indented below peer-transport-security"),
        ("peer-cert-allowed-cn: [a]", "allowed-cn, indented below peer-transport-security"),
        ("peer-transport-security: {peer-trusted-ca-file: /ca}", "trusted-ca-file, indented below peer-"),
        ("client-transport-security: {client-cert-allowed-hostname: a}", "allowed-hostname, indented"),
        ("peer-transport-security: {crl-file: /crl}", "peer-crl-file at the top level"),
    ] {
        let refused = refusal(text);
        assert!(refused.starts_with("line 1: ") && refused.contains(place), "{refused}");
    }
}

#[test]
fn a_misplaced_key_that_would_restrict_nothing_more_is_ignored() {
    for text in [
        "client-cert-auth: false",
        "trusted-ca-file: \"\"",
        "peer-cert-allowed-cn: []",
        "client-cert-auth: yes\nclient-transport-security: {client-cert-auth: true}",
        "peer-cert-allowed-cn: a,b\npeer-transport-security: {allowed-cn: [a, b]}",
    ] {
        assert_eq!(contents(text).unwrap().unknown.len(), 1, "{text}");
    }
}

/// Regression: these keys were ignored, so the member admitted revoked certificates and all common names.
#[test]
fn revocation_lists_and_the_common_names_of_clients_are_read() {
    let text = "client-crl-file: /a\npeer-crl-file: /b\nclient-transport-security: {allowed-cn: [c]}";
    let config = contents(text).unwrap().config;
    let client = config.client_tls.settings;
    let peer = config.peer_tls.settings;
    assert_eq!((client.crl_file, peer.crl_file), (Some("/a".into()), Some("/b".into())));
    assert_eq!(client.allowed_cns, ["c"]);
}

#[test]
fn an_empty_cluster_state_is_the_default_but_an_empty_switch_of_tls_is_refused() {
    let config = contents("initial-cluster-state: ''\nenable-v2: ''\nlog-level: ''").unwrap().config;
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert!(refusal("client-transport-security: {client-cert-auth: ''}").ends_with("must be true or false"));
}
