//! Each rule with its fault, and with the harmless situations that look like it.

mod endpoints;

use std::collections::BTreeMap;

use serde_json::Value;

use crate::rules::RULES;
use crate::{ClusterFacts, MemberFacts, OUTSIDE, Presence, Scrape, SurveyedMember, diagnose};

/// The members a, b and c. `changes` has words `PATH=JSON`, which replace facts of b, or with a `*` the facts of
/// all members.
fn cluster(changes: &str) -> ClusterFacts {
    let member = |(id, name): (u64, &str)| {
        // Released members send these names.
        let mut facts: Value = serde_json::from_str(include_str!("healthy.json")).unwrap();
        for change in changes.split_whitespace().filter(|change| name == "b" || change.starts_with('*')) {
            let (path, value) = change.trim_start_matches('*').split_once('=').unwrap();
            *facts.pointer_mut(&format!("/{}", path.replace('+', " "))).unwrap() = value.parse().unwrap();
        }
        SurveyedMember {
            id,
            name: name.to_owned(),
            has_started: true,
            is_voter: true,
            version: Some("1".to_owned()),
            lag: Some(0.0),
            peer_url: Some(format!("https://{name}:2380")),
            differences: Some(BTreeMap::new()),
            clock: facts["now"].as_i64(),
            facts: serde_json::from_value(facts).unwrap(),
            ..SurveyedMember::default()
        }
    };
    let members = [(1, "a"), (2, "b"), (3, "c")].map(member).into();
    ClusterFacts {
        members,
        is_partial: false,
        read: Some(Ok(())),
        write_error: None,
        largest_prefix: None,
        alarms: Some(Vec::new()),
        has_auth: Some(false),
        has_kubernetes: false,
    }
}

fn findings(cluster: &ClusterFacts) -> String {
    let mut findings = diagnose(cluster).findings;
    findings.retain(|finding| !OUTSIDE.contains(&&*finding.check));
    let lines =
        findings.iter().map(|one| format!("{:?} {} {}", one.severity(), one.check, one.members.concat()));
    lines.collect::<Vec<_>>().join("; ")
}

const CASES: &str = r#"
    leader=0 -> Critical reachability b
    links/3=false -> Warning reachability b
    *disconnects/2=4 -> Warning reachability b
    *disconnects/2=3 ->
    disconnects/1=9 disconnects/3=9 ->
    replication/has_stopped=true -> Critical standby b
    replication/is_breached=true -> Critical standby b
    replication/lag_seconds=60 -> Warning standby b
    replication/lag_seconds=2 ->
    results={"OK":100,"ResourceExhausted":10} -> Warning errors b
    results={"OK":1000,"Unavailable":40} ->
    results={"Unavailable":3} ->
    results={"OK":12,"OutOfRange":30} ->
    results={"OK":10,"PermissionDenied":50} -> Advice errors b
    results={"OK":100,"Unauthenticated":20} ->
    *is_stuck=true -> Critical quorum
    fsyncs/latency/seconds=350 -> Warning fsync b
    fsyncs/latency/seconds=30 ->
    fsyncs/latency={"count":1,"seconds":0.08} -> Unchecked fsync b
    fsyncs/latency={"count":0,"seconds":0} -> Unchecked fsync b
    fsyncs/stalls=1 -> Warning fsync b
    fsyncs/current_seconds=9 -> Critical fsync b
    throttling={"used":30,"limit":50} -> Warning cpu b
    throttling={"used":2,"limit":4} ->
    cpu={"running":0.04,"waiting":1,"cores":1} -> Warning cpu b
    cpu={"running":0.04,"waiting":1,"cores":1} fsyncs/latency/seconds=80 -> Warning cpu b; Unchecked fsync b
    cpu={"running":0.04,"waiting":1,"cores":1} fsyncs/latency/seconds=2000 -> Critical fsync b; Warning cpu b
    cpu={"running":0.1,"waiting":1.5,"cores":1} -> Advice cpu b
    cpu={"running":0.15,"waiting":1.2,"cores":1} ->
    cpu={"running":0.004,"waiting":0.2,"cores":1} ->
    cpu/running=1.9 -> Advice cpu b
    cpu/running=1.9 writes/seconds=450 -> Warning cpu b; Warning writes b
    cpu/waiting=null -> Unchecked cpu b
    *round_trips/2=0.2 round_trips/1=0.2 round_trips/3=0.2 -> Warning round-trip b
    *round_trips/2=0.2 round_trips/1=0.2 -> Warning round-trip a; Warning round-trip b
    *round_trips/2=0.2 round_trips/1=0.2 *limits/--heartbeat-interval=250 ->
    round_trips/1=0.4 ->
    *elections=4 -> Warning elections abc
    *elections=3 ->
    clients/0/calls=5000 -> Advice clients b
    clients/0/bytes=8e6 writes/seconds=450 -> Warning clients b; Warning writes b
    *clients/0/calls=500 clients/0/calls=1000 clients/0/name="other" ->
    writes={"count":1,"seconds":2} ->
    slow_watchers=1 -> Warning watchers b
    watchers/count=50000 -> Advice watchers b
    watchers/count=50000 writes/seconds=450 -> Warning writes b; Warning watchers b
    watchers/count=5000 ->
    watchers/compacted=50 -> Advice watchers b
    watchers/compacted=2 ->
    watchers/compacted=null history/compact_revision=5 -> Unchecked watchers b
    leases=50000 -> Advice leases b
    leases=50000 history/keys=50000 ->
    reads={"count":50,"seconds":5} -> Advice reads b
    reads={"count":5,"seconds":10} -> Warning reads b
    reads={"count":1,"seconds":10} ->
    reads={"count":50000,"seconds":100} ->
    lacks_memory_limit=true -> Advice memory b
    now=1000000030 -> Advice clocks b
    now=999999000 -> Warning clocks b
    now=1000000002 ->
    disk/missing=1 memory/used=99 -> Critical memory b; Warning disk b
    disk/snapshot_missing=1 -> Critical disk b
    previous_data="member/previous" -> Advice disk b
    quota/used=80 -> Warning quota b
    quota/used=80 quota/limit=0 ->
    fullest_prefix=0.9 -> Warning quota b
    files/used=80 memory/used=59 -> Warning descriptors b
    *quota/used=60 ->
    history/is_automatic=false -> Advice compaction b
    *history/is_automatic=false -> Advice compaction abc
    *history/is_automatic=false *history/may_be_automatic=true -> Unchecked compaction abc
    *history/is_automatic=false *history/may_be_automatic=true *history/revision=1e6 -> Advice compaction abc
    *history/is_automatic=false *quota/used=60 -> Warning compaction abc
    *history/is_automatic=false *quota/used=60 *history/keys=499 -> Advice compaction abc
    *history/is_automatic=false *history/revision=1e6 *history/compact_revision=5 -> Advice compaction abc
    *history/is_automatic=false *history/compact_revision=5 *uptime_seconds=9 -> Unchecked compaction abc
    *history/is_automatic=false *history/revision=1e6 *history/compact_revision=5 *history/compacted_at=999999700 ->
    reload_errors=["mismatch"] -> Warning certificates b
    handshake_errors={"3":"bad"} -> Warning certificates b
    rejections=[60,"expired"] -> Warning certificates b
    rejections=[2,"expired"] -> Advice certificates b
    client_certificates/0/not_after=1002500000 ->
    client_certificates/0/not_after=1001000000 -> Warning certificates b
    client_certificates/0/not_after=999999999 -> Warning certificates b
    client_certificates/0/not_before=999000000 client_certificates/0/not_after=1000100000 ->
    client_certificates/0/not_before=999000000 client_certificates/0/not_after=1000080000 -> Advice certificates b
    client_certificates/0/not_before=999000000 client_certificates/0/not_after=999999999 ->
    client_certificates/0/not_before=999996500 client_certificates/0/not_after=1000000100 ->
    certificates/0/not_before=1000000600 -> Critical certificates b
    certificates/0/not_after=1002500000 ->
    certificates/0/not_after=1001000000 -> Warning certificates b
    certificates/0/not_after=999999999 -> Critical certificates b
    certificates/0/not_after=999999999 certificates/0/is_spare=true -> Advice certificates b
    certificates/0/not_before=999999000 certificates/0/not_after=1000085400 uptime_seconds=9 -> Critical certificates b
    certificates/0/not_before=999999000 certificates/0/not_after=1000085400 -> Advice certificates b
    certificates/0/not_before=999999000 certificates/0/not_after=1000002600 uptime_seconds=9 -> Advice certificates b
    certificates/0/not_before=999996500 certificates/0/not_after=1000000100 -> Critical certificates b
    listeners/client_urls=["http://0.0.0.0:1"] listeners/verifies_clients=true -> Advice auth b; Advice tls b
    listeners/client_urls=["http://localhost:1","unix://a:1","https://a:1"] listeners/verifies_clients=true -> Advice auth b
    listeners/client_urls=["http://localhost:1","unix://a:1","https://127.0.0.2:1"] ->
    listeners/verifies_peers=false -> Advice auth b
    listeners/verifies_peers=null -> Unchecked auth b
    limits/the+memory+limit=500 -> Advice limits b
    limits/the+memory+limit=990 ->"#;

#[test]
fn a_fault_names_its_member_and_its_look_alike_passes() {
    assert_eq!(diagnose(&cluster("")).passed.len(), RULES.len() - OUTSIDE.len());
    for (changes, expected) in CASES.lines().filter_map(|line| line.split_once("->")) {
        assert_eq!(findings(&cluster(changes)).trim(), expected.trim(), "{changes}");
    }
}

#[test]
fn the_id_tells_the_findings_of_a_check_apart() {
    for (changes, id, peer) in [
        ("leader=0", "no-leader", ""),
        ("links/3=false", "peer-unreachable", "c"),
        (r#"handshake_errors={"3":"bad"}"#, "peer-handshake-fails", "c"),
        ("certificates/0/not_after=1000000001", "expiring", ""),
        ("certificates/0/not_after=999999999", "expired", ""),
        ("certificates/0/not_after=999999999 certificates/0/is_spare=true", "spare-ca", ""),
    ] {
        let report = crate::json(&diagnose(&cluster(changes)));
        assert_eq!(report["findings"][0]["id"], id, "{changes}");
        assert_eq!(report["findings"][0]["peer"], peer, "{changes}");
    }
}

#[test]
fn no_check_passes_for_a_member_without_facts() {
    let mut cluster = cluster("*round_trips={}");
    let member = &mut cluster.members[1];
    member.facts = MemberFacts::default();
    member.lag = None;
    member.version = None;
    member.differences = None;
    member.clock = None;
    assert_eq!(diagnose(&cluster).passed, ["quorum", "alarms", "voters"]);
    cluster.is_partial = true;
    assert!(diagnose(&cluster).passed.is_empty());
}

#[test]
fn what_a_member_does_not_report_is_unchecked() {
    let mut cluster = cluster("");
    let mut facts: Value = serde_json::from_str(include_str!("healthy.json")).unwrap();
    let added = [
        "disconnects",
        "handshake_errors",
        "reads",
        "results",
        "cpu",
        "watchers",
        "leases",
        "lacks_memory_limit",
    ];
    for name in added.into_iter().chain(["reload_errors", "rejections", "replication"]) {
        facts.as_object_mut().unwrap().remove(name).unwrap();
    }
    facts["history"].as_object_mut().unwrap().remove("may_be_automatic").unwrap();
    cluster.members[1].facts = MemberFacts::decode(facts.to_string().as_bytes()).unwrap();
    let expected = ["standby", "cpu", "reads", "errors", "watchers", "leases", "certificates"];
    assert_eq!(findings(&cluster), expected.map(|check| format!("Unchecked {check} b")).join("; "));
}

#[test]
fn rbac_ends_the_advice_on_clients() {
    for urls in
        [r#"["https://a:1"] listeners/verifies_clients=true"#, r#"["https://a:1"]"#, r#"["http://a:1"]"#]
    {
        let mut cluster = cluster(&format!("listeners/client_urls={urls}"));
        assert!(findings(&cluster).contains("Advice auth b"), "{urls}");
        cluster.has_auth = Some(true);
        assert!(!findings(&cluster).contains("auth"), "{urls}");
    }
}

/// Regression: the check advised `auth enable`, which locks out the API servers.
#[test]
fn client_certificates_suffice_for_kubernetes() {
    for (urls, expected) in [
        (r#"["https://a:1"] listeners/verifies_clients=true"#, ""),
        (r#"["https://a:1"] listeners/verifies_clients=null"#, "Unchecked auth b"),
        (r#"["https://a:1"]"#, "Advice auth b"),
        (r#"["https://a:1","http://a:2"] listeners/verifies_clients=true"#, "Advice auth b; Advice tls b"),
    ] {
        let cluster =
            ClusterFacts { has_kubernetes: true, ..cluster(&format!("listeners/client_urls={urls}")) };
        assert_eq!(findings(&cluster), expected, "{urls}");
    }
}

#[test]
fn the_member_that_differs_from_the_others_is_named() {
    let mut cluster = cluster("");
    for (member, others) in cluster.members.iter_mut().zip([&[2][..], &[1, 3], &[2]]) {
        member.differences = Some(others.iter().map(|id| (*id, String::new())).collect());
    }
    assert_eq!(findings(&cluster), "Critical agreement b");
}

#[test]
fn voters_that_fail_together_get_advice() {
    let mut cluster = cluster("");
    cluster.members[1].peer_url = Some("https://A:12380".to_owned());
    assert_eq!(findings(&cluster), "Advice voters ");
    cluster.members.truncate(1);
    assert_eq!(findings(&cluster), "Advice voters ");
}

#[test]
fn the_quorum_is_lost_only_if_reads_fail() {
    let mut cluster = cluster("");
    for member in &mut cluster.members[1..] {
        member.presence = Presence::Unreachable("does not respond".to_owned());
    }
    assert!(findings(&cluster).starts_with("Critical reachability bc"));
    cluster.read = Some(Err("timeout".to_owned()));
    assert!(findings(&cluster).starts_with("Critical quorum"));
}

#[test]
fn the_member_with_the_rarer_version_is_named() {
    let mut cluster = cluster("");
    cluster.members[2].version = Some("2".to_owned());
    assert_eq!(findings(&cluster), "Advice versions c");
}

#[test]
fn totals_since_the_start_are_not_taken_for_recent_values() {
    let page = |count, seconds| {
        let name = "etcd_disk_wal_fsync_duration_seconds";
        Scrape::parse(&format!(
            "{name}_bucket{{le=\"1.024\"}} {count}\n{name}_count {count}\n{name}_sum {seconds}\n\
             process_start_time_seconds 9e+08\netcd_server_leader_changes_seen_total 50\n"
        ))
    };
    for (before, after, is_slow) in
        [(page(9000, 9), page(9010, 13), true), (page(10, 9), page(1010, 10), false)]
    {
        let mut cluster = cluster("");
        after.describe(&before, 5.0, &mut cluster.members[1]);
        let found = findings(&cluster);
        assert_eq!(found.contains("Warning"), is_slow, "{found}");
        assert!(found.contains("Unchecked elections b"), "{found}");
    }
}
