//! Decides by the data directory how a member with `ETCD_TAKEOVER_FROM` starts.
//!
//! | directory | the member |
//! |---|---|
//! | of etcd-rs | starts as without the variables, or as a parent of etcd-rs if `ETCD_TAKEOVER_TO` is `etcd` |
//! | of etcd | starts as a parent of etcd; a directory that etcdutl has just restored is converted, as without the variables |
//! | swapped | waits for the decision of its attempt |
//! | empty | runs the program that its peers run, as their parents do |
//!
//! No line of this log has the level `fatal`, because some start scripts delete the data after such a line.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use config::flags::{self, TAKEOVER_VARIABLES};
use config::{ClusterState, Config, LogOutput, logging};
use datadir::MemberRecord;
use datadir::takeover::{Contents, Layout, LockedEtcd, Record, Store, flushed_members};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::child::{self, Binary, Child};
use super::etcd::Etcd;
use super::obstacles::{self, DataCheck};
use super::parent::{BY_HAND, Parent, REMINDER, Setup, held_back};
use super::peers::{Found, Peers, Running};
use super::protocol::{Prepared, Protocol};
use super::settings::{Settings, named_values};
use super::status::{Stage, Status};
use crate::cluster::bootstrap::InitialCluster;
use crate::transport::security::Security;

/// A rollback only waits until a rolling restart has ended.
const ROLLBACK_DELAY_MAX: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);

/// The error ends the process.
type Outcome = Result<ExitCode, String>;

/// Runs this process as a parent. Returns `None` if it is an ordinary member.
pub(crate) fn run() -> Option<ExitCode> {
    let settings = Settings::of_process()?;
    let start = flags::config_from_process()?.map(|config| {
        let layout = Layout { data_dir: config.data_dir.clone(), wal_dir: config.wal_dir.clone() };
        (layout.contents(), config, layout)
    });
    if matches!(start, Ok((Ok(Contents::Data(Store::EtcdRs)), ..))) && settings.target == Ok(Store::EtcdRs) {
        // A rollback that was killed and then withdrawn may have left a copy of the settings.
        if let Ok((_, config, _)) = &start {
            super::trial::clear(&config.data_dir);
        }
        return None;
    }
    // etcd would fail on this directory with a fatal line.
    if start.is_err()
        && named_values("data-dir").iter().any(|dir| Path::new(dir).join("member/FORMAT").exists())
    {
        return None;
    }
    let mut log = start.as_ref().map(|(_, config, _)| config.clone()).unwrap_or_default();
    // Only the child may rotate a file.
    if std::mem::take(&mut log.enable_log_rotation) {
        log.log_outputs = vec![LogOutput::Stderr];
    }
    // After an error, the log goes to standard error.
    drop(logging::init(&log));
    let running = Box::pin(async {
        match start {
            Ok((contents, config, layout)) => {
                let contents = contents.map_err(|error| error.to_string())?;
                Box::pin(Start { settings, config, layout }.run(contents)).await
            }
            Err(error) => {
                let why = error.to_string();
                let why = format!("etcd-rs rejects the settings: {}", why.lines().next().unwrap_or_default());
                only_etcd(
                    &Etcd::examine(&settings.etcd).map_err(|error| error.to_string())?,
                    &format!("{why}. Change them, and restart this member"),
                )
                .await
            }
        }
    });
    let outcome = run_until_exit(running).map_err(|error| error.to_string()).flatten();
    Some(outcome.unwrap_or_else(|error| {
        tracing::error!(error, "cannot start this member");
        ExitCode::FAILURE
    }))
}

/// Runs the future on a runtime that is never shut down. An abandoned conversion still uses the runtime's timers and sockets
/// on its own thread, and would panic.
fn run_until_exit<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(std::mem::ManuallyDrop::new(runtime).block_on(future))
}

struct Start {
    settings: Settings,
    config: Config,
    layout: Layout,
}

/// The cause and the remedy if the peers do not list an empty member.
const UNKNOWN: &str = "this member has started without data. Restart it once it serves";

/// A member and its cluster, before the child runs.
struct Known {
    id: u64,
    cluster_id: u64,
    members: Vec<MemberRecord>,
    stage: Stage,
}

impl Start {
    async fn run(self, contents: Contents) -> Outcome {
        let security = Security::prepare(&self.config).map_err(|error| error.to_string());
        let is_empty = match contents {
            Contents::Undecided(record) => return Box::pin(self.undecided(record, security?)).await,
            Contents::Data(Store::EtcdRs) => {
                let known = self.know_etcd_rs();
                return Box::pin(self.roll_back(known, security)).await;
            }
            Contents::Data(Store::Etcd) => false,
            Contents::Empty => true,
        };
        let etcd = Etcd::examine(&self.settings.etcd).map_err(|error| error.to_string())?;
        let security = match security {
            Ok(security) => security,
            Err(why) => {
                return only_etcd(
                    &etcd,
                    &format!("{why}. Correct the TLS settings, and restart this member"),
                )
                .await;
            }
        };
        let known = if is_empty {
            let mut running = self.ask_peers(&Peers(Arc::clone(&security.dial))).await;
            let wants_etcd_rs = self.settings.target == Ok(Store::EtcdRs);
            let has_etcd_rs = running.iter().any(|peer| peer.store == Store::EtcdRs);
            // The guards against a second cluster apply to a start as etcd-rs.
            if wants_etcd_rs && (has_etcd_rs || running.is_empty()) {
                return Ok(as_ordinary_member());
            }
            if self.config.auto_join && self.settings.target == Ok(Store::Etcd) && has_etcd_rs {
                return Box::pin(self.join_first(&Peers(security.dial))).await;
            }
            if has_etcd_rs {
                running.retain(|peer| peer.store == Store::EtcdRs);
                let known = self.know_empty(running);
                return Box::pin(self.roll_back(known, Ok(security))).await;
            }
            self.know_empty(running).map(Some)
        } else {
            self.know_etcd()
        };
        match known {
            Ok(Some(known)) => {
                let child = new_child(&etcd)?;
                Ok(self.parent(known, Store::EtcdRs, &etcd, security, child).await.run().await)
            }
            Ok(None) => Ok(as_ordinary_member()),
            Err(why) => only_etcd(&etcd, &why).await,
        }
    }

    /// `None` if the member starts as without the variables.
    fn know_etcd(&self) -> Result<Option<Known>, String> {
        let data =
            LockedEtcd::open(&self.layout.data_dir, self.layout.wal_dir.as_deref()).map_err(|error| {
                format!("etcd's data cannot be read: {error}. Restart this member once etcd serves")
            })?;
        let is_rolled_back = self.layout.finished().is_some();
        if data.is_just_restored() && !is_rolled_back && self.settings.target == Ok(Store::EtcdRs) {
            return Ok(None);
        }
        // A greeting would lengthen the pause of a rollback.
        let stage = if data.is_just_restored() && is_rolled_back { Stage::Serving } else { Stage::Greeting };
        let id = data.identity().member_id.get();
        let cluster_id = data.identity().cluster_id.get();
        Ok(Some(Known { id, cluster_id, members: data.members(), stage }))
    }

    fn know_etcd_rs(&self) -> Result<Known, String> {
        let (identity, members) = flushed_members(&self.layout.data_dir)
            .map_err(|error| format!("{error}. Repair or replace this member"))?;
        let id = identity.member_id.get();
        Ok(Known { id, cluster_id: identity.cluster_id.get(), members, stage: Stage::Greeting })
    }

    fn is_own(&self, member: &MemberRecord) -> bool {
        member.peer_urls.iter().any(|url| self.config.initial_advertise_peer_urls.contains(url))
    }

    /// With `--auto-join`, etcd-rs draws the id of this member, which a parent needs. So it joins first, and the parent starts
    /// again.
    async fn join_first(&self, peers: &Peers) -> Outcome {
        tracing::warn!("this member joins as etcd-rs, and then restarts for the rollback");
        let mut child = Child::new(Binary::Own, true).map_err(|error| error.to_string())?;
        child.start().map_err(|error| format!("start etcd-rs: {error}"))?;
        let is_voter = |member: &MemberRecord| {
            self.is_own(member) && !member.is_learner && !member.client_urls.is_empty()
        };
        let urls = [&self.config.initial_advertise_peer_urls[..], &self.config.listen_peer_urls[..]].concat();
        loop {
            if let Ok(status) = tokio::time::timeout(RETRY, child.ended()).await {
                return Ok(child.exit_like(status));
            }
            if let Found::Running(own) = peers.find(&urls).await
                && own.members.iter().any(is_voter)
                && !child.is_ending
            {
                child.stop(REMINDER).await;
                return Ok(child.restart_parent().await);
            }
        }
    }

    fn know_empty(&self, running: Vec<Running>) -> Result<Known, String> {
        let is_own = |member: &&MemberRecord| self.is_own(member);
        let known = running.into_iter().find_map(|Running { cluster_id, members, .. }| {
            Some(Known { id: members.iter().find(is_own)?.id, cluster_id, members, stage: Stage::Greeting })
        });
        known.ok_or_else(|| UNKNOWN.to_owned())
    }

    /// Returns the listed peers that serve. A member that joins waits for one, and so does a member that finds a parent.
    async fn ask_peers(&self, peers: &Peers) -> Vec<Running> {
        let Ok(listed) = Box::pin(InitialCluster::listed(&self.config)).await else { return Vec::new() };
        let others = listed.by_name().filter(|(name, _)| *name != self.config.name);
        let others: Vec<Vec<String>> =
            others.map(|(_, urls)| urls.iter().map(ToString::to_string).collect()).collect();
        let joins = self.config.initial_cluster_state == ClusterState::Existing && !self.config.auto_join;
        let mut reminder = Instant::now();
        loop {
            let mut running = Vec::new();
            let mut waits = joins && !others.is_empty();
            for found in join_all(others.iter().map(|urls| peers.find(urls))).await {
                match found {
                    Found::Running(peer) => running.push(peer),
                    Found::Parent => waits = true,
                    Found::Silent => {}
                }
            }
            if !running.is_empty() || !waits {
                return running;
            }
            if Instant::now() >= reminder {
                tracing::info!(
                    "waiting for a member in --initial-cluster, to learn whether it runs etcd or etcd-rs"
                );
                reminder += REMINDER;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn roll_back(self, known: Result<Known, String>, security: Result<Security, String>) -> Outcome {
        let examine = || {
            self.settings.target.clone()?;
            Ok::<_, String>((
                known?,
                Etcd::examine(&self.settings.etcd).map_err(|error| error.to_string())?,
                security?,
            ))
        };
        match examine() {
            Ok((known, etcd, security)) => {
                let child = Child::new(Binary::Own, true).map_err(|error| error.to_string())?;
                Ok(self.parent(known, Store::Etcd, &etcd, security, child).await.run().await)
            }
            Err(reason) => {
                held_back(Store::Etcd, &format!("{reason}. If that is impossible, {BY_HAND}"));
                Ok(as_ordinary_member())
            }
        }
    }

    async fn parent(
        self,
        known: Known,
        target: Store,
        etcd: &Etcd,
        security: Security,
        child: Child,
    ) -> Parent {
        let Self { settings, config, layout } = self;
        let Known { id, cluster_id, members, stage } = known;
        let is_rolled_back = target == Store::EtcdRs && layout.finished().is_some();
        let keeps_rollback = settings.target == Ok(Store::Etcd) || !settings.is_explicit;
        let restore_tool = match settings.target {
            _ if is_rolled_back && keeps_rollback => Err("a rollback has created the data".to_owned()),
            Ok(wanted) if wanted == target => obstacles::at_start(&config, &layout, etcd, target).await,
            Ok(wanted) => {
                Err(format!("ETCD_TAKEOVER_TO is {wanted}. Without the variable, {target} takes over"))
            }
            Err(why) => Err(why),
        };
        let data_check = DataCheck::new(etcd.release, config.enable_v2, settings.is_explicit);
        // With a later stage of this flag, etcd 3.5 does not start on keys in its v2 store.
        let has_v2_store = etcd.release.has_v2_store()
            && named_values("v2-deprecation").iter().all(|stage| stage == "not-yet");
        let is_own = |record: &Record| {
            (record.target, record.member_id, record.cluster_id) == (target, id, cluster_id)
        };
        let record = layout.prepared().filter(is_own);
        let prepared =
            record.as_ref().map(|record| Prepared { attempt: record.attempt, log_end: record.log_end });
        let is_rollback = target == Store::Etcd;
        let finished = layout.finished().map_or(0, |record| record.attempt);
        let status = Status { id, cluster_id, is_rollback, finished, stage, ..Status::default() };
        let delay = match (is_rollback, members.len()) {
            (true, 1) => Duration::ZERO,
            (true, _) => settings.delay.min(ROLLBACK_DELAY_MAX),
            (false, _) => settings.delay,
        };
        let protocol = Protocol::new(status, delay, prepared);
        Parent::new(
            Setup {
                config,
                security,
                layout,
                target,
                members,
                record,
                restore_tool,
                data_check,
                has_v2_store,
                keeps_rollback,
            },
            protocol,
            child,
        )
    }

    async fn undecided(self, record: Record, security: Security) -> Outcome {
        let Self { settings, config, layout } = self;
        let target = record.target;
        let members = record.members.clone();
        let status = Status {
            id: record.member_id,
            cluster_id: record.cluster_id,
            is_rollback: target == Store::Etcd,
            attempt: record.attempt,
            members: members.iter().map(|member| member.id).collect(),
            ..Status::default()
        };
        let protocol = Protocol::undecided(status, settings.target.is_ok_and(|wanted| wanted != target));
        // This parent neither starts its child nor converts.
        let child = Child::new(Binary::Etcd(settings.etcd), false).map_err(|error| error.to_string())?;
        let setup = Setup {
            config,
            security,
            layout,
            target,
            members,
            record: Some(record),
            restore_tool: Err(String::new()),
            data_check: DataCheck::default(),
            has_v2_store: false,
            keeps_rollback: false,
        };
        Ok(Parent::new(setup, protocol, child).run().await)
    }
}

fn new_child(etcd: &Etcd) -> Result<Child, String> {
    Child::new(Binary::Etcd(etcd.path.clone()), etcd.survives_kill()).map_err(|error| error.to_string())
}

/// This process has set up its log and its signal handlers as a parent, so the member needs a new start.
fn as_ordinary_member() -> ExitCode {
    child::restart(&TAKEOVER_VARIABLES)
}

/// Runs etcd without any call to other members.
async fn only_etcd(etcd: &Etcd, reason: &str) -> Outcome {
    let mut child = new_child(etcd)?;
    child.start().map_err(|error| format!("start {}: {error}", etcd.path.display()))?;
    loop {
        held_back(Store::EtcdRs, reason);
        if let Ok(status) = tokio::time::timeout(REMINDER, child.ended()).await {
            return Ok(child.exit_like(status));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    /// Regression: process 1 got SIGTERM during a conversion, and the conversion panicked at its next timer.
    #[test]
    fn abandoned_work_can_still_use_a_timer() {
        let (resume, resumed) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        let abandon = async {
            let (start, started) = tokio::sync::oneshot::channel();
            drop(tokio::task::spawn_blocking(move || {
                start.send(()).unwrap();
                resumed.recv().unwrap();
                finish.send(tokio::time::sleep(REMINDER).now_or_never()).unwrap();
            }));
            started.await.unwrap();
        };
        run_until_exit(abandon).unwrap();
        resume.send(()).unwrap();
        assert_eq!(finished.recv(), Ok(None));
    }
}
