//! Tests of the parser of flags and variables.

use super::*;

fn parsed(args: &[&str], environment: &[(&str, &str)]) -> Result<(Config, StartupNotices), Refusal> {
    let environment: Vec<_> = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    match parse(args.iter().map(|arg| (*arg).to_owned()), &environment)? {
        Parsed::Config(config, notices) => Ok((*config, notices)),
        Parsed::Say(text) => Err(Refusal { text, code: 0 }),
    }
}

fn run(args: &[&str], environment: &[(&str, &str)]) -> Result<Config, Refusal> {
    parsed(args, environment).map(|(config, _)| config)
}

fn notices(args: &[&str], environment: &[(&str, &str)]) -> StartupNotices {
    parsed(args, environment).unwrap().1
}

#[test]
fn every_flag_accepts_its_default() {
    for flag in table::all() {
        assert_eq!(flag.set(&mut Config::default(), flag.default), Ok(()), "--{}", flag.name);
    }
}

#[test]
fn every_size_takes_units() {
    for flag in table::all().filter(|flag| flag.name.ends_with("-bytes")) {
        let set = |value| {
            let mut config = Config::default();
            flag.set(&mut config, value).map(|()| format!("{config:?}"))
        };
        assert_ne!(set("536870912"), set("1500000000"), "--{}", flag.name);
        for value in ["512MiB", "512Mi", "'512 mib'\r", "0.5GiB", "0x20000000"] {
            assert_eq!(set(value), set("536870912"), "--{} {value}", flag.name);
        }
        assert_eq!(set("1.5GB"), set("1500000000"));
        for value in ["MiB", "5 apples", "-1GB", "1,5GB", "99999EB"] {
            assert!(set(value).unwrap_err().contains("such as 512MiB"), "--{} {value}", flag.name);
        }
    }
}

/// Regression: a repeated `--audit-reads` dropped the earlier prefixes from the audit log.
#[test]
fn only_the_flags_that_select_keys_add_up() {
    let line = "--audit-log=audit --audit-reads=a,b --audit-reads=c --prefix-metrics=d --prefix-metrics=e \
                --host-whitelist=f --host-whitelist=g";
    let config = run(&Vec::from_iter(line.split(' ')), &[]).unwrap();
    assert_eq!(config.audit_reads, ["a", "b", "c"]);
    assert_eq!(config.prefix_metrics, ["d", "e"]);
    assert_eq!(config.host_whitelist, ["g"]);
}

#[test]
fn the_budget_for_values_comes_from_its_flag_or_variable() {
    assert_eq!(run(&[], &[]).unwrap().value_cache_bytes, None);
    assert_eq!(run(&["--value-cache-bytes=0"], &[]).unwrap().value_cache_bytes, Some(0));
    assert_eq!(run(&[], &[("ETCD_VALUE_CACHE_BYTES", " '1e6'")]).unwrap().value_cache_bytes, Some(1_000_000));
    assert_eq!(run(&["--value-cache-bytes=-1"], &[]).unwrap_err().code, 2);
}

#[test]
fn flags_have_one_or_two_dashes_and_an_optional_equals_sign() {
    for args in [["--name", "a"].as_slice(), &["-name", "a"], &["--name=a"], &["-name=a"]] {
        let config = run(args, &[]).unwrap();
        assert_eq!((config.name.as_str(), config.data_dir.to_str().unwrap()), ("a", "a.etcd"));
        assert_eq!(config.initial_cluster, "a=http://localhost:2380");
    }
}

/// Regression: `--quota-backend-bytes -100` was read as `--100`.
#[test]
fn a_value_may_begin_with_a_dash() {
    let config = run(&["--quota-backend-bytes", "-100", "-pre-vote", "-name", "-ab"], &[]).unwrap();
    assert_eq!((config.quota_backend_bytes, config.name.as_str()), (None, "-ab"));
}

/// Regression: these values stopped the member, although etcd serves with them.
#[test]
fn empty_values_and_negative_durations_have_etcds_effect() {
    let effect = |args: &[&str]| format!("{:?}", run(args, &[]).unwrap());
    let empty = [
        "--listen-client-urls=",
        "--advertise-client-urls=",
        "--listen-peer-urls=",
        "--initial-advertise-peer-urls=",
        "--auto-compaction-retention=",
        "--log-level=",
        "--log-format=",
        "--log-outputs=",
        "--metrics=",
        "--log-rotation-config-json=",
        "--distributed-tracing-address=",
    ];
    assert_eq!(effect(&empty), effect(&[]));
    assert_eq!(effect(&["--grpc-keepalive-interval=-1s"]), effect(&["--grpc-keepalive-interval=0"]));
    assert_eq!(effect(&["--log-level=warning"]), effect(&["--log-level=warn"]));
    for refused in
        ["--initial-cluster-state=", "--client-cert-auth=", "--auto-compaction-mode=", "--max-txn-ops="]
    {
        assert!(run(&[refused], &[]).is_err(), "{refused}");
    }
    assert!(run(&["--name="], &[]).unwrap().initial_cluster.starts_with("default="));
}

#[test]
fn unknown_flags_and_arguments_are_refused_as_in_etcd() {
    let unknown = run(&["--bogus"], &[]).unwrap_err();
    assert!(unknown.text.starts_with("flag provided but not defined: -bogus"), "{}", unknown.text);
    assert_eq!(unknown.code, 2);
    assert_eq!(run(&["extra"], &[]).unwrap_err(), Refusal::startup("\"extra\" is not a valid flag"));
    assert_eq!(run(&["--heartbeat-interval", "x"], &[]).unwrap_err().code, 2);
}

#[test]
fn variables_are_used_unless_the_flag_is_given_too() {
    let environment = [("ETCD_QUOTA_BACKEND_BYTES", "-1"), ("ETCD_NAME", "")];
    assert_eq!(run(&[], &environment).unwrap().quota_backend_bytes, None);
    let both = run(&["--quota-backend-bytes=5"], &environment).unwrap_err();
    assert!(both.text.starts_with("conflicting environment variable \"ETCD_QUOTA_BACKEND_BYTES\""));
    assert_eq!(both.code, 1);
}

/// The file of `docker run --env-file` is not read by a shell, so quotes there are part of the value.
#[test]
fn quotes_around_a_value_are_ignored() {
    let quoted = [
        ("ETCD_HEARTBEAT_INTERVAL", "\"200\""),
        ("ETCD_GRPC_KEEPALIVE_TIMEOUT", "'5s'"),
        ("ETCD_PRE_VOTE", "\"false\""),
        ("ETCD_INITIAL_CLUSTER_STATE", "\"existing\""),
        ("ETCD_LISTEN_PEER_URLS", "\"http://127.0.0.1:1,http://127.0.0.1:2\""),
        ("ETCD_NAME", "\"a\""),
    ];
    let config = run(&[], &quoted).unwrap();
    assert_eq!(config.heartbeat_interval.as_millis(), 200);
    assert_eq!(config.grpc_keepalive_timeout.as_secs(), 5);
    assert!(!config.pre_vote);
    assert_eq!(config.initial_cluster_state, crate::ClusterState::Existing);
    assert_eq!(config.listen_peer_urls, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
    assert_eq!(config.name, "a");
    assert!(run(&[], &[("ETCD_HEARTBEAT_INTERVAL", "\"")]).is_err());
}

/// Regression: with an environment file that had CRLF, the member started an empty cluster in `data\r`.
#[test]
fn every_variable_has_the_same_effect_with_white_space_or_quotes_around_it() {
    for flag in table::all().filter(|flag| !flag.name.ends_with("-password")) {
        let name = variable_name(flag.name);
        let effect = |value: &str| run(&[], &[(&name, value)]).ok().map(|config| format!("{config:?}"));
        let text = matches!(flag.kind, Kind::Text | Kind::Path | Kind::List).then_some("x");
        for value in [flag.default, ""].into_iter().chain(text) {
            let quoted = (!value.contains('"')).then(|| format!("\"{value}\"\r"));
            for typed in [format!("{value}\r"), format!(" {value} \t")].into_iter().chain(quoted) {
                assert_eq!(effect(&typed), effect(value), "{name}={typed:?}");
            }
        }
    }
}

/// Regression: a shell or Docker passed a file with CR line ends as one variable, and the member started with defaults.
#[test]
fn a_variable_with_the_further_lines_of_its_file_is_refused() {
    let select = |name: &str, value: &str| select_variables([(name.into(), value.into())].into_iter());
    let lines = "marker\r# The data.\rETCD_DATA_DIR=/data\r";
    for name in ["ETCD_NAME", "ETCD_DISCOVERY_PASSWORD", "ETCD_UNKNOWN", "GOMAXPROCS"] {
        let refused = select(name, lines).unwrap_err().text;
        assert!(
            refused.contains(name) && refused.contains("end with CR") && !refused.contains("marker"),
            "{refused}"
        );
    }
    assert!(run(&[], &[("ETCD_NAME", lines)]).unwrap_err().text.contains("end with CR"));
    for (name, value) in [("ETCD_NAME", "a\r"), ("SCRIPT", "set -a\r\nETCD_NAME=a\r\n"), ("PS1", "\r$ ")] {
        assert!(select(name, value).is_ok(), "{name}");
    }
}

#[test]
fn a_password_loses_only_its_line_ending() {
    let mut config = Config::default();
    let flag = table::all().find(|flag| flag.name == "discovery-password").unwrap();
    flag.set(&mut config, "'a' \r").unwrap();
    assert_eq!(config.discovery.registry.password, "'a' ");
}

#[test]
fn a_member_keeps_a_data_directory_whose_name_has_white_space() {
    let dir = tempfile::tempdir().unwrap();
    let stem = format!("{}/a", dir.path().display());
    for (variable, suffix) in [("ETCD_DATA_DIR", ""), ("ETCD_NAME", ".etcd")] {
        let clean = format!("{stem}{suffix}");
        let literal = format!("{stem}\r{suffix}");
        let chosen = || run(&[], &[(variable, &format!("{stem}\r"))]).map(|config| config.data_dir);
        std::fs::create_dir(&clean).unwrap();
        assert_eq!(chosen().unwrap(), PathBuf::from(&clean));
        std::fs::create_dir_all(format!("{literal}/member")).unwrap();
        assert_eq!(chosen().unwrap(), PathBuf::from(&literal));
        std::fs::create_dir(format!("{clean}/member")).unwrap();
        assert!(chosen().unwrap_err().text.ends_with("move the wrong one aside"));
    }
}

#[test]
fn the_short_help_fits_one_screen_and_names_real_flags() {
    let [short, long] = ["-h", "--help"].map(|flag| run(&[flag], &[]).unwrap_err().text);
    assert!(short.starts_with("Examples:") && short.lines().count() < 24);
    assert!(short.lines().all(|line| line.len() <= 80));
    for flag in short.split([' ', '.', '`']).filter(|word| word.starts_with("--")) {
        assert!(long.split([' ', '[', '\n']).any(|word| word == flag), "{flag}");
    }
}

#[test]
fn listen_client_urls_require_advertise_client_urls() {
    let refused = run(&["--listen-client-urls=http://127.0.0.1:0"], &[]).unwrap_err();
    assert_eq!(
        refused.text,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly"
    );
}

#[test]
fn switches_take_a_value_only_after_an_equals_sign() {
    assert!(run(&["--force-new-cluster"], &[]).unwrap().force_new_cluster);
    assert!(run(&["-force-new-cluster=T"], &[]).unwrap().force_new_cluster);
    assert!(!run(&["--force-new-cluster=false"], &[]).unwrap().force_new_cluster);
    assert!(run(&[], &[("ETCD_FORCE_NEW_CLUSTER", "true")]).unwrap().force_new_cluster);
    assert_eq!(
        run(&["--force-new-cluster", "false"], &[]).unwrap_err(),
        Refusal::startup("\"false\" is not a valid flag")
    );
    assert_eq!(
        run(&["--force-new-cluster=x"], &[]).unwrap_err().text,
        "invalid boolean value \"x\" for flag -force-new-cluster: must be true or false"
    );
}

#[test]
fn invalid_values_are_refused_with_the_name_of_the_flag() {
    let refused = run(&["--listen-peer-urls=http://a"], &[]).unwrap_err();
    assert_eq!(
        refused.text,
        "invalid value \"http://a\" for flag -listen-peer-urls: \
             URL address does not have the form \"host:port\": http://a"
    );
    assert_eq!(refused.code, 2);
    let refused = run(&[], &[("ETCD_INITIAL_CLUSTER_STATE", "old")]).unwrap_err();
    assert_eq!(
        refused,
        Refusal::startup(
            "invalid value \"old\" for ETCD_INITIAL_CLUSTER_STATE: must be one of: new, existing"
        )
    );
}

#[test]
fn a_configuration_file_replaces_flags_and_variables() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, "name: filed\nlisten-client-urls: http://127.0.0.1:1\n").unwrap();
    let path = path.to_str().unwrap();
    for (args, environment) in [
        (vec!["--config-file", path, "--name=typed"], vec![("ETCD_DATA_DIR", "elsewhere")]),
        (vec![], vec![("ETCD_CONFIG_FILE", path), ("ETCD_NAME", "variable"), ("ETCD_MAX_TXN_OPS", "x")]),
    ] {
        let config = run(&args, &environment).unwrap();
        assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("filed", Some("filed.etcd")));
        assert_eq!(config.initial_cluster, "filed=http://localhost:2380");
        // On the command line, --advertise-client-urls would be required.
        assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
        assert!(notices(&args, &environment).contains(&StartupNotice::FromFile(path.into())));
    }
    let missing = run(&["--config-file=/no/such/file"], &[]).unwrap_err();
    assert_eq!(missing, Refusal::startup("open /no/such/file: no such file or directory"));
    assert_eq!(run(&["--config-file", path, "--no-such-flag"], &[]).unwrap_err().code, 2);
}

#[test]
fn used_and_unknown_variables_are_logged() {
    let said = notices(&[], &[("ETCD_MAX_TXN_OPS", "5"), ("ETCD_NONSENSE", "1")]);
    assert!(
        said.contains(&StartupNotice::Used { name: "ETCD_MAX_TXN_OPS".to_owned(), value: "5".to_owned() })
    );
    assert!(said.contains(&StartupNotice::Unrecognized("ETCD_NONSENSE".to_owned())));
    assert!(said.contains(&StartupNotice::DefaultName));
    assert!(said.contains(&StartupNotice::DefaultDataDir("default.etcd".into())));
}

#[test]
fn flags_without_effect_are_accepted_and_logged() {
    let args = ["--max-wals=9", "--unsafe-no-fsync", "--backend-batch-interval=1s"];
    let said = notices(&args, &[("ETCD_MAX_SNAPSHOTS", "3")]);
    for flag in ["max-wals", "unsafe-no-fsync", "backend-batch-interval", "max-snapshots"] {
        let why = ignored::reason(flag).unwrap();
        assert!(said.contains(&StartupNotice::Unneeded { flag: flag.to_owned(), why }), "{flag}");
    }
    assert_eq!(run(&["--max-wals=x"], &[]).unwrap_err().code, 2);
}

#[test]
fn fixed_feature_gates_are_accepted_and_logged() {
    let gate = |name: &str| StartupNotice::Unneeded {
        flag: name.to_owned(),
        why: ignored::reason(name).expect("the gate is fixed"),
    };
    assert!(notices(&["--feature-gates=LeaseCheckpoint=false"], &[]).contains(&gate("LeaseCheckpoint")));
    let said = notices(&[], &[("ETCD_FEATURE_GATES", "PriorityRequest=true,LeaseCheckpoint=true")]);
    assert!(said.contains(&gate("PriorityRequest")) && !said.contains(&gate("LeaseCheckpoint")));
}

#[test]
fn any_setting_of_compaction_replaces_the_compaction_of_the_v2_api() {
    assert!(run(&["--enable-v2"], &[]).unwrap().compact_v2_history);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, "enable-v2: true\nauto-compaction-retention: \"0\"\n").unwrap();
    for (args, environment) in [
        (&["--enable-v2", "--auto-compaction-retention=0"][..], &[][..]),
        (&["--enable-v2", "--auto-compaction-mode=revision"], &[]),
        (&["--enable-v2"], &[("ETCD_AUTO_COMPACTION_RETENTION", "0")]),
        (&["--config-file", path.to_str().unwrap()], &[]),
    ] {
        assert!(!run(args, environment).unwrap().compact_v2_history, "{args:?} {environment:?}");
    }
}

#[test]
fn large_request_limits_are_logged() {
    let said = |bytes: usize| {
        let flag = format!("--max-request-bytes={bytes}");
        notices(&[&flag], &[]).contains(&StartupNotice::LargeRequests(bytes))
    };
    assert!(!said(REQUEST_BYTES_RECOMMENDED) && said(REQUEST_BYTES_RECOMMENDED + 1));
}

/// kubeadm uses these flags for members of etcd 3.6.
#[test]
fn old_flag_names_are_accepted() {
    let args =
        ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"];
    let config = run(&args, &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1m")]).unwrap();
    assert!(config.initial_corrupt_check);
    assert_eq!(config.watch_progress_notify_interval.as_secs(), 5);
    assert_eq!(config.corrupt_check_time.as_secs(), 60);
    let now = "--feature-gates=InitialCorruptCheck=true";
    let flag = "experimental-initial-corrupt-check".to_owned();
    assert!(notices(&args, &[]).contains(&StartupNotice::Renamed { flag, now }));
    let both = ["--corrupt-check-time=2m", "--experimental-corrupt-check-time=1m"];
    assert_eq!(run(&both, &[]).unwrap().corrupt_check_time.as_secs(), 120);
    assert!(!run(&["--help"], &[]).unwrap_err().text.contains("experimental"));
}

#[test]
fn members_on_all_addresses_advertise_the_default_host() {
    let default = Config::default();
    let host = IpAddr::from([10, 1, 2, 3]);
    let mut config = Config { listen_peer_urls: vec!["http://0.0.0.0:1380".to_owned()], ..Config::default() };
    assert!(advertise_by_default(&mut config, &default, host));
    assert_eq!(config.initial_advertise_peer_urls, ["http://10.1.2.3:1380"]);
    assert_eq!(config.advertise_client_urls, default.advertise_client_urls);
    // Explicit URLs stay, and so do the URLs of a member that listens on one address.
    assert!(!advertise_by_default(&mut config, &default, IpAddr::from([10, 1, 2, 4])));
    assert!(!advertise_by_default(&mut Config::default(), &default, host));
}
