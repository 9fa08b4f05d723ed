//! What the console tells an operator: failed members, history, busy clients and objects of Kubernetes.

use std::process::Command;

use api::etcdserverpb::PutRequest;
use e2e::{IntoOp as _, Running, Shell, eventually, free_port, programs, run_alone};
use serde_json::json;
use tempfile::TempDir;

use super::browser::Browser;
use super::start;
use etcd_rs_e2e as e2e;

/// Regression: the console showed "healthy" with a dead member, and only a timeout without a quorum.
#[test]
fn failed_members_and_a_lost_quorum_are_explained() {
    run_alone(async {
        // The members are connected directly. Beside a browser on a busy machine, the simulated network of a
        // `Cluster` can be too slow for any election.
        let place = TempDir::with_prefix("etcd-e2e-").unwrap();
        let [clients, peers] =
            [(); 2].map(|()| [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port())));
        let launch = |number: usize| {
            let client = &clients[number];
            let peer = &peers[number];
            Running::new(Command::new(&programs().server).current_dir(place.path()).args([
                "--console".to_owned(),
                format!("--name=m{number}"),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster=m0={},m1={},m2={}", peers[0], peers[1], peers[2]),
            ]))
        };
        let members = [0, 1, 2].map(launch);
        for member in &members {
            while !member.complaint().contains("serving client traffic") {}
        }
        let [_first, second, third] = members;
        let page = Browser::open_at(&clients[0], "").await;
        page.sees("Health\nhealthy\nSurvives\n1 failure").await;
        page.sees(concat!(env!("CARGO_PKG_VERSION"), " (")).await;

        drop(third);
        page.sees("Health\ndegraded\nSurvives\nno failure").await;
        page.sees("m2: unreachable from m0").await;
        page.sees("Not included: m2.").await;
        page.sees("If one more voting member fails, the cluster stops.").await;

        drop(second);
        page.sees("Health\nno quorum").await;
        page.sees("This member reaches 1 of 3 voting members; a quorum needs 2.").await;
        // The view reads once, and the member may notice only later that it has no leader.
        eventually("a timeout with its cause", async || {
            page.visit("#keys").await;
            page.becomes("an error", "return document.querySelector('.problem') !== null", "").await;
            let error =
                page.run("return document.querySelector('.problem').innerText", json!([])).await.ok()?;
            error.as_str()?.starts_with("This member has no leader: the cluster has no quorum").then_some(())
        })
        .await;

        page.click("Overview").await;
        let _second = launch(1);
        page.sees("Health\ndegraded").await;
        page.has_no_errors().await;
    });
}

#[test]
fn a_full_disk_is_named_beside_its_alarm() {
    run_alone(async {
        let member = start(&["--console", "--disk-reserve-bytes=1000000000000000000"]).await;
        let page = Browser::open_at(member.client_url(), "").await;
        page.sees("NOSPACE").await;
        page.sees("default: the disk is too full for puts").await;
        page.has_no_errors().await;
    });
}

/// The operator sees which prefix has the history and which client writes it, limits it, and compacts.
#[test]
fn history_is_found_limited_and_compacted() {
    run_alone(async {
        let member = start(&["--console-write"]).await;
        let value = "x".repeat(1 << 15);
        for _ in 0..11 {
            member.put("maps/busy", &value).await;
        }
        let page = Browser::open(&member, "").await;
        page.sees("A compaction frees 32").await;
        page.click("Space").await;
        page.sees("maps/\t1\t32 KiB\t32").await;
        page.click("maps/").await;
        page.click("Limit").await;
        page.fill("Size of the history", "100 KiB").await;
        page.click("Set").await;
        page.sees(" KiB of 100 KiB").await;

        page.click("Overview").await;
        // The rates cover only ten seconds, so the client keeps trying.
        let refused =
            "return document.querySelector('[aria-label=\"Busiest clients\"] .bad')?.parentNode.innerText";
        let row = eventually("a client with refused writes", async || {
            member.kv().put(e2e::put("maps/busy", "")).await.unwrap_err();
            page.run(refused, json!([])).await.ok()?.as_str().map(str::to_owned)
        })
        .await;
        assert!(row.starts_with("127.0.0.1\t"), "{row}");

        page.click("Compact the history").await;
        page.click("Compact").await;
        page.sees("Old values and deleted keys take 0 B.").await;
        let advises = "return document.body.innerText.includes('A compaction frees')";
        assert_eq!(page.run(advises, json!([])).await, Ok(json!(false)));
        page.has_no_errors().await;
    });
}

/// Regression: the console advised auto-compaction for a store that kube-apiserver compacts.
#[test]
fn no_compaction_is_advised_where_kubernetes_compacts() {
    run_alone(async {
        let member = start(&["--console"]).await;
        for _ in 0..3 {
            member.put("/tenant/pods/default/busy", &"x".repeat(1 << 16)).await;
        }
        // A hosted control plane leaves the compaction to the members.
        let page = Browser::open(&member, "#space").await;
        for key in ["compact_rev_key", "/registry/pods/default/idle"] {
            page.sees("--auto-compaction-retention").await;
            member.put(key, "").await;
            page.click("Measure again").await;
            page.sees("Kubernetes compacts this store itself").await;
            page.lacks("A compaction frees").await;
            member.delete(key).await;
            page.click("Measure again").await;
        }
        page.has_no_errors().await;
    });
}

/// Regression: the overview never refreshed its prefixes, and had no row for one whose keys are directly below it.
/// Space left out entries without saying so.
#[test]
fn the_largest_prefixes_are_ranked_as_by_du() {
    const NAMES: &str = r#"
        const links = document.querySelectorAll('[aria-label="Largest prefixes"] tbody a');
        return Array.from(links, (link) => link.innerText).join(' ') === arguments[0];"#;
    run_alone(async {
        let member = start(&["--console"]).await;
        member.put("/app/users/ann", &"x".repeat(1000)).await;
        let page = Browser::open(&member, "").await;
        page.becomes("both levels", NAMES, "/app/ /app/users/").await;
        for ten in 0..12 {
            let puts = (0..10).map(|one| e2e::put(&format!("/big/{ten:02}{one}"), &"x".repeat(42)).op());
            member.txn(vec![], puts.collect(), vec![]).await;
        }
        page.becomes("the new prefix first", NAMES, "/big/ /app/ /app/users/").await;
        page.lacks("largest are shown").await;

        page.navigate("#space?in=/big/").await;
        page.sees("The 100 largest are shown. The others have 20 keys and take 1,000 B.").await;
        page.click("Load more").await;
        page.sees("/big/119").await;
        page.lacks("largest are shown").await;
        page.has_no_errors().await;
    });
}

/// The console and `history` have their own decoders, which must write the same tree. kube-apiserver 1.34 has
/// stored the objects whose names begin with `apiserver`.
#[test]
fn kubernetes_objects_are_shown_as_by_the_command_line() {
    run_alone(async {
        let member = start(&["--console"]).await;
        let put = async |key: &str, value: Vec<u8>| {
            let key = key.to_owned().into();
            member.put_with(PutRequest { key, value: value.into(), ..Default::default() }).await;
        };
        let seed = |name: &str| {
            let seeds = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../fuzz/corpus/ctl_kubernetes");
            std::fs::read(format!("{seeds}/{name}")).unwrap()
        };
        let page = Browser::open(&member, "#keys").await;
        for (name, text) in [
            ("deep", "apiVersion: "),
            ("deployment", "apiVersion: "),
            ("config_map", "apiVersion: "),
            ("apiserver_pod", "note: \"<b>größer</b>\""),
            ("apiserver_secret", "greeting: \"hello\""),
            ("apiserver_lease", "Lease coordination.k8s.io/v1 default/leader"),
            ("apiserver_deployment", "Deployment apps/v1 default/web"),
        ] {
            put(name, seed(name)).await;
            let history = Shell::ours(&member).says(&["history", name]);
            let (_, tree) = history.trim_end().split_once('\n').unwrap();
            page.navigate(&format!("#keys?key={name}")).await;
            page.sees(text).await;
            let shown = page.run("return document.querySelector('pre').textContent", json!([])).await;
            assert_eq!(shown, Ok(json!(tree)));
        }
        put("apiserver_deployment", seed("apiserver_deployment_updated")).await;
        page.click("9\nchanged\n988 B").await;
        page.sees("image: \"nginx:1.27\"\n+\n        image: \"nginx:1.28\"").await;
        put("encrypted", b"k8s:enc:aescbc:v1:key1:\xff".to_vec()).await;
        page.navigate("#keys?key=encrypted").await;
        page.sees("Kubernetes has encrypted this value with aescbc:v1:key1.").await;

        page.navigate("#keys?key=config_map").await;
        let mut changed = seed("config_map");
        let at = changed.windows(4).position(|part| part == b"info").unwrap();
        changed[at..at + 4].copy_from_slice(b"warn");
        let length = changed.len();
        put("config_map", changed).await;
        page.click(&format!("11\nchanged\n{length} B")).await;
        page.sees("-\n    level = info\n+\n    level = warn").await;
        page.has_no_errors().await;
    });
}
