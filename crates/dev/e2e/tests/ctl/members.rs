//! Membership commands: compares the output of our command line with that of etcdctl.
//!
//! Both run against the same cluster, one after the other. IDs, and the order that depends on them, are
//! removed before the comparison.

use std::path::Path;

use api::etcdserverpb::MemberListRequest;
use e2e::{Cluster, Member, Shape, Target, run, run_alone};

use etcd_rs_e2e as e2e;

use crate::{Said, ask, ours, theirs};

/// The words of each line without IDs and other long numbers, sorted.
fn comparable(text: &str) -> Vec<Vec<String>> {
    let line = |line: &str| {
        let mut parts: Vec<String> =
            line.split([',', '[', ']', '{', '}', '"']).map(|part| without_ids(part.trim())).collect();
        parts.retain(|part| !part.is_empty());
        parts.sort();
        parts
    };
    let mut lines: Vec<_> = text.lines().map(line).collect();
    lines.sort();
    lines
}

fn without_ids(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let number = word.trim_start_matches(':');
        let long = number.len() > 9 && number.chars().all(|digit| digit.is_ascii_hexdigit());
        if long { word.replace(number, "ID") } else { word.to_owned() }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// The ID of the member with this peer URL, in hexadecimal.
async fn id(member: &Member, peer_url: &str) -> String {
    let members =
        member.cluster().member_list(MemberListRequest::default()).await.unwrap().into_inner().members;
    let found = members.iter().find(|member| member.peer_ur_ls.iter().any(|url| url == peer_url));
    format!("{:x}", found.unwrap_or_else(|| panic!("no member at {peer_url} in {members:?}")).id)
}

/// Adds, updates and removes a learner with one program, and returns all outputs. Each run uses a different
/// host, because etcd derives the ID of a member from its URLs and the time in seconds, and remembers removed
/// IDs.
async fn changes(program: &Path, member: &Member, format: &str, host: &str) -> Vec<(String, Said)> {
    let mut said = Vec::new();
    let mut ask = |name: &str, line: &str| {
        let line = line.replace("HOST", host);
        let answer = ask(program, member.client_url(), &format!("-w {format} {line}"), "");
        said.push((name.to_owned(), Said { output: answer.output.replace(host, "HOST"), ..answer }));
    };
    ask("add", "member add new --learner --peer-urls=http://HOST:11,http://HOST:12");
    ask("add again", "member add other --peer-urls=http://HOST:12");
    let new = id(member, &format!("http://{host}:11")).await;
    ask("update", &format!("member update {new} --peer-urls=http://HOST:13"));
    ask("list", "member list");
    ask("promote", &format!("member promote {new}"));
    ask("remove", &format!("member remove {new}"));
    ask("remove again", &format!("member remove {new}"));
    ask("update the removed", &format!("member update {new} --peer-urls=http://HOST:13"));
    said
}

async fn compare(member: &Member, format: &str, [one, other]: [&str; 2]) {
    let theirs = changes(&theirs(), member, format, one).await;
    let ours = changes(&ours(), member, format, other).await;
    for ((name, theirs), (_, ours)) in theirs.into_iter().zip(ours) {
        let what = format!("{name} in {format}");
        // Newer versions, like ours, mention that the member is a learner.
        let added = if etcd_rs_e2e::real_is_before("3.6") { "added to" } else { "added as learner to" };
        let output = ours.output.replace("added as learner to", added);
        assert_eq!(comparable(&output), comparable(&theirs.output), "{what}");
        assert_eq!((ours.code, ours.error), (theirs.code, theirs.error), "{what}");
    }
}

async fn compare_all(member: Member) {
    compare(&member, "simple", ["127.0.1.1", "127.0.1.2"]).await;
    compare(&member, "json", ["127.0.1.3", "127.0.1.4"]).await;
}

#[test]
fn membership_changes_are_printed_like_etcdctl_with_a_real_member() {
    run(Target::Real, compare_all);
}

#[test]
fn membership_changes_are_printed_like_etcdctl_with_our_member() {
    run(Target::Binary, compare_all);
}

#[test]
fn member_add_prints_the_environment_of_the_new_member() {
    run(Target::Real, async |member: Member| {
        let line = "member add new --learner --peer-urls=http://127.0.0.1:11";
        let said = ask(&ours(), member.client_url(), line, "");
        let lines: Vec<&str> = said.output.lines().collect();
        assert_eq!(lines[1..3], ["", "ETCD_NAME=\"new\""]);
        let cluster = lines[3].strip_prefix("ETCD_INITIAL_CLUSTER=\"").unwrap().trim_end_matches('"');
        let mut members: Vec<&str> = cluster.split(',').collect();
        members.sort_unstable();
        let old = format!("default={}", member.peer_url());
        assert_eq!(members, [old.as_str(), "new=http://127.0.0.1:11"]);
        let rest = [
            "ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://127.0.0.1:11\"",
            "ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        ];
        assert_eq!(lines[4..], rest);
    });
}

#[test]
fn unsupported_formats_are_rejected_after_the_change() {
    run(Target::Real, async |member: Member| {
        let line = "member add new --learner --peer-urls=http://127.0.0.1:11 -w table";
        let said = ask(&ours(), member.client_url(), line, "");
        assert_eq!(said.error, "Error: table not supported as output format");
        assert_eq!((said.code, said.output.as_str()), (Some(4), ""));
        id(&member, "http://127.0.0.1:11").await;
    });
}

async fn move_leadership(target: Target) {
    let cluster = Cluster::start_with(target, Shape::calm()).await;
    // etcdctl before 3.5 sends a URL as the `:authority` of its status requests, which our server rejects. So
    // the scheme is omitted.
    let urls: Vec<String> =
        cluster.client_urls().iter().map(|url| url.trim_start_matches("http://").to_owned()).collect();
    let everybody = urls.join(",");
    for program in [theirs(), ours()] {
        let from = cluster.leader().await;
        let to = cluster.follower().await;
        let from_id = cluster.id(from).await;
        let to_id = cluster.id(to).await;
        let said = ask(&program, &everybody, &format!("move-leader {to_id:x}"), "");
        assert_eq!(
            said.output,
            format!("Leadership transferred from {from_id:x} to {to_id:x}\n"),
            "{said:?}"
        );
        assert_eq!(cluster.leader_other_than(from).await, to);
    }
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let target = cluster.id(follower).await;
    for (endpoint, target) in [(follower, target), (leader, 1)] {
        let line = format!("move-leader {target:x}");
        let [ours, theirs] = [ours(), theirs()].map(|program| ask(&program, &urls[endpoint], &line, ""));
        assert_eq!(ours, theirs);
    }
}

#[test]
fn move_leader_works_like_etcdctl_with_a_real_cluster() {
    run_alone(move_leadership(Target::Real));
}

#[test]
fn move_leader_works_like_etcdctl_with_our_cluster() {
    run_alone(move_leadership(Target::Binary));
}
