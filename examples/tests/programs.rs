//! Runs the examples, and checks what they print.

use std::env;
use std::process::Command;

use server::Server;

/// The output of an example. `cargo test` builds all examples, unless it is limited to single test files.
fn printed(example: &str, arguments: &[&str], endpoint: &str) -> String {
    // Examples are in PROFILE/examples. Tests are below PROFILE/deps, or in Cargo's newer layout below PROFILE/build.
    let test = env::current_exe().expect("the test has a path");
    let mut places = test.ancestors().map(|dir| dir.join("examples").join(example));
    let program =
        places.find(|program| program.is_file()).unwrap_or_else(|| panic!("{example} is not built"));
    let output = Command::new(&program).args(arguments).env("ETCD_ENDPOINT", endpoint).output();
    let output = output.unwrap_or_else(|error| panic!("running {}: {error}", program.display()));
    assert!(output.status.success(), "{example}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("the output is UTF-8")
}

#[test]
fn mvcc_alone_prints_the_history_of_a_key() {
    let history = "\
revision 2: colour = red
revision 3: colour = green
revision 4: colour = blue
at revision 3 it was green
after compacting at 4: the required revision has been compacted
";
    let reopened = "reopened at revision 4 with 1 key\n";
    let expected = format!("in memory:\n{history}on a disk:\n{history}{reopened}");
    assert_eq!(printed("mvcc_alone", &[], ""), expected);
}

#[test]
fn raft_alone_restores_its_list_from_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let dir = dir.path().to_str().expect("the path is UTF-8");
    for (what, item, list) in
        [("add", "milk", "milk\n"), ("add", "bread", "bread\nmilk\n"), ("drop", "milk", "bread\n")]
    {
        assert_eq!(printed("raft_alone", &[dir, what, item], ""), list, "after {what} {item}");
    }
}

#[test]
fn durable_store_gives_the_job_to_one_worker_until_its_lease_ends() {
    let expected = r#"ada: Ok(())
ben: Err("the job is taken")
at first: b"waiting"
3: Put b"job/1/owner" b"ada"
3: Put b"job/1" b"running"
4: Delete b"job/1/owner" b""
keys: 1
"#;
    assert_eq!(printed("durable_store", &[], ""), expected);
}

#[test]
fn replicated_counter_continues_without_its_founder() {
    assert!(printed("replicated_counter", &[], "").ends_with("draws ticket 3\nwithout the founder: 3\n"));
}

#[test]
fn raft_cluster_continues_without_its_leader() {
    let expected = "three members have [6, 6, 6]\nwithout the leader, two members have [16, 16]\n";
    assert_eq!(printed("raft_cluster", &[], ""), expected);
}

#[test]
fn every_example_that_needs_a_member_does_what_it_says() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be built");
    let member = runtime.block_on(Server::temporary()).expect("the member starts");
    let endpoint = member.client_addresses()[0].to_string();
    for (example, line) in [
        ("put_get", "deleted 2 keys"),
        ("txn_compare", "counted to 30"),
        ("watch_prefix", "Delete b\"job/1\""),
        ("lease_keep_alive", "service/a is gone"),
        ("service_discovery", "10.0.0.1:50051 is in \"zone a\""),
        ("load_balancing", "answers from {b\"one\", b\"the other\"}"),
        ("publish_subscribe", "sport: b\"news/sport\": b\"2:2\""),
        ("lock", "the other has written: true"),
        ("election", "says b\"still I\""),
        ("queue", "6 jobs are done"),
        ("follow_config", "log level: Some(b\"debug\")"),
        ("transfer", "b\"accounts/ben\" has b\"15\""),
    ] {
        let output = printed(example, &[], &endpoint);
        assert!(output.contains(line), "{example} prints\n{output}");
    }
    assert_eq!(printed("embed_server", &[], ""), "hello\n");
    runtime.block_on(member.shutdown()).expect("the member stops");
}
