//! Keeps the old source of a primary fenced.
//!
//! An etcd-rs refuses `alarm disarm`. An etcd cannot refuse, so the guard raises a fence again. The guard looks first, and
//! then learns from a quorum that its own cluster still takes writes. A request that arrives after a later handover only
//! raises an obsolete fence, which this cluster disarms as a standby.
//!
//! An etcd drops its fence on `alarm disarm` and, before 3.6, whenever NOSPACE is raised or disarmed.
//!
//! Another cluster may get the URLs of the old source, and so its id, at any time. So each look must identify the old
//! source again: by a fence of this cluster, by its life, or by its [keys](key_sample). In doubt the guard only alerts.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdserverpb::AlarmType;
use api::internal::StandbyRecord;
use api::{LeaseId, MemberId, status};
use changes::Source;
use state::Life;
use state::standby::{Fence, Phase, SourceNotes};
use tokio::time::Instant;

use super::link::{REFUSED_PAUSE, check_cluster, is_refusal};
use super::promote::FORCED_RAISE;
use super::{RoleChange, Standby, key_sample, within};
use crate::cluster::ids::is_restored;
use crate::grpc::Failure;

/// The guard ends when the old source has not responded for this long.
const SILENCE_MAX: Duration = Duration::from_secs(24 * 3600);
/// A URL that leads to this cluster is skipped for this long. A name or a load balancer may lead to the old source again.
const OWN_URL_PAUSE: Duration = Duration::from_secs(600);

impl Standby {
    /// What is wrong with the old source, while it responds.
    pub(crate) fn breach(&self) -> Option<String> {
        let breach = self.breach.borrow().clone();
        breach.filter(|_| self.is_guarding(&self.record()))
    }

    fn is_guarding(&self, record: &StandbyRecord) -> bool {
        self.member.standby.old_source(record.generation).is_some()
    }

    /// Ends the guard on all members, for good. A member that lags learns that from a quorum before it fences.
    pub(crate) async fn forget(&self) -> Result<RoleChange, Failure> {
        let refusal =
            |reason: &str| Failure::precondition(format!("etcd-rs: cannot forget the source: {reason}"));
        let record = self.learn_role().await?;
        if record.phase() != Phase::Primary {
            return Err(refusal("this cluster is still its standby"));
        }
        let is_new = self.is_guarding(&record);
        if record.generation > 0 {
            let notes = SourceNotes { is_forgotten: true, ..SourceNotes::default() };
            self.propose(record.generation, notes.into_step()).await?;
        }
        Ok(RoleChange { is_new, revision: self.member.reader.revision() })
    }

    /// Watches the old source until it is gone, follows or is forgotten. `is_known` says whether this process has been
    /// in contact with it until now.
    pub(super) async fn guard(&self, record: &StandbyRecord, mut is_known: bool) {
        let Some(old) = self.member.standby.old_source(record.generation) else { return };
        let mut responded = Instant::now();
        let mut own_urls = BTreeMap::<&String, Instant>::new();
        for url in old.urls.iter().cycle().take_while(|_| self.is_guarding(record)) {
            let was_own = own_urls.get(url).is_some_and(|found| found.elapsed() < OWN_URL_PAUSE);
            let watched = async {
                let source = if was_own { None } else { self.connect_unless_own(url, record).await? };
                let Some(source) = source else {
                    if !was_own && own_urls.insert(url, Instant::now()).is_none() {
                        tracing::info!(url, "a URL of the old source leads to this cluster; skipping it");
                    }
                    return Err(Failure::precondition("the URL leads to this cluster"));
                };
                if source.cluster() != old.cluster_id && self.is_restored_primary(&source).await? {
                    responded = Instant::now();
                    self.alert(
                        "a cluster that was restored from a backup takes writes at the URLs of the old source; stop one \
                         of the two primaries, or run `standby forget` if they are unrelated"
                            .to_owned(),
                    );
                }
                check_cluster(source.cluster(), old.cluster_id)?;
                while self.is_guarding(record)
                    && within(self.request_timeout, self.inspect(&source, record, &mut is_known)).await?
                {
                    responded = Instant::now();
                    tokio::time::sleep(self.tick).await;
                }
                Ok::<_, Failure>(())
            };
            let Err(failure) = watched.await else { break };
            is_known = false;
            if is_refusal(&failure) {
                responded = Instant::now();
                self.alert(
                    "the old source refuses the credentials, so its fence is unknown; stop it, or run `standby forget`".to_owned(),
                );
                tokio::time::sleep(REFUSED_PAUSE).await;
            } else if responded.elapsed() > SILENCE_MAX {
                break;
            } else if responded.elapsed() > self.request_timeout {
                self.breach.send_replace(None);
            }
            tokio::time::sleep(self.tick).await;
        }
        self.breach.send_replace(None);
        tracing::info!("stopped watching the old source");
    }

    /// Connects to a URL of the old source. `None` if this cluster has taken that URL over, as after a migration on one host.
    async fn connect_unless_own(&self, url: &str, record: &StandbyRecord) -> Result<Option<Source>, Failure> {
        match self.link.dialer.connect(url).await {
            // Two clusters may have the same id.
            Ok(source) if source.cluster() == self.member.cluster_id.get() => {
                let is_own =
                    self.status_of(source.client()).await?.is_some_and(|status| status.tag == record.tag);
                Ok((!is_own).then_some(source))
            }
            // This cluster may refuse the credentials for the source.
            Err(_)
                if self
                    .member
                    .members
                    .list()
                    .iter()
                    .any(|member| member.client_ur_ls.iter().any(|own| own == url)) =>
            {
                Ok(None)
            }
            connected => connected.map(Some),
        }
    }

    /// A restore gives the old source another id and other revisions. Nothing then proves whose backup it has restored, so
    /// it is not fenced.
    async fn is_restored_primary(&self, source: &Source) -> Result<bool, Failure> {
        Ok(is_restored(source.cluster())
            && self.status_of(source.client()).await?.is_some_and(|status| status.role() == Role::Primary))
    }

    /// Checks and repairs the fence. Returns whether the cluster at the URL is still the old source.
    async fn inspect(
        &self,
        source: &Source,
        record: &StandbyRecord,
        is_known: &mut bool,
    ) -> Result<bool, Failure> {
        let last = record.final_revision;
        let revision = self.revision_without_raise(source, record).await?;
        let (fences, foreign): (Vec<_>, Vec<_>) =
            self.fences_of(source).await?.into_iter().partition(|fence| fence.tag == record.tag);
        let rivals: Vec<_> = foreign.iter().filter(|fence| **fence == Fence::seal(fence.tag)).collect();
        let has_rival = !rivals.is_empty();
        // After the fences, which a cluster drops when it begins to follow.
        if let Some(status) = self.status_of(source.client()).await?
            && (status.tag == record.tag || ![Role::Primary, Role::Fenced].contains(&status.role()))
        {
            return Ok(false);
        }
        let is_source = if !(last..last + FORCED_RAISE).contains(&revision) {
            Some(false)
        } else if fences.is_empty() {
            self.recognize(source, record, *is_known).await?
        } else {
            Some(true)
        };
        *is_known = is_source == Some(true);
        if is_source == Some(false) {
            tracing::warn!(revision, "a cluster with another history runs at the URLs of the old source");
            return Ok(false);
        }
        if !*is_known {
            self.alert(
                "a cluster without a fence runs at the URLs of the old source; if it is that source, stop it, and \
                 otherwise run `standby forget`"
                    .to_owned(),
            );
            return Ok(true);
        }
        let is_open = fences.is_empty() || ignores_fence(source).await?;
        // A rival tells a promotion from an attempt by the seal.
        let lacks_seal = (!source.is_etcd() || has_rival) && !fences.contains(&Fence::seal(record.tag));
        if !(is_open || lacks_seal || has_rival || revision > last)
            || self.learn_role().await?.generation != record.generation
            || !self.is_guarding(record)
            || !self.member.alarms.fences().is_empty()
        {
            return Ok(true);
        }
        if has_rival {
            self.alert("another standby of the old source was promoted, too; stop one of the two".to_owned());
        } else if revision > last {
            self.alert(format!(
                "the old source has the revisions {} to {revision}, which this cluster lacks; stop it",
                last + 1
            ));
        } else if is_open {
            self.alert("the old source was found without a working fence; stop it".to_owned());
        }
        if is_open && !fences.is_empty() {
            // Only the first alarm of a type takes effect. One member must not undo the repair of another.
            if !self.node.leadership().borrow().is_leader {
                return Ok(true);
            }
            for fence in foreign.iter().chain(&fences) {
                source.client().disarm(MemberId::new(fence.id()), AlarmType::Corrupt).await?;
            }
            self.seal(source).await?;
            for rival in rivals {
                source.client().raise_alarm(MemberId::new(rival.id()), AlarmType::Corrupt).await?;
            }
        } else if is_open || lacks_seal {
            self.seal(source).await?;
        }
        Ok(true)
    }

    /// The revision of a cluster, less what a forced start has added since the promotion. A rebuilt source is still the source.
    async fn revision_without_raise(&self, source: &Source, record: &StandbyRecord) -> Result<i64, Failure> {
        let revision = source.revision().await?;
        if revision <= record.final_revision {
            return Ok(revision);
        }
        let (life, _) = self.life_of(source, record.generation - 1).await?;
        let raise = Life::forced_raise(&life)
            .filter(|raise| (record.final_revision + 1..=revision).contains(&raise.end));
        Ok(raise.map_or(revision, |raise| raise.start + (revision - raise.end)))
    }

    /// Whether a cluster without a fence is the old source; `None` if nothing tells.
    async fn recognize(
        &self,
        source: &Source,
        record: &StandbyRecord,
        is_known: bool,
    ) -> Result<Option<bool>, Failure> {
        let followed = record.generation - 1;
        if let (_, Some(is_same)) = self.life_of(source, followed).await? {
            return Ok(Some(is_same));
        }
        let sample = match self.member.standby.notes(followed).sample {
            // An older version has promoted this cluster.
            None => self.sample(record.final_revision).await?,
            noted => noted,
        };
        // Every cluster was empty at revision 1. Without any data to compare, only the unbroken contact tells.
        match sample.filter(|sample| sample.revision > 1) {
            Some(sample) => key_sample::is_at(source, &sample).await,
            None => Ok(is_known.then_some(true)),
        }
    }

    /// Tells the old source that this cluster was promoted. That also fences it.
    pub(super) async fn seal(&self, source: &Source) -> Result<(), Failure> {
        let seal = MemberId::new(Fence::seal(self.record().tag).id());
        within(self.link.patience, source.client().raise_alarm(seal, AlarmType::Corrupt)).await?;
        tracing::info!(fence = %seal, "fenced the old source");
        Ok(())
    }

    fn alert(&self, problem: String) {
        if self.breach.send_replace(Some(problem.clone())).as_ref() != Some(&problem) {
            tracing::error!(problem, "two clusters may have taken writes");
        }
    }
}

/// Before 3.6, etcd enforces only the type of alarm that has changed last. A write without an effect shows that.
async fn ignores_fence(source: &Source) -> Result<bool, Failure> {
    if !(source.is_etcd() && source.is_before_3_6()) {
        return Ok(false);
    }
    match source.client().lease_revoke(LeaseId::NONE).await {
        Err(error) if error.is(status::CORRUPT) => Ok(false),
        Err(error) if !error.is(status::LEASE_NOT_FOUND) => Err(error.into()),
        _ => Ok(true),
    }
}
