//! `check`, with its load tests `perf` and `datascale`.

mod agreement;
mod cluster;
mod continuous_backup;
mod load;
mod memory;
mod metrics_page;
mod probe;
mod visits;

use std::time::Duration;

use client::Client;

use super::{Action, Command, Invocation, Session, endpoint, say};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::go::quote;
use crate::output::out;
use crate::signals::Signals;

pub(super) use cluster::no_finding;
use load::{Load, Report};

pub(super) static COMMAND: Command = Command::new(
    "check",
    "<subcommand>",
    "Checks the health, performance and memory use of the cluster",
    Action::Parent(&[&cluster::COMMAND, &DATASCALE, &PERF]),
);

const LOAD: Flag = Flag::string("load", "s", "size of the workload: s, m, l or xl");
const AUTO_COMPACT: Flag = Flag::bool("auto-compact", "compact the history after the check");
const AUTO_DEFRAG: Flag = Flag::bool("auto-defrag", "defragment all members after the check");

static PERF: Command =
    Command::new("perf", "[options]", "Measures the performance of the cluster", run!(perf))
        .long("Writes keys for 60 seconds at the rate of the workload, and deletes them.")
        .flags(&[
            LOAD,
            Flag::string(
                "prefix",
                "/etcdctl-check-perf/",
                "prefix of the keys to write; there must be no keys with it",
            ),
            AUTO_COMPACT,
            AUTO_DEFRAG,
        ]);

static DATASCALE: Command = Command::new(
    "datascale",
    "[options]",
    "Measures the memory that a workload takes at the first endpoint",
    run!(datascale),
)
.long("Writes the keys of the workload, prints the memory they took, and deletes them.")
.flags(&[
    LOAD,
    Flag::string(
        "prefix",
        "/etcdctl-check-datascale/",
        "prefix of the keys to write; there must be no keys with it",
    ),
    AUTO_COMPACT,
    AUTO_DEFRAG,
]);

/// The check fails if the throughput is below this share of the requested rate.
const THROUGHPUT_SHARE: f64 = 0.9;
/// The check fails if a request takes longer than this.
const SLOWEST_MAX: Duration = Duration::from_millis(500);
/// The check fails if the standard deviation of the latency, in seconds, is above this.
const DEVIATION_MAX: f64 = 0.1;

/// The parameters of a workload: puts per second for `perf`, number of keys for `datascale`, number of
/// clients.
fn workload(name: &str) -> Result<(u32, u64, usize)> {
    match name {
        "s" | "small" => Ok((150, 10_000, 50)),
        "m" | "medium" => Ok((1000, 100_000, 200)),
        "l" | "large" => Ok((8000, 1_000_000, 500)),
        "xl" | "xLarge" => Ok((15_000, 3_000_000, 1000)),
        _ => Err(Failure::bad_feature(format!("unknown load option {name}"))),
    }
}

async fn perf(invocation: Invocation) -> Result {
    let (rate, _, clients) = workload(invocation.parsed.get("load").unwrap_or("s"))?;
    let (session, parsed) = invocation.session()?;
    let prefix = parsed.get("prefix").unwrap_or("/etcdctl-check-perf/").to_owned();
    let client = session.connect().await?;
    refuse_keys(&client, &prefix, "'").await?;
    let load = Load {
        prefix: prefix.clone(),
        key_bytes: 256,
        value_bytes: 1024,
        rate: Some(rate),
        end: load::End::After(Duration::from_secs(60)),
    };
    let mut signals = Signals::listen()?;
    let report = load.run(&session, clients, &mut signals).await?;
    let cleanup = async {
        if let Err(error) = delete_keys(&client, &prefix).await {
            say(format!("FAIL: Cleanup failed during key deletion: ERROR({error})"))?;
        }
        tidy_up(&session, &client, &parsed).await
    };
    unless_interrupted(&mut signals, &prefix, cleanup).await?;
    let (lines, passed) = verdict(&report, rate);
    out(lines)?;
    if passed { Ok(()) } else { Err(Failure::silent(1)) }
}

/// The report on a finished load, and whether it passed.
fn verdict(report: &Report, rate: u32) -> (String, bool) {
    let mut passed = true;
    let mut lines = String::new();
    let mut say = |good: bool, text: String| {
        passed &= good;
        lines.push_str(&text);
        lines.push('\n');
    };
    if !report.errors.is_empty() {
        say(false, too_many_errors(report));
    }
    let throughput = report.throughput();
    let whole = format!("{} writes/s", throughput.floor() + 1.0);
    match throughput / f64::from(rate) > THROUGHPUT_SHARE {
        true => say(true, format!("PASS: Throughput is {whole}")),
        false => say(false, format!("FAIL: Throughput too low: {whole}")),
    }
    let slowest = report.slowest.as_secs_f64();
    match report.slowest <= SLOWEST_MAX {
        true => say(true, format!("PASS: Slowest request took {slowest:.6}s")),
        false => say(false, format!("Slowest request took too long: {slowest:.6}s")),
    }
    let deviation = report.deviation();
    match deviation <= DEVIATION_MAX {
        true => say(true, format!("PASS: Stddev is {deviation:.6}s")),
        false => say(false, format!("Stddev too high: {deviation:.6}s")),
    }
    lines.push_str(if passed { "PASS\n" } else { "FAIL\n" });
    (lines, passed)
}

fn too_many_errors(report: &Report) -> String {
    let each = report.errors.iter().map(|(error, count)| format!("\nFAIL: ERROR({error}) -> {count}"));
    ["FAIL: too many errors".to_owned()].into_iter().chain(each).collect()
}

async fn datascale(invocation: Invocation) -> Result {
    let (_, keys, clients) = workload(invocation.parsed.get("load").unwrap_or("s"))?;
    let (session, parsed) = invocation.session()?;
    let prefix = parsed.get("prefix").unwrap_or("/etcdctl-check-datascale/").to_owned();
    let client = session.connect().await?;
    refuse_keys(&client, &prefix, "").await?;
    let (host, tls) = session.globals.plain_http(client.endpoints().first().map_or("", String::as_str))?;
    let before = resident_bytes(&host, tls.clone(), "before").await?;
    say(format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, {clients} \
         concurrent clients]."
    ))?;
    let load = Load {
        prefix: prefix.clone(),
        key_bytes: 512,
        value_bytes: 512,
        rate: None,
        end: load::End::Puts(keys),
    };
    let mut signals = Signals::listen()?;
    let report = load.run(&session, clients, &mut signals).await?;
    let cleanup = async {
        let after = resident_bytes(&host, tls, "after").await;
        delete_keys(&client, &prefix).await?;
        tidy_up(&session, &client, &parsed).await?;
        after
    };
    let after = unless_interrupted(&mut signals, &prefix, cleanup).await?;
    if !report.errors.is_empty() {
        say(too_many_errors(&report))?;
        return Err(Failure::silent(1));
    }
    let mebibytes = (after - before) / f64::from(1 << 20);
    say(format!("PASS: Approximate system memory used : {mebibytes:.2} MB."))
}

async fn resident_bytes(host: &str, tls: Option<tls::Settings>, when: &str) -> Result<f64> {
    match memory::resident_bytes(host, tls).await {
        Ok(bytes) => Ok(bytes),
        Err(why) => {
            say(why)?;
            let metric = memory::METRIC;
            say(format!("FAIL: Could not read {metric} {when} the put operations."))?;
            Err(Failure::silent(1))
        }
    }
}

/// Fails if the prefix has keys: they are not part of the check, which would delete them.
async fn refuse_keys(client: &Client, prefix: &str, around_command: &str) -> Result {
    let found = client.get(prefix.to_owned()).prefix().limit(1).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid_input(format!(
        "prefix {} has keys. Delete with {around_command}etcdctl del --prefix {prefix}{around_command} first",
        quote(prefix.as_bytes())
    )))
}

/// Runs the cleanup after a load. A signal aborts it, because it never ends if no endpoint answers.
async fn unless_interrupted<T>(
    signals: &mut Signals,
    prefix: &str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        done = work => done,
        () = signals.next() => Err(interrupted(prefix)),
    }
}

fn interrupted(prefix: &str) -> Failure {
    Failure::error(format!(
        "interrupted; delete the remaining keys with the prefix {}",
        quote(prefix.as_bytes())
    ))
}

/// The number of keys that one request deletes.
const DELETE_BATCH: i64 = 10_000;

/// Deletes the keys of a check in batches. etcdctl deletes them with one request, which can exceed the
/// server's request timeout for a million keys.
async fn delete_keys(client: &Client, prefix: &str) -> client::Result<()> {
    loop {
        let slice = client.get(prefix.to_owned()).prefix().keys_only().limit(DELETE_BATCH).await?;
        let (Some(first), Some(last)) = (slice.kvs.first(), slice.kvs.last()) else { return Ok(()) };
        client.delete(first.key.clone()).range_end([&last.key[..], b"\0"].concat()).await?;
    }
}

async fn tidy_up(session: &Session, client: &Client, parsed: &Parsed) -> Result {
    if parsed.on("auto-compact") {
        let now = client.get("compact").await?.header.map_or(0, |header| header.revision);
        say(format!("Compacting with revision {now}"))?;
        client.compact(now).physical().await?;
        say(format!("Compacted with revision {now}"))?;
    }
    if parsed.on("auto-defrag") {
        for endpoint in endpoint::endpoints(session, false).await? {
            let shown = quote(endpoint.as_bytes());
            say(format!("Defragmenting {shown}"))?;
            session.globals.connect_to(vec![endpoint]).await?.defragment().await?;
            say(format!("Defragmented {shown}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(puts: u32, seconds: u64, slowest: u64) -> Report {
        let mut report = Report::default();
        for _ in 1..puts {
            report.add(Duration::from_millis(1));
        }
        report.add(Duration::from_millis(slowest));
        report.took = Duration::from_secs(seconds);
        report
    }

    #[test]
    fn a_cluster_that_keeps_up_with_the_load_passes() {
        let (lines, passed) = verdict(&report(8999, 60, 100), 150);
        let start =
            "PASS: Throughput is 150 writes/s\nPASS: Slowest request took 0.100000s\nPASS: Stddev is 0.0";
        assert!(passed && lines.starts_with(start) && lines.ends_with("s\nPASS\n"), "{lines}");
    }

    #[test]
    fn low_throughput_slow_requests_high_deviation_and_errors_fail() {
        let failed = |report: Report| {
            let (lines, passed) = verdict(&report, 150);
            assert!(!passed && lines.ends_with("\nFAIL\n"), "{lines}");
            lines
        };
        assert!(failed(report(6000, 60, 1)).starts_with("FAIL: Throughput too low: 101 writes/s\n"));
        assert!(failed(report(9000, 60, 501)).contains("\nSlowest request took too long: 0.501000s\n"));
        assert!(failed(report(2, 0, 490)).contains("\nStddev too high: 0.244500s\n"));
        let mut refused = report(9000, 60, 1);
        refused.errors.insert("no".into(), 3);
        assert!(failed(refused).starts_with("FAIL: too many errors\nFAIL: ERROR(no) -> 3\nPASS: Throughput"));
    }

    #[test]
    fn workloads_have_two_spellings_each() {
        for (short, long) in [("s", "small"), ("m", "medium"), ("l", "large"), ("xl", "xLarge")] {
            assert_eq!(workload(short), workload(long));
        }
        assert_eq!(workload("foo"), Err(Failure::bad_feature("unknown load option foo")));
    }
}
