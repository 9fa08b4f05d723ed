//! Reads the log of a stopped member into its application, without starting a node.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use host::Host;

use crate::application::{Application, ApplicationError, Entry};
use crate::dial::NoHandler;
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::log_store::disk::RocksDisk;
use crate::log_store::sole_voter::SoleVoter;
use crate::log_store::{LogStore, replay, synced};
use crate::node::Node;
use crate::node::supervisor::{self, Parts};
use crate::types::{LogEntry, record};

impl Node {
    /// Applies all entries of the log in `dir` that the application lacks, and starts no node. `owner` has the
    /// ids of the member and of the cluster to which the log must belong, if they are known.
    ///
    /// Entries that are not known to be committed are applied, too, because after a crash the log does not show
    /// which of its last entries were acknowledged. So the application must not take part in this cluster
    /// again. Opening a log changes its files; pass a copy to keep them.
    ///
    /// # Errors
    ///
    /// Fails if the log is in use, damaged or of another member, if the log and the state do not match, or if
    /// the application fails.
    pub async fn replay_stopped(
        dir: &Path,
        owner: Option<(u64, u64)>,
        application: &mut impl Application,
    ) -> Result<()> {
        let disk = Arc::new(RocksDisk::open(dir)?);
        let failure = Failure::new();
        let sole_voter = Arc::new(SoleVoter::new(0));
        let (log, writer) = LogStore::open(Host::REAL, disk, 0, failure.clone(), sole_voter, Arc::default())?;
        let replayed = async {
            if let Some((member, cluster)) = owner {
                log.identify(cluster, member, &NoHandler).await?;
            }
            apply_rest(&log, application).await
        };
        let replayed = replayed.await;
        supervisor::stop(Parts::new(log, writer, failure)).await;
        replayed
    }

    /// Cuts a log off where `damage`, an error of [`replay_stopped`](Self::replay_stopped), has found it
    /// corrupt. The entries before that place can then be replayed. This destroys acknowledged entries, so the log
    /// must be a copy. Does nothing for other errors.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be changed.
    pub fn cut_damaged_log(damage: &Error) -> io::Result<()> {
        let wal_number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".log")?.parse::<u64>().ok();
        let Error::Corrupt { path, offset, .. } = damage else { return Ok(()) };
        let (Some(dir), Some(damaged)) = (path.parent(), wal_number(path)) else { return Ok(()) };
        for entry in fs::read_dir(dir)? {
            let file = entry?.path();
            // The number of the last synced change would show that the end is missing.
            if synced::NAMES.iter().any(|name| file.ends_with(name))
                || wal_number(&file).is_some_and(|number| number > damaged)
            {
                fs::remove_file(file)?;
            }
        }
        File::options().write(true).open(path)?.set_len(*offset)
    }
}

async fn apply_rest(log: &LogStore, application: &mut impl Application) -> Result<()> {
    let applied = application.applied().last;
    replay::check(log, applied).await?;
    let mut next = applied.map_or(0, |applied| applied.index + 1);
    loop {
        let batch: Vec<Entry> = log.read(next, u64::MAX).await?.into_iter().map(entry).collect();
        let Some(last) = batch.last() else { return Ok(()) };
        next = last.index + 1;
        let failed =
            |error: ApplicationError| Error::Application { operation: "apply", source: error.into() };
        application.apply(&batch).map_err(failed)?;
    }
}

fn entry(entry: LogEntry) -> Entry {
    let log_id = entry.position();
    let membership =
        entry.payload.membership.map(|members| record::encode_stored_membership(log_id, &members));
    Entry { term: log_id.term, index: log_id.index, data: entry.payload.data.0, membership }
}
