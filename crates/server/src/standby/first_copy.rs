//! Creates the state of the first member of a standby. Members that join get it from their leader.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use api::internal::{StandbyRecord, StandbySource};
use api::status::Code;
use backend::Backend;
use datadir::{DataDir, Founder, Identity, Origin};
use host::Host;
use state::AppliedMeta;
use state::standby::Phase;

use super::{SourceDialer, cause, handover, snapshot_file};
use crate::error::{Error, Result};
use crate::member::life;

/// The pause before the source is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Each failed download doubles the pause up to this one, because it makes the source read all its data.
const BACKOFF_MAX: Duration = Duration::from_secs(120);

/// Copies the source if this member bootstraps a standby and has no state yet. Waits until the source can be reached.
/// `given` is the backend of an [`Environment`](crate::Environment).
///
/// # Errors
/// The source refuses the credentials or is fenced, or the state cannot be written.
pub(crate) async fn create(
    dialer: &SourceDialer,
    host: Host,
    data_dir: &DataDir,
    (identity, origin): (Identity, &Origin),
    given: Option<Arc<dyn Backend>>,
) -> Result<()> {
    let urls = dialer.options.urls(&dialer.options.of)?;
    if urls.is_empty() || origin.joined || data_dir.has_had_log() {
        return Ok(());
    }
    let has_state = match &given {
        Some(backend) => AppliedMeta::open(&**backend)?.last().is_some(),
        None => data_dir.state.exists(),
    };
    if has_state {
        return Ok(());
    }
    tracing::info!(source = urls.join(","), "copying the source of the standby");
    let (cluster_id, file) = download(dialer, host, data_dir, &urls).await?;
    let record = StandbyRecord {
        phase: Phase::Following.into(),
        generation: 1,
        source: Some(StandbySource { urls, cluster_id }),
        tag: handover::new_tag(host),
        ..StandbyRecord::default()
    };
    let founder = Founder::new(identity, origin.clone(), life::random(host));
    let state = data_dir.state.clone();
    tracing::info!("importing the snapshot of the source");
    let import = host.blocking(move || match given {
        Some(backend) => datadir::standby::fill(&*backend, file, &founder, &record),
        None => datadir::standby::create(&state, file, &founder, &record),
    });
    import
        .await
        .map_err(|error| Error::DataDir(format!("the copy of the source was interrupted: {error}")))??;
    tracing::info!("copied the source of the standby");
    Ok(())
}

async fn download(
    dialer: &SourceDialer,
    host: Host,
    data_dir: &DataDir,
    urls: &[String],
) -> Result<(u64, File)> {
    let mut backoff = RETRY_INTERVAL;
    loop {
        let mut pause = RETRY_INTERVAL;
        let attempt = async {
            let source = dialer.connect_any(urls).await?;
            pause = backoff;
            backoff = (2 * backoff).min(BACKOFF_MAX);
            snapshot_file::download(&source, host, &data_dir.member)
                .await
                .map(|snapshot| (source.cluster(), snapshot))
        };
        match Box::pin(attempt).await {
            Ok(copy) => return Ok(copy),
            // etcd refuses a missing user and a wrong password as invalid arguments.
            Err(failure) if [Code::InvalidArgument, Code::PermissionDenied].contains(&failure.code) => {
                return Err(Error::Config(format!(
                    "{}. A standby needs a user of the source with the role root: set --standby-user or \
                     --standby-cert",
                    cause(&failure)
                )));
            }
            Err(failure) => {
                tracing::warn!(error = cause(&failure), ?pause, "cannot copy the source; trying again");
            }
        }
        tokio::time::sleep(pause).await;
    }
}
