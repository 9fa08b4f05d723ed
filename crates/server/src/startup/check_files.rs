//! Checks the files of a member before the start changes any of them.
//!
//! A member has everything that it acknowledged, or it does not start. Opening a database for writing
//! removes what RocksDB takes for the remains of a crash, so state and log are opened for reading first.

use std::sync::Arc;

use ::migrate::DataDir;
use ::state::{AppliedMeta, Life};
use api::MemberId;
use backend::{Backend as _, DiskBackend, Size};
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::config::Config;
use crate::error::{Error, Result};

/// Returns the size of the state.
///
/// # Errors
/// Fails if a file is damaged or missing. The error names the way back.
pub(super) async fn check(config: &Config, data_dir: &DataDir) -> Result<Size> {
    let stored = data_dir.identity().and_then(|identity| Ok((identity, data_dir.origin()?)));
    let (identity, origin) = match stored.map_err(Error::from) {
        Ok((Some(identity), origin)) => (identity, origin),
        // The first start stores the identity before it creates the state.
        Ok((None, _)) if !data_dir.state.exists() => return Ok(Size::default()),
        Ok((None, _)) => {
            return Err(refusal(format!("{} is missing", data_dir.member.join("IDENTITY").display())));
        }
        Err(Error::DataDir(cause)) => return Err(refusal(cause)),
        Err(other) => return Err(other),
    };
    let mut log = raftlog::Config::new(identity.member_id.get(), identity.cluster_id.get(), &data_dir.member);
    log.bootstrap = origin.founders();
    log.log_dir.clone_from(&config.wal_dir);
    check_databases(data_dir, identity.member_id, log).await.map_err(explain)
}

async fn check_databases(data_dir: &DataDir, member: MemberId, mut log: raftlog::Config) -> Result<Size> {
    let state = DiskBackend::open_read_only(&data_dir.state, backend::Options::default())?;
    let meta = state.as_ref().map(|state| AppliedMeta::open(state)).transpose()?;
    let applied = ::migrate::log_position(&meta.unwrap_or_default());
    if let Some(state) = &state {
        let (life, applied) = (Life::open(state, member)?, applied.last.map_or(0, |last| last.index));
        log.answer = Some(Arc::new(SameLife { life, applied }));
    }
    let has_log = raftlog::check_log(&log, &applied).await?;
    // A restored state has no log that could show what it lacks.
    if let Some(state) = &state
        && !has_log
        && applied.last.is_none()
        && state.has_table_files()?
    {
        return Err(refusal(format!("the MANIFEST in {} lacks table files", data_dir.state.display())));
    }
    Ok(state.map(|state| state.size()).transpose()?.unwrap_or_default())
}

/// Refuses a log from another life than the state, and stores no incarnation.
struct SameLife {
    life: Life,
    applied: u64,
}

impl raftlog::RequestHandler for SameLife {
    fn answer(&self, _from: u64, _request: Bytes) -> BoxFuture<'static, std::result::Result<Bytes, String>> {
        Box::pin(async { Err("the member is starting".to_owned()) })
    }

    fn incarnation(&self, stored: Option<u64>, new: u64) -> std::result::Result<u64, String> {
        self.life.match_log(stored, new, self.applied).map(|_| stored.unwrap_or(0))
    }
}

/// Adds the way back to an error that reports damage. Other errors stay as they are.
pub(super) fn explain(error: Error) -> Error {
    use raftlog::Error::{Corrupt, Damaged, Identity, LogLost, StateLost};
    match error {
        Error::Backend(backend::Error::Corrupt { .. })
        | Error::Mvcc(mvcc::Error::Corrupt { .. } | mvcc::Error::Backend(backend::Error::Corrupt { .. }))
        | Error::Log(Corrupt { .. } | Damaged { .. } | Identity { .. } | LogLost { .. } | StateLost { .. }) => {
            refusal(error.to_string())
        }
        other => other,
    }
}

fn refusal(cause: String) -> Error {
    Error::DataDir(
        cause
            + ". The member does not start, because it may lack writes that it acknowledged. If a file is only \
               misplaced, put it back. Otherwise, in a cluster: move the data directory aside, remove the member \
               and add it again. A sole member: save what is left with `etcd-rs-utl snapshot save DATA_DIR FILE` \
               and restore that file, or restore a backup. See docs/recovery.md",
    )
}
