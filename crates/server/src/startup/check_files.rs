//! Checks the files of a member before the start changes any of them.
//!
//! A member has everything that it acknowledged, or it does not start. Opening a database for writing
//! removes what RocksDB takes for the remains of a crash, so state and log are opened for reading first.

use std::sync::Arc;

use api::MemberId;
use backend::{Backend as _, DiskBackend, Size};
use bytes::Bytes;
use config::Config;
use datadir::DataDir;
use futures_util::future::BoxFuture;
use raftlog::{Applied, Membership};
use state::{AppliedMeta, Life};

use crate::error::{Error, Result};

/// What the check has found. The default is a member without files.
#[derive(Default)]
pub(super) struct CheckedFiles {
    pub(super) state_size: Size,
    /// The settings of a log that was used, and the position of the state.
    log: Option<(raftlog::Config, Applied)>,
}

impl CheckedFiles {
    /// The id of the member, if it has a log.
    pub(super) fn member_id(&self) -> Option<u64> {
        self.log.as_ref().map(|(config, _)| config.id)
    }

    /// Reads the membership of the state and all later ones. The log must not be open yet.
    pub(super) async fn memberships(&self) -> Result<Vec<Membership>> {
        let Some((config, applied)) = self.log.clone() else { return Ok(Vec::new()) };
        let runtime = tokio::runtime::Handle::current();
        let read = move || runtime.block_on(raftlog::read_memberships(&config, &applied));
        let read = host::Host::REAL.blocking(read).await;
        read.map_err(|_| Error::Task { name: "start", how: "panicked" })?
            .map_err(|error| explain(error.into()))
    }
}

/// # Errors
/// Fails if a file is damaged or missing. The error says how to recover.
pub(super) async fn check(config: &Config, data_dir: &DataDir) -> Result<CheckedFiles> {
    let stored = data_dir.identity().and_then(|identity| Ok((identity, data_dir.origin()?)));
    let (identity, origin) = match stored.map_err(Error::from) {
        Ok((Some(identity), origin)) => (identity, origin),
        // The first start stores the identity before it creates the state.
        Ok((None, _)) if !data_dir.state.exists() => return Ok(CheckedFiles::default()),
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

async fn check_databases(
    data_dir: &DataDir,
    member: MemberId,
    mut log: raftlog::Config,
) -> Result<CheckedFiles> {
    let state = DiskBackend::open_read_only(&data_dir.state, backend::Options::default())?;
    let meta = state.as_ref().map(|state| AppliedMeta::open(state)).transpose()?;
    let applied = datadir::log_position(&meta.unwrap_or_default());
    if let Some(state) = &state {
        let life = Life::open(state, member)?;
        let applied = applied.last.map_or(0, |last| last.index);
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
    let state_size = state.map(|state| state.size()).transpose()?.unwrap_or_default();
    Ok(CheckedFiles { state_size, log: has_log.then_some((log, applied)) })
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
        self.life.match_log(stored, new, self.applied).map_err(|error| error.to_string())?;
        Ok(stored.unwrap_or(0))
    }
}

/// Adds the recovery steps to an error that reports damage. Other errors stay as they are.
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
