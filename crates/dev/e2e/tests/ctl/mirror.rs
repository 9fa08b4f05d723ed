//! `make-mirror` between etcd-rs and a real etcd, in both directions.

use api::etcdserverpb as pb;
use e2e::{
    IntoOp, Member, Running, Session, Shell, Target, delete, eventually, get, pairs, prefix_end, put, range,
    run_alone,
};

use etcd_rs_e2e as e2e;

/// More keys than a page of the copy.
const KEYS: usize = 2300;

fn address(member: &Member) -> &str {
    member.client_url().trim_start_matches("http://")
}

/// Starts a mirror from one member to another.
fn mirror(source: &Member, destination: &Member, words: &[&str]) -> Running {
    mirror_by(&Shell::ours(source), destination, words)
}

/// Starts a mirror from the member of this client.
fn mirror_by(client: &Shell, destination: &Member, words: &[&str]) -> Running {
    client.start(&[&["make-mirror", address(destination)], words].concat())
}

async fn all(member: &Member, prefix: &str) -> Vec<String> {
    let all = if prefix.is_empty() { range("\0", "\0") } else { get_prefix(prefix) };
    pairs(&member.range(all).await.kvs)
}

fn get_prefix(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest { range_end: prefix_end(prefix), ..get(prefix) }
}

/// Waits until both members have the same keys below their prefixes.
async fn same(source: (&Member, &str), destination: (&Member, &str)) {
    let wanted: Vec<String> =
        all(source.0, source.1).await.iter().map(|pair| pair.replacen(source.1, destination.1, 1)).collect();
    eventually("a mirror that shows what there is", async || {
        (all(destination.0, destination.1).await == wanted).then_some(())
    })
    .await;
}

/// Writes many keys with some concurrency.
async fn fill(member: &Member, prefix: &str, count: usize) {
    let names: Vec<String> = (0..count).map(|number| format!("{prefix}{number:05}")).collect();
    for names in names.chunks(100) {
        let ops = names.iter().map(|name| put(name, "first").op()).collect();
        member.txn(Vec::new(), ops, Vec::new()).await;
    }
}

/// Puts, single and range deletes, and a transaction with more operations than the mirror writes at once.
async fn change(member: &Member) {
    member.put("a/00007", "second").await;
    member.delete("a/00008").await;
    member.delete_with(delete("a/00100", "a/00350")).await;
    let ops = (0..120).map(|number| put(&format!("a/txn{number}"), "at once").op()).collect();
    member.txn(Vec::new(), ops, Vec::new()).await;
    // Regression: the destination rejected a revision that changes a key twice, in either order.
    let rewrite = [put("a/~1", "1").op(), delete("a/~", "\0").op(), put("a/~1", "2").op()];
    member.txn(Vec::new(), rewrite[..2].to_vec(), Vec::new()).await;
    member.put("a/~1", "1").await;
    member.txn(Vec::new(), rewrite[1..].to_vec(), Vec::new()).await;
    member.put("elsewhere", "not to be seen").await;
    member.put("a/last", "yes").await;
}

async fn mirrors(source: Target, destination: Target) {
    let mut source = Member::start(source).await;
    let mut destination = Member::start(destination).await;
    fill(&source, "a/", KEYS).await;
    let running =
        mirror(&source, &destination, &["--prefix", "a/", "--dest-prefix", "m/", "--max-txn-ops", "50"]);
    same((&source, "a/"), (&destination, "m/")).await;
    change(&source).await;
    same((&source, "a/"), (&destination, "m/")).await;
    assert_eq!(destination.get("elsewhere").await, None);

    // Each member is restarted. Changes made meanwhile must be mirrored afterwards.
    source.kill();
    source.launch().await;
    source.delete("a/00009").await;
    source.put("a/after the source", "1").await;
    same((&source, "a/"), (&destination, "m/")).await;
    destination.kill();
    source.delete("a/last").await;
    source.put("a/after the destination", "2").await;
    destination.launch().await;
    same((&source, "a/"), (&destination, "m/")).await;
    // The command prints the number of written keys every 30 seconds, and nothing else while it works.
    let said = running.waiting();
    assert!(said.iter().all(|line| line.parse::<u64>().is_ok()), "{said:?}");
}

#[test]
fn etcd_rs_is_mirrored_to_a_real_etcd() {
    // Build the programs before the timeout of the test starts.
    e2e::programs();
    run_alone(mirrors(Target::Binary, Target::Real));
}

#[test]
fn a_real_etcd_is_mirrored_to_etcd_rs() {
    e2e::programs();
    run_alone(mirrors(Target::Real, Target::Binary));
}

/// All keys with their values, and the number of writes of each.
async fn written(member: &Member) -> Vec<(String, i64)> {
    let kvs = member.range(range("\0", "\0")).await.kvs;
    pairs(&kvs).into_iter().zip(kvs.iter().map(|kv| kv.version)).collect()
}

/// Mirrors one source with both clients, each to its own destination, with every combination of prefixes.
async fn both_clients_mirror_the_same(target: Target) {
    const PLANS: [&[&str]; 4] = [
        &["--prefix", "a/"],
        &["--prefix", "a/", "--dest-prefix", "m/"],
        &["--prefix", "a/", "--no-dest-prefix"],
        &["--dest-prefix", "all/"],
    ];
    const COPIED: usize = 20;
    let source = Member::start(target).await;
    let destinations = [Member::start(target).await, Member::start(target).await];
    fill(&source, "a/", COPIED).await;
    let mut running = Vec::new();
    for (client, destination) in [Shell::theirs(&source), Shell::ours(&source)].iter().zip(&destinations) {
        running.extend(PLANS.iter().map(|plan| mirror_by(client, destination, plan)));
    }
    for destination in &destinations {
        let copied = async || (written(destination).await.len() == PLANS.len() * COPIED).then_some(());
        eventually("copies under each prefix", copied).await;
    }

    source.put("a/00001", "second").await;
    source.delete("a/00002").await;
    source.put("a/00002", "again").await;
    source.delete_with(delete("a/00003", "a/00006")).await;
    let ops = vec![put("a/00007", "at once").op(), delete("a/00008", "").op(), put("a/new", "at once").op()];
    source.txn(Vec::new(), ops, Vec::new()).await;
    source.put("a/last", "yes").await;
    for destination in &destinations {
        for last in ["a/last", "m/last", "last", "all/a/last"] {
            eventually("the last change", async || destination.get(last).await).await;
        }
    }
    let [theirs, ours] = &destinations;
    assert_eq!(written(ours).await, written(theirs).await);
}

#[test]
fn both_clients_create_the_same_mirror_of_a_real_etcd() {
    e2e::programs();
    run_alone(both_clients_mirror_the_same(Target::Real));
}

#[test]
fn both_clients_create_the_same_mirror_of_etcd_rs() {
    e2e::programs();
    run_alone(both_clients_mirror_the_same(Target::Binary));
}

/// Each revision of the source must become one transaction, within the limit. Counting revisions shows that
/// none is lost or repeated.
#[test]
fn changes_of_one_revision_stay_together_within_the_limit() {
    e2e::programs();
    run_alone(async {
        let source = Member::start(Target::Real).await;
        let destination = Member::start(Target::Binary).await;
        source.put("k", "1").await;
        let _running = mirror(&source, &destination, &["--max-txn-ops", "4"]);
        same((&source, ""), (&destination, "")).await;
        let before = destination.revision().await;
        let ops = (0..10).map(|number| put(&format!("t{number}"), "v").op()).collect();
        source.txn(Vec::new(), ops, Vec::new()).await;
        source.delete("k").await;
        source.put("end", "1").await;
        same((&source, ""), (&destination, "")).await;
        // Ten puts become three transactions, the other two changes one each.
        assert_eq!(destination.revision().await, before + 5);
    });
}

/// Regression: the keys lost their prefix, and overwrote other keys.
#[test]
fn with_rev_only_changes_are_mirrored() {
    e2e::programs();
    run_alone(async {
        let source = Member::start(Target::Real).await;
        let destination = Member::start(Target::Binary).await;
        source.put("a/old", "1").await;
        let from = source.put("a/new", "1").await.header.unwrap().revision.to_string();
        let running = mirror(&source, &destination, &["--prefix", "a/", "--rev", &from]);
        let arrived = async || destination.get("a/new").await.map(|kv| kv.value);
        assert_eq!(eventually("the mirrored key", arrived).await, "1");
        assert_eq!(destination.range(range("\0", "\0")).await.count, 1);
        drop(running);

        let _running = mirror(&source, &destination, &["--prefix", "a/", "--no-dest-prefix"]);
        let arrived = async || destination.get("old").await.map(|kv| kv.value);
        assert_eq!(eventually("the copied key", arrived).await, "1");
    });
}

#[test]
fn a_compacted_history_ends_the_mirror_with_etcds_error() {
    e2e::programs();
    run_alone(async {
        let source = Member::start(Target::Real).await;
        let destination = Member::start(Target::Binary).await;
        let compacted = {
            source.put("k", "1").await;
            source.put("k", "2").await.header.unwrap().revision
        };
        source.compact(compacted).await;
        let (status, out, err) = mirror(&source, &destination, &["--rev", "2"]).ended().await;
        assert_eq!((status.code(), out.len()), (Some(1), 0));
        let error = err.last().map(String::as_str);
        assert_eq!(error, Some("Error: etcdserver: mvcc: required revision has been compacted"), "{err:?}");
    });
}

#[test]
fn the_destination_can_require_authentication() {
    e2e::programs();
    run_alone(async {
        let source = Member::start(Target::Binary).await;
        let destination = Member::start(Target::Real).await;
        Session::anonymous(&destination).enable("pw").await;
        source.put("k", "1").await;
        let arrives = async |words: &[&str], value: &str| {
            source.put("k", value).await;
            let _running = mirror(&source, &destination, words);
            let root = Session::login(&destination, "root", "pw").await;
            eventually("the mirrored key", async || {
                let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
                let found = root.kv().range(request).await.unwrap().into_inner().kvs;
                found.first().is_some_and(|kv| kv.value == value).then_some(())
            })
            .await;
        };
        arrives(&["--dest-user", "root:pw"], "2").await;
        arrives(&["--dest-user", "root", "--dest-password", "pw"], "3").await;
        let (status, _, err) = mirror(&source, &destination, &["--dest-user", "root:no"]).ended().await;
        let wrong = "Error: etcdserver: authentication failed, invalid user ID or password";
        assert_eq!((status.code(), err.last().map(String::as_str)), (Some(2), Some(wrong)));
        let (status, _, err) = mirror(&source, &destination, &[]).ended().await;
        let anonymous = "Error: etcdserver: user name is empty";
        assert_eq!((status.code(), err.last().map(String::as_str)), (Some(1), Some(anonymous)));
    });
}
