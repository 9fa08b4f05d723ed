//! Lists the backup that the variable `BACKUP` names, and reads the cluster's revision. `root/env` of `init` sets it.

use std::path::Path;
use std::time::Duration;

use backup::{Store, times};
use client::Client;
use diagnosis::{BackupFacts, SavedEnd};
use tokio::time::{Instant, sleep, timeout_at};

use crate::failure::Result;
use crate::global::Globals;

/// A backup saves a write within 5 s by default.
const TIMEOUT: Duration = Duration::from_secs(9);
const PAUSE: Duration = Duration::from_secs(1);

/// `None` if no backup is named. The inner error is why the backup is unchecked.
pub(super) async fn compare(globals: &Globals) -> Result<Option<Result<BackupFacts, String>>> {
    let Some(location) = std::env::var("BACKUP").ok().filter(|location| !location.is_empty()) else {
        return Ok(None);
    };
    // The variable may be left from another cluster, or have another purpose. Only `init` puts this key there.
    let certificate = globals.plain_http("")?.1.and_then(|tls| tls.cert_file);
    let is_expected = certificate.is_some_and(|file| file.with_file_name("backup.key").exists());
    let mut found = Err(String::new());
    let deadline = Instant::now() + TIMEOUT.max(globals.explicit_timeout().unwrap_or_default());
    let watching = watch(globals, &location, is_expected, &mut found);
    if let Ok(Err(why)) = timeout_at(deadline, Box::pin(watching)).await {
        found = Err(why);
    }
    Ok(Some(found))
}

/// Updates `found` until the backup has caught up, or [`TIMEOUT`] is over.
async fn watch(
    globals: &Globals,
    location: &str,
    is_expected: bool,
    found: &mut Result<BackupFacts, String>,
) -> Result<(), String> {
    let end = Instant::now() + TIMEOUT;
    let unreadable = "the cluster's revision is unknown";
    *found = Err(format!("{unreadable}, because a read has timed out"));
    let options = async { globals.own_options(globals.endpoints().await?) }.await.map_err(|_| unreadable)?;
    let client = Client::connect(options).await.map_err(|error| format!("{unreadable}: {error}"))?;
    client.transport().skip_silent_endpoints().await;
    let read = async || match client.get("health").count_only().await {
        Ok(response) => Ok(response.header.unwrap_or_default()),
        Err(error) => Err(format!("{unreadable}: {error}")),
    };
    let first = read().await?;

    *found = Err(format!("cannot list {location} within {} s; check the credentials", TIMEOUT.as_secs()));
    let named = location.to_owned();
    // A share may hang.
    let opened = tokio::task::spawn_blocking(move || {
        let is_absent = named.starts_with('/') && is_empty(Path::new(&named));
        Store::open(&named).map(|store| (store, is_absent))
    });
    let (store, is_absent) =
        opened.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    if is_absent {
        return Err(format!("{location} is empty on this host; its share may not be mounted"));
    }
    loop {
        let ends = store.ends(first.cluster_id, first.revision).await.map_err(|error| error.to_string())?;
        if ends.is_empty() && !is_expected {
            return Err(format!("the variable BACKUP names {location}, which has nothing of this cluster"));
        }
        let now = times::now();
        let age = |time: i64| now.saturating_sub(time) as f64 / 1000.0;
        let facts = BackupFacts {
            location: location.to_owned(),
            first_revision: first.revision,
            last_revision: read().await?.revision,
            ends: ends.iter().map(|end| SavedEnd { revision: end.revision, age: age(end.time) }).collect(),
        };
        let is_final = facts.finding().is_none() || Instant::now() + PAUSE >= end;
        *found = Ok(facts);
        if is_final {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}

/// Whether a directory looks like a bare mount point.
fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
}
