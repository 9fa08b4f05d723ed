//! Keeps a process from writing to a location that another cluster holds, as when old hosts boot after a restore.
//!
//! A process checks the location before its first write. It checks again whenever it may have missed the arrival of another
//! cluster: it has lost its source or its store, or was paused. If a cluster has arrived, the open chain must not go on,
//! because the newcomer would then count as a [copy](super::neighbours). The process starts over instead.
//!
//! A store has no locks, so two processes that start together may both pass. The retention's listing then ends one of them.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;

use super::audit::{Audit, Tail};
use super::jobs::Jobs;
use super::neighbours::{Neighbours, last_sign, rivals};
use super::policy::last_segment;
use crate::catalog::Chain;
use crate::choice::SILENCE_MILLIS;
use crate::name::ChainId;
use crate::{Catalog, Error, Result, times};

/// What a process knows about its right to the location.
#[derive(Debug)]
pub(super) struct Tenure {
    /// After this many milliseconds without a saved or audited observation, the process has been away.
    absence_millis: i64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The last time at which the process held the location. A cluster that began earlier did not replace its cluster.
    present: i64,
    /// The chains of the last listing.
    known: BTreeSet<ChainId>,
    /// The first snapshot of another cluster that began while the process was away: its time, and the cluster.
    arrival: Option<(i64, u64)>,
    /// Whether the first check has passed.
    is_admitted: bool,
    /// Whether a link has found that the source is a standby, or has been one. Such a source is never refused.
    has_been_standby: bool,
}

impl Tenure {
    /// `outline` was listed after the time `listed`.
    pub(super) fn new(outline: &Catalog, listed: i64, absence: Duration) -> Self {
        let known = outline.chains.iter().map(|chain| chain.id).collect();
        let state =
            State { present: listed, known, arrival: None, is_admitted: false, has_been_standby: false };
        Self { absence_millis: times::millis(absence), state: Mutex::new(state) }
    }

    pub(super) fn note_standby(&self) {
        self.state.lock().has_been_standby = true;
    }

    pub(super) fn has_been_standby(&self) -> bool {
        self.state.lock().has_been_standby
    }

    /// Notes that the store has responded while the process had an observation of this time. Only a check ends an absence.
    pub(super) fn renew(&self, observed: i64) {
        let mut state = self.state.lock();
        if !self.is_absent(&state) {
            state.present = state.present.max(observed);
        }
    }

    fn is_absent(&self, state: &State) -> bool {
        (times::now() - state.present).abs() > self.absence_millis
    }

    fn needs_check(&self) -> bool {
        let state = self.state.lock();
        !state.has_been_standby && state.arrival.is_none() && (!state.is_admitted || self.is_absent(&state))
    }

    /// Fails if another cluster has arrived before this time. Earlier records are still worth saving.
    pub(super) fn covers(&self, time: i64) -> Result<()> {
        match self.state.lock().arrival {
            Some((began, cluster)) if began < time => Err(Error::Overtaken(cluster)),
            _ => Ok(()),
        }
    }

    /// Takes the chains of other clusters from a listing, and returns whether one has arrived during an absence.
    fn has_arrival(&self, outline: &Catalog, cluster: u64) -> bool {
        let mut state = self.state.lock();
        let unknown = outline
            .chains
            .iter()
            .filter(|chain| chain.id.cluster != cluster && !state.known.contains(&chain.id));
        let arrivals = unknown.map(|chain| (chain.begin_time(), chain.id.cluster));
        let arrival = arrivals.filter(|(began, _)| *began > state.present).chain(state.arrival).min();
        state.arrival = arrival;
        state.known.extend(outline.chains.iter().map(|chain| chain.id));
        arrival.is_some()
    }
}

impl Jobs {
    /// Fails unless this process may save what it has observed in a cluster up to a time.
    pub(super) async fn confirm_tenure(&self, cluster: u64, time: i64) -> Result<()> {
        if self.tenure.needs_check() {
            self.check_location(cluster, &self.backup.store.chains().await?).await?;
        }
        self.tenure.covers(time)
    }

    /// An audit that also confirms and renews the tenure. `observed` is the last observation, if the source is followed.
    pub(super) async fn audit_in_tenure(&mut self, tail: Tail, observed: Option<i64>) -> Result<Audit> {
        let Some(time) = observed else { return self.audit(tail).await };
        self.confirm_tenure(tail.end.chain.cluster, time).await?;
        let audit = self.audit(tail).await?;
        self.tenure.renew(time);
        Ok(audit)
    }

    /// Looks for other clusters. `chains` are those in the store; they mostly save the listing of all objects.
    pub(super) async fn check_location(&self, cluster: u64, chains: &[ChainId]) -> Result<()> {
        let is_admitted = self.tenure.state.lock().is_admitted;
        let is_news = |id: &ChainId| !is_admitted || !self.tenure.state.lock().known.contains(id);
        if chains.iter().any(|id| id.cluster != cluster && is_news(id)) {
            loop {
                let outline = self.backup.store.outline().await?;
                if self.tenure.has_arrival(&outline, cluster) {
                    return Ok(());
                }
                if is_admitted {
                    break;
                }
                let Some(pause) = self.admit(&outline, cluster).await? else { break };
                tokio::time::sleep(pause).await;
            }
        }
        let mut state = self.tenure.state.lock();
        state.present = times::now();
        state.is_admitted = true;
        Ok(())
    }

    /// Judges a process that starts. Returns a pause if another backup has just stopped, and so may be restarting.
    async fn admit(&self, outline: &Catalog, cluster: u64) -> Result<Option<Duration>> {
        let now = times::now();
        Neighbours::find(outline, None, now).admit(cluster, self.backup.store.location())?;
        // A cluster without a chain may be the successor of all others.
        let Some(own) = outline.chains.iter().rfind(|chain| chain.id.cluster == cluster) else {
            return Ok(None);
        };
        let mut longest = None;
        for rival in rivals(outline, own, now) {
            let hold = self.hold_of(rival).await?;
            let left = hold - now.saturating_sub(last_sign(rival)).max(0);
            if left > 0 {
                let other = rival.id.cluster;
                self.monitor
                    .info(&format!("waiting {left} ms for a restart of the backup of cluster {other:x}"));
                longest = longest.max(Some(Duration::from_millis(left.unsigned_abs())));
            }
        }
        Ok(longest)
    }

    /// For how many milliseconds after its stop the writer of a chain keeps the location. Fails with [`Error::Occupied`]
    /// unless the writer has stopped.
    pub(super) async fn hold_of(&self, rival: &Chain) -> Result<i64> {
        let last = last_segment(&self.backup, rival).await?;
        let hold =
            last.filter(|last| last.name.until == rival.last_time()).and_then(|last| last.header.hold_millis);
        hold.map(|millis| millis.clamp(0, SILENCE_MILLIS)).ok_or_else(|| {
            Error::Occupied(format!(
                "{} is the backup of cluster {:x}, which was last saved at {}; give this cluster its own location, or \
                 stop the other backup. If that backup was killed, the location is free from {}",
                self.backup.store.location(),
                rival.id.cluster,
                times::format(rival.last_time()),
                times::format(last_sign(rival).saturating_add(SILENCE_MILLIS)),
            ))
        })
    }
}
