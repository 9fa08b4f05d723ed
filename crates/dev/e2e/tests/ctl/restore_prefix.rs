//! `snapshot restore --prefix`, with snapshots of etcd-rs and of a real etcd.

use std::path::{Path, PathBuf};

use api::etcdserverpb as pb;
use e2e::{IntoOp as _, Member, Session, Shell, Target, Watcher, each_target, eventually, put};

use etcd_rs_e2e as e2e;

/// Two overlap, and one has a comma.
const PREFIXES: [&str; 3] = ["/a/", "/a/1", "/c,d/"];
const KEYS: [&str; 7] = ["/a", "/a/1", "/a/2", "/a0", "/b/1", "/c", "/c,d/1"];

fn save(member: &Member, flags: &[&str]) -> PathBuf {
    let file = member.scratch().join("saved.db");
    Shell::ours(member).with(flags).says(&["snapshot", "save", file.to_str().unwrap()]);
    file
}

async fn restore(target: Target, snapshot: &Path, flags: &[&str]) -> Member {
    let (mut member, output) = Member::restored(target, snapshot, flags);
    assert!(output.status.success(), "{output:?}");
    member.launch().await;
    member
}

fn is_kept(key: &[u8]) -> bool {
    PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// Each transaction changes kept and dropped keys. Returns the compacted revision.
async fn write(member: &Member) -> i64 {
    let mut compacted = 0;
    for step in 0..40 {
        let [first, second, third] = [step, step + 1, step + 3].map(|at| KEYS[at % KEYS.len()]);
        let ops = vec![put(first, &step.to_string()).op(), e2e::delete(second, "").op(), put(third, "").op()];
        member.txn(Vec::new(), ops, Vec::new()).await;
        if step == 15 {
            compacted = e2e::revision(member.put("/b/2", "").await.header.as_ref());
            member.compact(compacted).await;
        }
    }
    member.put("/b/last", "").await;
    compacted
}

each_target! {
    everywhere;

    /// Each revision reads and replays as at the source. The revision survives another snapshot, although no kept key has it.
    async fn the_keys_keep_their_history_and_the_store_its_revision(member) {
        let compacted = write(&member).await;
        let revision = member.revision().await;
        let flags = PREFIXES.map(|prefix| format!("--prefix={prefix}"));
        let part = restore(Target::Binary, &save(&member, &[]), &flags.each_ref().map(String::as_str)).await;
        let again = restore(Target::Binary, &save(&part, &[]), &[]).await;
        let all = |revision| pb::RangeRequest { revision, ..e2e::range("/", "0") };
        let watch = pb::WatchCreateRequest {
            key: "/".into(),
            range_end: "0".into(),
            start_revision: compacted + 1,
            prev_kv: true,
            ..Default::default()
        };
        let mut source = Watcher::open(&member, watch.clone()).await.0;
        let mut events = Vec::<api::mvccpb::Event>::new();
        while events.last().is_none_or(|last| last.kv.as_ref().unwrap().mod_revision < revision) {
            events.extend(source.next().await.events);
        }
        events.retain(|event| is_kept(&event.kv.as_ref().unwrap().key));
        for restored in [&part, &again] {
            assert_eq!(restored.revision().await, revision);
            for at in compacted..=revision {
                let mut expected = member.range(all(at)).await.kvs;
                expected.retain(|kv| is_kept(&kv.key));
                assert_eq!(restored.range(all(at)).await.kvs, expected, "at {at}");
            }
            restored.kv().range(all(compacted - 1)).await.unwrap_err();
            let mut watcher = Watcher::open(restored, watch.clone()).await.0;
            assert_eq!(watcher.events(events.len()).await, events);
            restored.put("/new", "").await;
            assert_eq!(watcher.events(1).await[0].kv.as_ref().unwrap().mod_revision, revision + 1);
            restored.compact(revision).await;
            assert_eq!(restored.range(all(0)).await.count, restored.range(all(revision)).await.count + 1);
        }
        if member.target() == Target::Real {
            let back = restore(Target::Binary, &save(&member, &[]), &["--prefix=/a/"]).await;
            assert_eq!(restore(Target::Real, &save(&back, &[]), &[]).await.revision().await, revision);
        }
    }

    /// Regression: a standby took the revisions without events for a broken history, and stopped.
    async fn a_standby_follows_the_restored_store(member) {
        write(&member).await;
        let snapshot = save(&member, &[]);
        // The last revision has an event in one, and none in the other.
        for prefix in ["/b/", "/a/"] {
            let part = restore(Target::Binary, &snapshot, &["--prefix", prefix]).await;
            let mut standby = Member::stopped(Target::Binary);
            standby.add_flags([format!("--standby-of={}", part.client_url())]);
            for value in ["first", "after a restart"] {
                standby.launch().await;
                part.put("/new", value).await;
                assert_eq!(standby.get("/new").await.unwrap().value, value);
                standby.stop("TERM").await;
            }
        }
    }

    /// A lease that both parts use is kept.
    async fn the_leases_of_the_keys_still_expire_and_the_users_stay(member) {
        for (lease, keys) in [(1, &["/a/own"][..]), (2, &["/a/shared", "/b/shared"]), (3, &["/b/other"]), (4, &[])] {
            member.grant(lease, if lease == 1 { 8 } else { 600 }).await;
            for key in keys {
                member.put_with(pb::PutRequest { lease, ..put(key, "") }).await;
            }
        }
        Session::anonymous(&member).enable("secret").await;
        let part = restore(Target::Binary, &save(&member, &["--user=root:secret"]), &["--prefix", "/a/"]).await;
        part.kv().range(e2e::get("/a/shared")).await.unwrap_err();
        let root = Session::login(&part, "root", "secret").await;
        eventually("the expiry", async || {
            let left = root.kv().range(e2e::range("/", "0")).await.unwrap().into_inner().kvs;
            (e2e::keys(&left) == ["/a/shared"]).then_some(())
        })
        .await;
        let leases = root.lease().lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
        assert_eq!(leases, [pb::LeaseStatus { id: 2 }]);
    }

    /// The other prefixes do not excuse it.
    async fn a_prefix_without_keys_is_an_error_and_leaves_no_directory(member) {
        member.put("/a/1", "").await;
        let file = save(&member, &[]);
        let top = member.scratch().join("new");
        let dir = format!("--data-dir={}/below", top.display());
        let said = Shell::ours(&member).run(&["snapshot", "restore", file.to_str().unwrap(), &dir, "--prefix=/a/", "--prefix=/typo"]);
        assert!(said.code == Some(1) && said.err.contains("no key with the prefix \"/typo\""), "{said:?}");
        assert!(!top.exists());
    }
}
