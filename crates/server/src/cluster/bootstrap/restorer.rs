//! Founds a cluster again from its continuous backup, as a part of [`--auto-join`](super::auto_join).
//!
//! ```text
//! data from before the request ──► tries the export ──► moves the data aside ──► is an empty member
//! all listed members are empty ──► the first one restores, and founds the cluster alone ──► the others join it
//! ```
//!
//! # Why this is safe
//!
//! **There is one cluster, with one point.** A restore is a founding, which needs every listed member without data. So
//! the old cluster has ended before the new one begins, wherever the operator interrupts or takes back the request. Only
//! the first member imports the backup. The others get the state from their leader.
//!
//! **A request runs once.** The id of the new cluster contains the number of the request, and later foundings keep the
//! highest number. Every data directory has the cluster id, also that of a member that joins later. So have the names
//! of the backup's objects, which outlast the disks. A request is done if either has its number or a higher one.
//!
//! **A wrong request changes nothing.** A member keeps its data in place until it has exported the requested point, or
//! has seen the restored cluster. Then it renames the data.
//!
//! **A crash leaves no half state.** The founder imports into a directory with the name of the new cluster id, stores
//! its identity, and then [moves the state](place_state). A start without that identity discards the directory.

mod export;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::migrate::data_dir::private_dir;
use ::migrate::{DataDir, Founder, MemberRecord, Origin, RestoreOptions};
use api::{ClusterId, MemberId};
use futures_util::future::join_all;
use host::Host;
use raftlog::Dial;
use tokio::time::Instant;

use self::export::Exported;
use super::{InitialCluster, remote};
use crate::config::Settings;
use crate::config::restore_request::{NUMBER_MAX, RestoreRequest};
use crate::error::{Error, Result};
use crate::state::{Identity, life};

/// The id of a restored cluster consists of these 28 bits, 12 bits for the number, and 24 random bits.
const ID_PREFIX: u64 = 0x5e5_703e;
const NUMBER_SHIFT: u32 = 24;
const PREFIX_SHIFT: u32 = 36;
/// How far the revision goes beyond the highest one of the backup. The cluster may have run on without its backup.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// The time between two listings of the backup, and the first pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Each failure doubles the pause up to this one, because an attempt may download the whole backup.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The number of the last request in the history of a cluster; 0 if there was none.
fn number_of(cluster: u64) -> u64 {
    if cluster >> PREFIX_SHIFT == ID_PREFIX { (cluster >> NUMBER_SHIFT) & NUMBER_MAX } else { 0 }
}

/// What the founders restore.
#[derive(Clone, Debug)]
pub(super) struct RestorePlan {
    request: RestoreRequest,
    location: String,
    /// The highest number in the cluster's own backup; `None` if that backup has no data.
    saved_number: Option<u64>,
}

/// `None` stands for an ordinary new cluster. The error is the reason to wait.
type Planned = std::result::Result<Option<RestorePlan>, String>;

/// Carries out the flags about the backup. Without those flags it does nothing.
pub(crate) struct Restorer<'a> {
    settings: &'a Settings,
    host: Host,
    request: RestoreRequest,
    /// The time to which a point such as `10m` refers.
    started: Duration,
    planned: Option<(Instant, Planned)>,
    backoff: Duration,
}

impl<'a> Restorer<'a> {
    /// # Errors
    /// Fails if the flags are inconsistent.
    pub(crate) fn new(settings: &'a Settings, host: Host) -> Result<Self> {
        let request = RestoreRequest::parse(&settings.restore_request)
            .map_err(|why| Error::config(format!("--restore-request {why}")))?;
        let (has_backup, is_requested) = (!settings.backup_location.is_empty(), request.number > 0);
        if (has_backup || is_requested) && !settings.config.auto_join {
            return Err(Error::config("--backup-location and --restore-request need --auto-join"));
        }
        let needs_backup = is_requested && !request.is_empty && settings.restore_from.is_empty();
        if (needs_backup || settings.auto_restore) && !has_backup {
            return Err(Error::config("--restore-request and --auto-restore need --backup-location"));
        }
        Ok(Self {
            settings,
            host,
            request,
            started: host.unix_time(),
            planned: None,
            backoff: RETRY_INTERVAL,
        })
    }

    pub(super) const fn number(&self) -> u64 {
        self.request.number
    }

    /// The request as it was given. The founders must agree on it.
    pub(super) fn request_text(&self) -> &str {
        &self.settings.restore_request
    }

    /// Whether the request replaces this cluster.
    pub(super) fn replaces(&self, cluster: ClusterId) -> bool {
        number_of(cluster.get()) < self.request.number
    }

    fn command(&self, request: &str) -> String {
        match self.settings.restore_hint.as_str() {
            "" => format!("restart every member with ETCD_RESTORE_REQUEST={request}"),
            hint => format!("run `{}`", hint.replace("{}", request)),
        }
    }

    /// A further sentence for a member that waits for this cluster; empty without a backup.
    pub(super) fn advice(&self, cluster: ClusterId) -> String {
        if self.settings.backup_location.is_empty() {
            return String::new();
        }
        let next = number_of(cluster.get()) + 1;
        format!(
            ". If their data is lost, and you want to restore the backup, {}",
            self.command(&next.to_string())
        )
    }

    /// Decides what the founders do. Only members that found or replace a cluster call this, so no other member
    /// depends on the store.
    pub(super) async fn plan(&mut self) -> Planned {
        if let Some((_, planned)) = self.planned.as_ref().filter(|(at, _)| at.elapsed() < RETRY_INTERVAL) {
            return planned.clone();
        }
        let clusters = match self.settings.backup_location.as_str() {
            "" => Ok(Vec::new()),
            location => Box::pin(export::clusters(location)).await,
        };
        let planned = clusters
            .map_err(|error| format!("cannot list the backup, which may have data: {error}"))
            .and_then(|clusters| self.decide(clusters.into_iter().map(number_of).max()));
        self.planned = Some((Instant::now(), planned.clone()));
        planned
    }

    fn decide(&self, saved_number: Option<u64>) -> Planned {
        let Settings { backup_location, restore_from, auto_restore, .. } = self.settings;
        let plan = |request, location: &str| {
            Ok(Some(RestorePlan { request, location: location.to_owned(), saved_number }))
        };
        if self.request.number > saved_number.unwrap_or(0) {
            return plan(
                self.request.clone(),
                if restore_from.is_empty() { backup_location } else { restore_from },
            );
        }
        match saved_number {
            None => Ok(None),
            Some(number) if *auto_restore => {
                plan(RestoreRequest { number, ..RestoreRequest::default() }, backup_location)
            }
            Some(number) => Err(self.choices(number)),
        }
    }

    fn choices(&self, saved_number: u64) -> String {
        let Settings { backup_location, restore_from, .. } = self.settings;
        let done = match self.request.number {
            0 => String::new(),
            number => format!(", and request {number} is done already"),
        };
        format!(
            "the backup has data{done}. If this is a copy of another cluster, give it its own backup location first, or it \
             will write into {backup_location}. To restore the newest point of {}, {}. To begin empty, {}",
            if restore_from.is_empty() { backup_location } else { restore_from },
            self.command(&format!("{}", saved_number + 1)),
            self.command(&format!("{}@empty", saved_number + 1)),
        )
    }

    /// Logs a failure, and pauses.
    pub(super) async fn back_off(&mut self, reason: &str) {
        tracing::warn!(reason, "cannot restore the backup; trying again");
        tokio::time::sleep(self.backoff).await;
        self.backoff = (2 * self.backoff).min(BACKOFF_MAX);
    }

    /// Moves the data aside if the request replaces its cluster. Waits until the request is known to work.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read or renamed.
    pub(crate) async fn retire_old_data(&mut self, dial: &dyn Dial) -> Result<()> {
        let (config, number) = (&self.settings.config, self.request.number);
        if number == 0 || config.force_new_cluster {
            return Ok(());
        }
        if ::migrate::data_dir::state_dir(&config.data_dir)?.is_none() {
            return Ok(());
        }
        // A restore also replaces diverged data.
        let data_dir = DataDir::open_to_force(&config.data_dir)?;
        let Some(Identity { cluster_id, .. }) = data_dir.identity()? else { return Ok(()) };
        if !self.replaces(cluster_id) {
            let next_number = number_of(cluster_id.get()) + 1;
            tracing::info!(number, next_number, "the restore request is done already");
            return Ok(());
        }
        place_state(&data_dir, cluster_id)?;
        let listed = InitialCluster::listed(config).await?;
        while !self.is_restored(dial, &listed).await
            && let Err(reason) = self.try_request(&data_dir).await
        {
            self.back_off(&format!("{reason}. The data of this member is unchanged")).await;
        }
        // The log goes first, because only the identity tells the next start that the log is old.
        let log = config.wal_dir.as_ref().map(|dir| dir.join("log")).filter(|log| log.exists());
        log.iter().chain([&data_dir.member]).try_for_each(|old| move_aside(old, number))
    }

    /// Whether a listed member belongs to the cluster that the request has founded, or to a later one.
    async fn is_restored(&self, dial: &dyn Dial, listed: &InitialCluster) -> bool {
        let urls = listed.by_name().flat_map(|(_, urls)| urls);
        let clusters = join_all(urls.map(|url| remote::ask(dial, url, RETRY_INTERVAL))).await;
        clusters.iter().flatten().any(|cluster| !self.replaces(cluster.id))
    }

    async fn try_request(&mut self, data_dir: &DataDir) -> std::result::Result<(), String> {
        let Some(plan) = self.plan().await? else { return Ok(()) };
        if let Some(number) = plan.saved_number.filter(|number| *number >= self.request.number) {
            return Err(self.choices(number));
        }
        if plan.request.is_empty {
            return Ok(());
        }
        tracing::info!(location = plan.location, "checking the backup before the data is moved aside");
        let exported = self.export(&plan, data_dir).await;
        exported.and(clear(data_dir)).map_err(|error| error.to_string())
    }

    async fn export(&self, plan: &RestorePlan, data_dir: &DataDir) -> Result<Exported> {
        let directory = work_dir(data_dir);
        clear(data_dir)?;
        private_dir(&directory)?;
        Box::pin(export::export(self.settings, plan, self.started, &directory)).await.map_err(Error::Config)
    }

    /// Prepares a cluster whose only member is the founder with the id `own`.
    ///
    /// # Errors
    /// Fails if the backup cannot be read or imported. The call can be repeated.
    pub(super) async fn found(
        &self,
        plan: &RestorePlan,
        data_dir: &DataDir,
        own: u64,
        founders: Vec<MemberRecord>,
    ) -> Result<(Identity, Origin)> {
        let (number, random) = (plan.request.number, self.host.random() % (1 << NUMBER_SHIFT));
        let cluster_id = ClusterId::new((ID_PREFIX << PREFIX_SHIFT) | (number << NUMBER_SHIFT) | random);
        let (members, others): (Vec<_>, Vec<_>) = founders.into_iter().partition(|member| member.id == own);
        let (identity, mut origin) =
            (Identity::new(MemberId::new(own), cluster_id), Origin::founded(members));
        origin.invited = others.iter().map(|member| member.id).collect();
        if plan.request.is_empty {
            tracing::warn!(number, "founding an empty cluster, as requested");
            return Ok((identity, origin));
        }
        tracing::info!(location = plan.location, "restoring the backup");
        let Exported { snapshot, point, revisions_behind } = self.export(plan, data_dir).await?;
        // Each number that the backup lacks may belong to a cluster that has served with a raised revision.
        let margins = (number - plan.saved_number.unwrap_or(0)).max(1).cast_signed();
        let margin = plan.request.bump_revision.unwrap_or(BUMP_MARGIN * margins);
        let mut options = RestoreOptions::new(snapshot, work_dir(data_dir).join(cluster_id.to_string()));
        options.bump_revision = Some(revisions_behind.saturating_add(margin));
        let founder = Founder::new(identity, origin.clone(), life::random(self.host));
        let runtime = tokio::runtime::Handle::current();
        let import = Host::REAL.blocking(move || runtime.block_on(::migrate::restore(&options, &founder)));
        let restored = import.await.map_err(|_| Error::Task { name: "restore", how: "panicked" })??;
        tracing::info!(point, keys = restored.keys, current_rev = restored.revision, "restored the backup");
        Ok((identity, origin))
    }
}

/// The directory for the temporary files of a restore.
fn work_dir(data_dir: &DataDir) -> PathBuf {
    data_dir.member.join("restoring")
}

fn clear(data_dir: &DataDir) -> Result<()> {
    let directory = work_dir(data_dir);
    if !directory.exists() {
        return Ok(());
    }
    fs::remove_dir_all(&directory).map_err(Error::io(format!("remove {}", directory.display())))
}

/// Gives the member the state that it has imported for this cluster, if any, and deletes the temporary files.
pub(super) fn place_state(data_dir: &DataDir, cluster_id: ClusterId) -> Result<()> {
    let imported = work_dir(data_dir).join(cluster_id.to_string()).join("member/state");
    if imported.exists() {
        rename(&imported, &data_dir.state)?;
    }
    clear(data_dir)
}

fn move_aside(old: &Path, number: u64) -> Result<()> {
    let mut aside = old.with_extension(format!("before-restore-{number}"));
    while aside.exists() {
        aside.as_mut_os_string().push("-again");
    }
    rename(old, &aside)?;
    tracing::warn!(directory = %aside.display(), "moved the old data aside");
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| durable::sync_name(to));
    renamed.map_err(Error::io(format!("rename {} to {}", from.display(), to.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_after_a_crash_takes_only_the_import_of_its_own_cluster() {
        for (stored, is_placed) in [(1, true), (2, false)] {
            let directory = tempfile::tempdir().unwrap();
            let data_dir = DataDir::open(directory.path()).unwrap();
            fs::create_dir_all(work_dir(&data_dir).join("1/member/state")).unwrap();
            place_state(&data_dir, ClusterId::new(stored)).unwrap();
            assert_eq!([data_dir.state.exists(), work_dir(&data_dir).exists()], [is_placed, false]);
        }
    }
}
