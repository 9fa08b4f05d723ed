//! How long commands wait while replicas save a large state, and while a member joins. All members run in this process.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use raftlog::{Config, Machine, Replica};
use tokio::net::TcpListener;

use crate::flags::Flags;

const RECORD_BYTES: u64 = 100;
const SHARDS: u16 = 4096;
const SNAPSHOT_ENTRIES: u64 = 10_000;

/// A map whose copies share all shards that have not changed.
#[derive(Clone)]
struct Records<const HAS_SNAPSHOTS: bool>(BTreeMap<u64, Arc<BTreeMap<u64, Vec<u8>>>>);

fn record(key: u64) -> Vec<u8> {
    key.to_be_bytes().into_iter().chain((8..RECORD_BYTES).map(|_| 7)).collect()
}

impl<const HAS_SNAPSHOTS: bool> Machine for Records<HAS_SNAPSHOTS> {
    type Output = ();

    fn apply(&mut self, record: &[u8]) {
        let Some((key, value)) = record.split_first_chunk() else { return };
        let key = u64::from_be_bytes(*key);
        Arc::make_mut(self.0.entry(key % u64::from(SHARDS)).or_default()).insert(key, value.to_vec());
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut records = self.0.values().flat_map(|shard| shard.iter());
        records
            .try_for_each(|(key, value)| to.write_all(&key.to_be_bytes()).and_then(|()| to.write_all(value)))
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        let mut records = Self(BTreeMap::new());
        let mut record = record(0);
        loop {
            match from.read_exact(&mut record) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(records),
                read => read.map(|()| records.apply(&record))?,
            }
        }
    }

    fn snapshot(&self) -> Option<Self> {
        HAS_SNAPSHOTS.then(|| self.clone())
    }
}

/// Returns a table in Markdown, with a row for each round.
pub(crate) async fn measure(flags: &Flags) -> Result<String> {
    let megabytes = if flags.quick { 20 } else { 200 };
    let mut table = format!(
        "| `Machine::snapshot` | a save of {megabytes} MB, ms | longest command before, ms | during saves | during `add_voter` | \
         share of a save |\n|---|---|---|---|---|---|\n"
    );
    let dir = flags.data.join("replicas");
    let keys = megabytes * 1_000_000 / RECORD_BYTES;
    for _ in 0..flags.rounds.max(1) {
        writeln!(table, "| with | {}", Box::pin(round::<true>(&dir, keys)).await?)?;
    }
    writeln!(table, "| without | {}", Box::pin(round::<false>(&dir, keys)).await?)?;
    Ok(table)
}

async fn round<const HAS_SNAPSHOTS: bool>(dir: &Path, keys: u64) -> Result<String> {
    let open = async |id: u64| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut initial = Records::<HAS_SNAPSHOTS>(BTreeMap::new());
        let url = format!("http://{}", listener.local_addr()?);
        (0..if id == 1 { keys } else { 0 }).for_each(|key| initial.apply(&record(key)));
        let config =
            Config { snapshot_entries: SNAPSHOT_ENTRIES, ..Config::new(id, 1, dir.join(id.to_string())) };
        let builder = Replica::builder(config).bootstrap((id == 1).then_some((id, &url))).listen(listener);
        anyhow::Ok((builder.open(initial).await?, url))
    };
    let (replicas, urls): (Vec<_>, Vec<_>) = try_join_all((1..=4).map(open)).await?.into_iter().unzip();
    let first = &replicas[0];
    let voters = &replicas[..3];
    first.add_voter(2, &urls[1]).await?;
    first.add_voter(3, &urls[2]).await?;

    let until = async |holds: &dyn Fn() -> bool| Ok(first.applied().wait_for(|_| holds()).await.map(drop)?);
    let is_nearly_due = || first.metrics().entries_applied > SNAPSHOT_ENTRIES * 9 / 10;
    let before = longest_command(voters, keys, until(&is_nearly_due)).await?;
    let have_saved = || voters.iter().all(|replica| replica.save_metrics().completed > 0);
    let saving = longest_command(voters, keys, until(&have_saved)).await?;
    let mut saves: Vec<_> = voters.iter().map(|replica| replica.save_metrics().last_duration).collect();
    let joining = longest_command(voters, keys, async { Ok(first.add_voter(4, &urls[3]).await?) }).await?;
    try_join_all(replicas.iter().map(Replica::shutdown)).await?;
    std::fs::remove_dir_all(dir)?;

    saves.sort();
    let share = saving.max(joining).div_duration_f64(saves[1]);
    let [save, before, saving, joining] = [saves[1], before, saving, joining].map(|time| time.as_millis());
    Ok(format!("{save} | {before} | {saving} | {joining} | {share:.3} |"))
}

/// One caller at each member proposes commands without a pause, until `work` ends.
async fn longest_command<M: Machine>(
    replicas: &[Replica<M>],
    keys: u64,
    work: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let has_ended = Cell::new(false);
    let longest = Cell::new(Duration::ZERO);
    let key = Cell::new(0);
    let caller = async |replica: &Replica<M>| {
        while !has_ended.get() {
            let begun = Instant::now();
            replica.propose(record(key.replace((key.get() + 7919) % keys))).await?;
            longest.set(longest.get().max(begun.elapsed()));
        }
        anyhow::Ok(())
    };
    tokio::try_join!(try_join_all(replicas.iter().map(caller)), async {
        work.await.map(|()| has_ended.set(true))
    })?;
    Ok(longest.get())
}
