//! The time without writes while three members of etcd-rs take over from etcd.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::time::{sleep, timeout};

use super::failover::put;
use crate::bulk_client::BulkClient;
use crate::data_set::{ALL, DataSet, OBJECT};
use crate::flags::Flags;
use crate::report::{self, write_to};
use crate::results::Unit;
use crate::server::{Product, Server, Setup, now};

/// These objects have 100 MB.
const OBJECTS: usize = 12_500;
/// The time in which the last member starts, and the client begins to write.
const DELAY: &str = "5s";
/// The timeout of a put, which is then sent to the next member. This is the precision of the result.
const TRY: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_millis(10);
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the table of the pauses, one for each round.
pub(crate) async fn measure(flags: &Flags, products: &[Product]) -> Result<String> {
    let [ours, etcd] = products else { bail!("a takeover needs both servers; remove --alone") };
    let set = DataSet::new(flags.scaled(OBJECTS) as u64, OBJECT);
    let mut table = format!(
        "etcd-rs {} takes over {} MB from etcd {}.\n\n| round | time without writes |\n|--:|--:|\n",
        ours.version,
        set.keys * OBJECT as u64 / 1_000_000,
        etcd.version
    );
    for round in 1..=flags.rounds {
        let mut server = Server::start(etcd, 3, &flags.data, Vec::new(), Setup::Plain).await?;
        set.put(&BulkClient::connect(server.address()).await?, 0..set.keys).await?;
        let from = std::path::absolute(&etcd.program)?.display().to_string();
        server
            .replace(ours, vec![("ETCD_TAKEOVER_FROM", from), ("ETCD_TAKEOVER_DELAY", DELAY.to_owned())])
            .await?;
        let pause = report::value(Unit::Seconds, longest_pause(&server).await?.as_secs_f64());
        let keys = BulkClient::connect(server.address()).await?.count(ALL).await?;
        ensure!(keys == set.keys, "the takeover has left {keys} of {} keys", set.keys);
        write_to(&mut table, format_args!("| {round} | {pause} |\n"));
    }
    Ok(table)
}

/// Puts to the members in turn, until one succeeds after all have converted their data.
async fn longest_pause(server: &Server) -> Result<Duration> {
    let converted = || server.data_dirs().filter(|dir| dir.join("member/previous").exists()).count();
    ensure!(converted() == 0, "the takeover has begun before the first put");
    let targets = server.targets();
    let begun = now();
    let mut written = begun;
    let mut longest = Duration::ZERO;
    for target in targets.iter().cycle().take_while(|_| begun.elapsed() < TAKEOVER_TIMEOUT) {
        let is_over = converted() == targets.len();
        if matches!(timeout(TRY, put(target)).await, Ok(Ok(()))) {
            longest = longest.max(std::mem::replace(&mut written, now()).elapsed());
            if is_over {
                return Ok(longest);
            }
        }
        sleep(INTERVAL).await;
    }
    bail!("the takeover has not ended; see the logs beside {}", server.data_dir().display())
}
