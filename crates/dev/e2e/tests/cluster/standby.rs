//! Standbys of a real etcd and of etcd-rs: what their clients see, and how they take over and hand back.

mod calls;
mod fences;
mod following;
mod leases;
mod promotion;
mod restores;
mod room;
mod round_trip;
mod secrets;

use api::etcdserverpb as pb;
use e2e::{Http, Member, Said, Shell, Target, eventually};
use etcd_rs_e2e as e2e;

/// Creates a test for each kind of source from functions that take a [`Target`].
macro_rules! each_source {
    ($($name:ident),+) => {$(
        mod $name {
            #[test]
            fn binary() {
                $crate::e2e::run_alone(Box::pin(super::$name($crate::e2e::Target::Binary)));
            }

            #[test]
            fn real_etcd() {
                $crate::e2e::run_alone(Box::pin(super::$name($crate::e2e::Target::Real)));
            }
        }
    )+};
}
use each_source;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A stopped member that founds a standby.
fn stopped_standby(source: &Member, flags: &[&str]) -> Member {
    let mut standby = Member::stopped(Target::Binary);
    standby.add_flags([format!("--standby-of={}", source.client_url())]);
    standby.add_flags(flags.iter().map(|&flag| flag.to_owned()));
    standby
}

async fn standby_of(source: &Member, flags: &[&str]) -> Member {
    let mut standby = stopped_standby(source, flags);
    standby.launch().await;
    standby
}

/// Makes the first member a cluster of its own.
async fn force(cluster: &mut e2e::Cluster) {
    for number in cluster.numbers() {
        cluster[number].kill();
    }
    cluster[0].set_flags(&["--force-new-cluster"]);
    cluster.launch(0).await;
}

/// Repeats a command while its output has a problem that a busy machine causes.
async fn patiently(ctl: &Shell, line: &str) -> Said {
    let slow = ["behind the source", "does not respond", "request timed out"];
    let mut seen = Vec::new();
    eventually(line, async || {
        let said = ctl.run(&words(line));
        let text = format!("{}{}", said.out, said.err);
        // A forced promotion quotes the problems that it has overridden.
        let is_done = said.code == Some(0) && line.contains("--force");
        if is_done || !slow.iter().any(|problem| text.contains(problem)) {
            return Some(said);
        }
        if !seen.contains(&said.err) {
            #[expect(clippy::print_stderr, reason = "shown only with a failed test")]
            {
                eprintln!("repeating `{line}`: {text}");
            }
            seen.push(said.err);
        }
        None
    })
    .await
}

/// Runs a command that must succeed, and returns its output.
async fn succeeds(ctl: &Shell, line: &str) -> String {
    let said = patiently(ctl, line).await;
    assert_eq!(said.code, Some(0), "{line}: {said:?}");
    said.out
}

/// Runs a command that must fail for this reason.
async fn fails(ctl: &Shell, line: &str, reason: &str) {
    let said = patiently(ctl, line).await;
    assert!(said.code != Some(0) && said.err.contains(reason), "{line}: {said:?}");
}

/// The value of a metric, whose name includes its labels.
async fn metric(member: &Member, name: &str) -> Option<String> {
    let page = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
    page.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(' ')?.to_owned()))
}

async fn reaches(member: &Member, name: &str, value: &str) {
    eventually(name, async || (metric(member, name).await? == value).then_some(())).await;
}

const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

async fn raise_no_space(member: &Member) {
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let alarm = pb::AlarmType::Nospace.into();
    member.maintenance().alarm(pb::AlarmRequest { action, member_id: 1, alarm }).await.unwrap();
}

/// Waits until `/health` contains a text.
async fn health_says(member: &Member, text: &str) {
    let says = async || {
        Http::send(member, "GET", "/health", &[], "").await.body().await.contains(text).then_some(())
    };
    eventually(text, says).await;
}

/// Waits until `standby status` contains a text, and returns the status.
async fn status_says(ctl: &Shell, text: &str) -> String {
    eventually(text, async || Some(ctl.run(&["standby", "status"]).out).filter(|out| out.contains(text)))
        .await
}

async fn logs(member: &Member, text: &str) {
    eventually(text, async || std::fs::read_to_string(member.log()).ok()?.contains(text).then_some(())).await;
}
