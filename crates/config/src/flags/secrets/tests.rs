use super::*;
use crate::flags::{Kind, Parsed, file, parse, table, variable_name};

const MARKER: &str = "s3cr3t";

/// Values that have a secret, whichever flag gets them.
const SECRET_VALUES: &[&str] = &[
    "http://user:s3cr3t@127.0.0.1:1",
    "https://s3cr3t@127.0.0.1:1",
    "http://127.0.0.1:1,http://user:s3cr3t,/@s3cr3t@127.0.0.1:2",
    "a=http://user:s3cr3t,s3cr3t@127.0.0.1:1",
    "-----BEGIN PRIVATE KEY-----\ns3cr3t\n-----END PRIVATE KEY-----",
    "\"a\nETCD_DISCOVERY_PASSWORD=s3cr3t",
];

/// Everything that a start with these settings prints before it opens its data.
fn output(arguments: &[String], environment: &[(String, String)]) -> String {
    let printed = match parse(arguments.iter().cloned(), environment) {
        Ok(Parsed::Config(config, notices)) => {
            let tokens = auth::Tokens::parse(&config.auth_token, config.auth_token_ttl).err();
            format!("{notices:?} {tokens:?} {:?}", config.tracing.url().err())
        }
        Ok(Parsed::Say(text)) => text,
        Err(refusal) => return refusal.text,
    };
    format!("{printed} {:?}", shown_arguments(arguments.iter().cloned()))
}

fn output_of_file(text: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    output(&[format!("--config-file={}", file.path().display())], &[])
}

fn assert_is_hidden(flag: &str, value: &str) {
    let variable = [(variable_name(flag), value.to_owned())];
    for printed in [
        output(&[format!("--{flag}={value}")], &[]),
        output(&[format!("-{flag}"), value.to_owned()], &[]),
        output(&[], &variable),
        output_of_file(&file::with_setting(flag, value)),
    ] {
        assert!(!printed.contains(MARKER), "{flag}: {printed}");
    }
}

/// Regression: errors and the first lines of the log quoted URLs with passwords, and keys that were given as paths.
#[test]
fn no_setting_shows_a_url_with_a_password_or_a_key() {
    // All flags of one of these kinds have the same errors, so one stands for the others.
    let is_scalar = |kind| matches!(kind, Kind::Number(_) | Kind::Size | Kind::Switch | Kind::Duration);
    let texts = table::all().filter(|flag| !is_scalar(flag.kind)).map(|flag| flag.name);
    let others = ["max-txn-ops", "max-request-bytes", "pre-vote", "corrupt-check-time", "no-such-flag"];
    // The default data directory has the name of the member.
    for flag in texts.filter(|name| *name != "name").chain(others) {
        for value in SECRET_VALUES {
            assert_is_hidden(flag, value);
        }
    }
    for flag in ["advertise-client-urls", "initial-cluster", "standby-of", "distributed-tracing-address"] {
        assert_is_hidden(flag, "user:s3cr3t@127.0.0.1:1");
    }
    let digits = "0".repeat(64);
    for key in [format!("LS0tLS1CRUdJTis3cr3t{digits}"), format!("MIGHs3cr3t{digits}")] {
        ["key-file", "peer-key-file", "discovery-key"].iter().for_each(|flag| assert_is_hidden(flag, &key));
    }
    assert_is_hidden("backup-key-file", &format!("{digits} # s3cr3t"));
}

#[test]
fn secret_settings_are_not_shown_in_any_form() {
    for flag in SECRET_FLAGS.iter().copied().chain(["auth-token"]) {
        for value in [MARKER, "-s3cr3t", "user:s3cr3t", "'s3cr3t"] {
            assert_is_hidden(flag, value);
        }
        for rest in [MARKER, "-s3cr3t"] {
            let printed = output(&[format!("--{flag}=simple"), rest.to_owned()], &[]);
            assert!(printed.contains("needs quotes") && !printed.contains(MARKER), "{printed}");
        }
    }
    for options in [
        "s3cr3t",
        "s3cr3t=1,s3cr3t=2",
        "sign-method=s3cr3t",
        "sign-method=HS256,priv-key=s3cr3t",
        "sign-method=HS256,priv-key=s3cr3t==",
        "sign-method=HS256,ttl=s3cr3t",
    ] {
        assert_is_hidden("auth-token", &format!("jwt,{options}"));
    }
    assert_is_hidden("backup-location", "https://bucket.test/etcd?sig=s3cr3t");
    assert_eq!(shown("backup-key-file", &"a1".repeat(32)), HIDDEN);
}

#[test]
fn a_malformed_file_is_not_quoted() {
    for auth in [
        " s3cr3t",
        " {password:s3cr3t: x}",
        " {password: a, s3cr3t: b}",
        "\n      password:s3cr3t",
        "\n      password: [s3cr3t]",
        "\n      password: {s3cr3t}",
        "\n      password: *s3cr3t",
        "\n      password: !s3cr3t!s3cr3t x",
        "\n      password: !!int s3cr3t",
        "\n      password: \"s3cr3t",
        "\n      password: s3cr3t: s3cr3t",
        "\npassword=s3cr3t: x",
    ] {
        let printed = output_of_file(&format!("discovery-config:\n  client:\n    auth:{auth}\n"));
        assert!(printed.contains("line") && !printed.contains(MARKER), "{printed}");
    }
    let printed = output_of_file("ETCD_DISCOVERY_PASSWORD=s3cr3t\n");
    assert!(printed.contains("line 1") && !printed.contains(MARKER), "{printed}");
}

#[test]
fn other_values_are_shown() {
    for value in
        ["http://a:1,http://b:1", "unix://@etcd:1", "/run/etcd@1/ca.pem", "1@2026-01-01T00:00:00Z@cluster=a"]
    {
        assert_eq!(shown("any", value), value);
    }
    let line = "etcd-rs --name a -discovery-password -b --discovery-user=c:d --standby-of http://e:f@g:1 --max-wals=5";
    assert_eq!(
        shown_arguments(line.split(' ').map(str::to_owned)).join(" "),
        "etcd-rs --name a -discovery-password (not shown) --discovery-user=(not shown) --standby-of \
         http://(not shown)@g:1 --max-wals=5"
    );
}
