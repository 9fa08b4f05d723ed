//! Founds a cluster again from its continuous backup, as a part of [`--auto-join`](super::auto_join).
//!
//! [`policy`] decides each step, and [`Restorer`] carries it out.
//!
//! Users come from the restore point, but root gets the password of `--auth-root-password-file`. An unreachable backup
//! delays a restore or a bootstrap, but not a restart or the replacement of a member.
//!
//! # Why this is safe
//!
//! **There is one cluster, with one point.** A restore is a bootstrap, which needs every listed member without data. So
//! the old cluster has ended before the new one begins, wherever the operator interrupts or withdraws the request. Only
//! the first member imports the backup. The others get the state from their leader.
//!
//! **A request runs once.** The id of the new cluster contains the number of the request, and later restores keep the
//! highest number. Every data directory has the cluster id, also if its member joins later. The id is also in the names
//! of the backup's objects, which outlast the disks. A request is done if either has its number or a higher one.
//!
//! **A request replaces only older data.** The cluster id of a `snapshot restore` has no number. So such data records the
//! request under which it first runs, and its members tell that number to members that join.
//!
//! **A request that cannot complete changes nothing.** A member keeps its data in place until all listed members offer
//! the same restore, or the restored cluster runs. The first member offers it only after it has exported the point. A
//! late offer may move the data of a member too early, which costs availability but never creates a second cluster.
//!
//! **A request drops only the writes that it names.** A request without a revision may lie in a [gap] of the backup. So
//! each listed member compares its own data with the backup, and offers nothing while it has writes from that gap. No
//! member moves its data without the offers of all others, so the newest data decides. The comparison uses no message. It
//! stays true however long the process pauses: the process holds the directory's lock and serves nothing, and a backup
//! only grows at its end. A new process compares again, so a late offer never stands for the data that a member moves.
//!
//! **A request that can complete does.** A member repeats the comparison, so it goes on when the backup has saved the last
//! writes. Otherwise it logs a request with a revision, which needs no comparison. Empty and damaged data stop nothing.
//!
//! **A crash leaves no half state.** The founder imports into a directory with the name of the new cluster id, stores
//! its identity, and then [moves the state](place_state). A start without that identity discards the directory.

mod export;
mod gap;
pub(super) mod policy;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::{ClusterId, MemberId};
use config::Config;
use config::restore_request::RestoreRequest;
use datadir::data_dir::private_dir;
use datadir::{DataDir, Founder, LogOptions, MemberRecord, Origin, RestoreOptions, StoppedMember};
use host::Host;
use tokio::time::Instant;

use self::export::Exported;
use self::gap::BackupGap;
use self::policy::{MemberData, PeerState, RestoreAction, RestoreFacts, saved_number};
use crate::cluster::ids::{is_restored, request_number, restored_cluster_id};
use crate::error::{Error, Result};
use crate::member::{Identity, life};

/// How far the revision goes beyond the highest one of the backup. The cluster may have run on without its backup.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// The time between two listings of the backup, and the first pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Each failure doubles the pause up to this one, because an attempt may download the whole backup.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// What the founders restore.
#[derive(Clone, Debug)]
struct RestorePlan {
    request: RestoreRequest,
    location: String,
    /// The highest number in the cluster's own backup; `None` if that backup has no data.
    saved_number: Option<u64>,
}

/// Carries out the flags about the backup. Without those flags it does nothing.
pub(crate) struct Restorer<'a> {
    config: &'a Config,
    host: Host,
    request: RestoreRequest,
    /// The time to which a point such as `10m` refers.
    started: Duration,
    /// The data of this member, until it is moved aside.
    data: Option<MemberData>,
    /// The revision of that data, once a comparison has needed it.
    revision: Option<i64>,
    /// The last listing of the backup, with its time.
    listing: Option<(Instant, std::result::Result<Vec<u64>, String>)>,
    is_checked: bool,
    has_seen_data: bool,
    backoff: Duration,
}

impl<'a> Restorer<'a> {
    /// # Errors
    /// Fails if the flags are inconsistent.
    pub(crate) fn new(config: &'a Config, host: Host) -> Result<Self> {
        let request = RestoreRequest::parse(&config.restore_request)
            .map_err(|why| Error::config(format!("--restore-request {why}")))?;
        let has_backup = !config.backup_location.is_empty();
        let is_requested = request.number > 0;
        if (has_backup || is_requested) && !config.auto_join {
            return Err(Error::config("--backup-location and --restore-request need --auto-join"));
        }
        let needs_backup = is_requested && !request.is_empty && config.restore_from.is_empty();
        if needs_backup && !has_backup {
            return Err(Error::config("--restore-request needs --backup-location"));
        }
        Ok(Self {
            config,
            host,
            request,
            started: host.unix_time(),
            data: None,
            revision: None,
            listing: None,
            is_checked: false,
            has_seen_data: false,
            backoff: RETRY_INTERVAL,
        })
    }

    pub(super) const fn number(&self) -> u64 {
        self.request.number
    }

    /// The request as it was given. The founders must agree on it.
    pub(super) fn request_text(&self) -> &str {
        &self.config.restore_request
    }

    /// Whether the member waits with data that the request replaces.
    pub(super) const fn has_data(&self) -> bool {
        self.data.is_some()
    }

    pub(super) fn replaces(&self, data: MemberData) -> bool {
        data.is_replaced_by(&self.request)
    }

    /// The value of [`Origin::earlier_request`] for data of this cluster that runs for the first time.
    pub(super) fn earlier_request(&self, cluster: ClusterId) -> u64 {
        MemberData::first_run(cluster.get(), &self.request).earlier_request
    }

    /// Returns the next step of a member that has no data to serve.
    pub(super) async fn decide<'p>(
        &mut self,
        peers: &[PeerState<'p>],
        may_bootstrap: bool,
        is_first: bool,
    ) -> RestoreAction<'p> {
        let has_data = |peer: &PeerState<'_>| matches!(peer, PeerState::Waiting { has_data: true, .. });
        self.has_seen_data |= self.data.is_some() || peers.iter().any(has_data);
        let facts = RestoreFacts {
            request: &self.request,
            is_clone: !self.config.restore_from.is_empty(),
            data: self.data,
            peers,
            may_bootstrap,
            is_first,
            is_checked: self.is_checked,
            has_seen_data: self.has_seen_data,
        };
        if let Some(action) = policy::decide_without_backup(&facts) {
            return action;
        }
        if self.listing.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRY_INTERVAL) {
            let clusters = match self.config.backup_location.as_str() {
                "" => Ok(Vec::new()),
                location => Box::pin(export::clusters(location)).await,
            };
            self.listing = Some((Instant::now(), clusters));
        }
        policy::decide(&facts, self.listing.as_ref().and_then(|(_, listed)| listed.as_deref().ok()))
    }

    /// The clusters in the last listing of the backup.
    fn saved_clusters(&self) -> &[u64] {
        self.listing.as_ref().and_then(|(_, listed)| listed.as_deref().ok()).unwrap_or_default()
    }

    pub(super) fn listing_error(&self) -> String {
        let error = self.listing.as_ref().and_then(|(_, listed)| listed.as_ref().err());
        let is_directory = self.config.backup_location.starts_with('/');
        let hint = if is_directory { ". If the backup is on a share, mount it" } else { "" };
        format!("cannot list the backup, which may have data: {}{hint}", error.map_or("", String::as_str))
    }

    /// The lowest number that neither the backup nor the settings have.
    pub(super) fn next_number(&self) -> u64 {
        self.request.number.max(saved_number(self.saved_clusters()).unwrap_or(0)) + 1
    }

    /// What the operator can do while all listed members are empty, and no request applies to them.
    pub(super) fn choices(&self) -> String {
        let Config { backup_location, restore_from, .. } = self.config;
        let clusters = self.saved_clusters();
        let is_done = saved_number(clusters) >= Some(self.request.number);
        let unused = match (self.request.number, self.request.cluster) {
            (0, _) => String::new(),
            (number, Some(named)) if !is_done => {
                format!(", and request {number} names cluster {named:x}, which was not saved there")
            }
            (number, _) => format!(", and request {number} is done already"),
        };
        let Some(cluster) = clusters.iter().max_by_key(|cluster| request_number(**cluster)) else {
            return format!(
                "the backup is empty{unused}. Correct the backup location. If this is a copy of another cluster, remove \
                 the request"
            );
        };
        let command =
            |point: &str| self.command(&format!("{}{point}@cluster={cluster:x}", self.next_number()));
        format!(
            "the backup has data{unused}. If this is a copy of another cluster, give it its own backup location first, or it \
             will write into {backup_location}. To restore the newest point of {}, {}. To begin empty, {}",
            export::printable(if restore_from.is_empty() { backup_location } else { restore_from }),
            command(""),
            command("@empty"),
        )
    }

    /// How the operator makes a request.
    fn command(&self, request: &str) -> String {
        match self.config.restore_hint.as_str() {
            "" => format!("restart every member with ETCD_RESTORE_REQUEST={request}"),
            hint => format!("run `{}`", hint.replace("{}", request)),
        }
    }

    fn plan(&self) -> RestorePlan {
        let Config { backup_location, restore_from, .. } = self.config;
        let location = if restore_from.is_empty() { backup_location } else { restore_from }.clone();
        RestorePlan {
            request: self.request.clone(),
            location,
            saved_number: saved_number(self.saved_clusters()),
        }
    }

    /// Logs a failure, and pauses.
    pub(super) async fn back_off(&mut self, reason: &str) {
        tracing::warn!(reason, "cannot restore the backup; trying again");
        tokio::time::sleep(self.backoff).await;
        self.backoff = (2 * self.backoff).min(BACKOFF_MAX);
    }

    /// Returns the data directory and the id of the member, if the request replaces its data.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read or written.
    pub(super) fn open_old_data(&mut self) -> Result<Option<(DataDir, MemberId)>> {
        let config = self.config;
        let number = self.request.number;
        if number == 0 || datadir::data_dir::state_dir(&config.data_dir)?.is_none() {
            return Ok(None);
        }
        // A restore also replaces diverged data.
        let data_dir = DataDir::open_to_force(&config.data_dir)?;
        let Some(identity) = data_dir.identity()? else { return Ok(None) };
        let cluster = identity.cluster_id.get();
        let mut origin = data_dir.origin()?;
        place_state(&data_dir, identity.cluster_id)?;
        // Only the offline tools write a state without a log.
        let has_run = data_dir.has_had_log() || data_dir.log(config.wal_dir.as_deref()).exists();
        let is_imported = !has_run && data_dir.state.exists() && !origin.joined && !is_restored(cluster);
        if is_imported && origin.earlier_request < self.earlier_request(identity.cluster_id) {
            origin.earlier_request = number;
            data_dir.remember(identity, &origin)?;
        }
        let data = MemberData { cluster, earlier_request: origin.earlier_request };
        if self.replaces(data) && !config.force_new_cluster {
            self.data = Some(data);
            return Ok(Some((data_dir, identity.member_id)));
        }
        let next_number = number.max(data.last_request()) + 1;
        let next_request = format!("{next_number}@cluster={cluster:x}");
        if data.last_request() >= number {
            tracing::info!(number, next_number, next_request, "the restore request is done already");
        } else if !self.replaces(data) {
            tracing::warn!(number, next_request, "the restore request names another cluster, and is ignored");
        }
        Ok(None)
    }

    /// Compares the member's data with the backup. The first member also exports the point. Pauses after a failure.
    pub(super) async fn check_backup(&mut self, data_dir: &DataDir, is_first: bool) {
        let plan = self.plan();
        tracing::info!(
            location = export::printable(&plan.location),
            "checking the backup before the data is moved aside"
        );
        let mut checked = Box::pin(self.compare(&plan, data_dir)).await;
        if checked.is_ok() && is_first {
            checked = self.export(&plan, data_dir).await.map(drop);
        }
        match checked.and(clear(data_dir)) {
            Ok(()) => {
                self.is_checked = true;
                self.backoff = RETRY_INTERVAL;
            }
            Err(error) => self.back_off(&format!("{error}. The data of this member is unchanged")).await,
        }
    }

    /// Fails if this member has writes that the request asks for, and that the backup lacks.
    async fn compare(&mut self, plan: &RestorePlan, data_dir: &DataDir) -> Result<()> {
        let Some(MemberData { cluster, .. }) = self.data.filter(|_| plan.request.revision.is_none()) else {
            return Ok(());
        };
        let (ranges, time) = export::survey(self.config, plan, self.started).await.map_err(Error::Config)?;
        // A clone gives up its own data on purpose.
        let is_clone =
            !self.config.restore_from.is_empty() && ranges.iter().all(|[from, _]| from.cluster != cluster);
        let Some(gap) = BackupGap::find(&ranges, time, cluster).filter(|_| !is_clone) else { return Ok(()) };
        let found = match self.revision {
            Some(revision) => Ok(revision),
            None => self.read_revision(data_dir).await,
        };
        self.revision = found.as_ref().ok().copied();
        let own = match found {
            Ok(revision) if !gap.drops(revision) => return Ok(()),
            Ok(revision) => format!("this member has later writes, up to revision {revision}"),
            Err(error) => format!("this member may have later writes, but cannot read its data: {error}"),
        };
        let BackupGap { before, after, .. } = gap;
        let mut extent = match after {
            Some(after) => format!("has no time between {} and {}", before.text, after.text),
            None => format!("ends with {}", before.text),
        };
        let mut choice = "To discard them";
        if before.timed_revision < before.revision {
            extent = format!("{extent}, but a time reaches only revision {}", before.timed_revision);
            choice = "To restore the last saved revision instead";
        }
        let mut older = format!("{}@to-revision={}@chain={}", self.number(), before.revision, before.chain);
        let is_kept = |option: &&str| {
            ["bump-revision=", "skip-hash-check"].iter().any(|start| option.starts_with(start))
        };
        older.extend(self.request_text().split('@').filter(is_kept).flat_map(|option| ["@", option]));
        Err(Error::Config(format!(
            "the backup {extent}, and {own}. To keep those writes, remove the request from every member. {choice}, {}",
            self.command(&format!("{older}@cluster={cluster:x}"))
        )))
    }

    /// The revision of the member's data, including the end of its log; 0 if the data is damaged. This reads a copy, for
    /// which the member needs about as much space as for the restored state.
    async fn read_revision(&self, data_dir: &DataDir) -> Result<i64> {
        let member = data_dir.member.clone();
        let scratch = work_dir(data_dir);
        let mut options = LogOptions::default();
        options.allow_loss = true;
        clear(data_dir)?;
        private_dir(&scratch)?;
        let runtime = tokio::runtime::Handle::current();
        let read = Host::REAL.blocking(move || {
            let stopped = runtime.block_on(StoppedMember::read_locked(&member, &options, &scratch));
            stopped.map(|stopped| stopped.reader().revision())
        });
        match read.await.map_err(|_| Error::Task { name: "restore", how: "panicked" })? {
            Err(datadir::Error::DataDir(error)) if !error.contains("No space left on device") => {
                tracing::warn!(
                    error,
                    "the data of this member is damaged, so it is not compared with the backup"
                );
                Ok(0)
            }
            read => Ok(read?),
        }
    }

    /// # Errors
    /// Fails if a directory cannot be renamed.
    pub(super) fn move_data_aside(&mut self, data_dir: &DataDir) -> Result<()> {
        self.data = None;
        // The log goes first, because only the identity tells the next start that the log is old.
        let log = self.config.wal_dir.as_ref().map(|dir| dir.join("log")).filter(|log| log.exists());
        log.iter().chain([&data_dir.member]).try_for_each(|old| move_aside(old, self.request.number))
    }

    async fn export(&self, plan: &RestorePlan, data_dir: &DataDir) -> Result<Exported> {
        let directory = work_dir(data_dir);
        clear(data_dir)?;
        private_dir(&directory)?;
        Box::pin(export::export(self.config, plan, self.started, &directory)).await.map_err(Error::Config)
    }

    /// Prepares a cluster whose only member is the founder with the id `own`.
    ///
    /// # Errors
    /// Fails if the backup cannot be read or imported. The call can be repeated.
    pub(super) async fn found(
        &self,
        data_dir: &DataDir,
        own: u64,
        founders: Vec<MemberRecord>,
    ) -> Result<(Identity, Origin)> {
        let plan = &self.plan();
        let number = plan.request.number;
        let cluster_id = ClusterId::new(restored_cluster_id(number, self.host.random()));
        let (members, others): (Vec<_>, Vec<_>) = founders.into_iter().partition(|member| member.id == own);
        let identity = Identity::new(MemberId::new(own), cluster_id);
        let mut origin = Origin::founded(members);
        origin.invited = others.iter().map(|member| member.id).collect();
        if plan.request.is_empty {
            tracing::warn!(number, "founding an empty cluster, as requested");
            return Ok((identity, origin));
        }
        tracing::info!(location = export::printable(&plan.location), "restoring the backup");
        let Exported { snapshot, point, revisions_behind, revisions_behind_clock } =
            self.export(plan, data_dir).await?;
        // Each number that the backup lacks may belong to a cluster that has served with a raised revision.
        let margins = (number - plan.saved_number.unwrap_or(0)).max(1).cast_signed();
        let bump = match plan.request.bump_revision {
            Some(margin) => revisions_behind.saturating_add(margin),
            None => revisions_behind.saturating_add(BUMP_MARGIN * margins).max(revisions_behind_clock),
        };
        let mut options = RestoreOptions::new(snapshot, work_dir(data_dir).join(cluster_id.to_string()));
        options.bump_revision = Some(bump);
        let founder = Founder::new(identity, origin.clone(), life::random(self.host));
        let runtime = tokio::runtime::Handle::current();
        let import = Host::REAL.blocking(move || runtime.block_on(datadir::restore(&options, &founder)));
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
