//! The lessor: all leases of a member, and their expiry times while the member is primary.

mod lease_txn;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use api::LeaseId;
use backend::{Backend, Table, WriteTx};
use bytes::Bytes;
use prost::Message as _;

pub use self::lease_txn::LeaseTxn;
use crate::expiry_queue::ExpiryQueue;
use crate::lease::{Keys, Lease};
use crate::record::Record;
use crate::{Error, Result};

/// The maximum time to live, in seconds (285 years).
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// With this many leases or more, a new primary spreads their expiries.
const SPREAD_FROM: usize = 1000;

/// The maximum number of leases that expire within one second after they are spread.
const SPREAD_PER_SECOND: usize = 750;

/// Options of a lessor.
#[derive(Clone, Debug)]
pub struct Options {
    /// The minimum time to live; shorter ones are raised to it. It is rounded up to whole seconds and should
    /// be longer than an election.
    pub min_ttl: Duration,
    /// A lease that still exists this long after it was returned as expired is returned again;
    /// [`Duration::MAX`] for never.
    pub revoke_retry: Duration,
    /// The interval between checkpoints of a lease's remaining time. Leases with less time left get none.
    /// `None` disables checkpoints.
    pub checkpoint_interval: Option<Duration>,
}

/// etcd's values for the default election and heartbeat timeouts, and a checkpoint every five minutes.
impl Default for Options {
    fn default() -> Self {
        Self {
            min_ttl: Duration::from_secs(2),
            revoke_retry: Duration::from_secs(7),
            checkpoint_interval: Some(Duration::from_secs(300)),
        }
    }
}

/// The remaining time of a lease, as known to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// Whole seconds left; negative if the lease has expired and awaits its revocation.
    pub remaining_ttl: i64,
    /// The granted time to live in seconds.
    pub granted_ttl: i64,
    /// The attached keys in ascending order; empty unless requested.
    pub keys: Vec<Bytes>,
}

/// The remaining time of one lease. It is committed so that the next primary does not restart the lease with
/// its full time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The lease.
    pub id: LeaseId,
    /// Seconds left, rounded up; 0 removes the checkpoint.
    pub remaining_ttl: i64,
}

/// All leases of one member.
///
/// Every method takes `&self` and holds the one mutex only briefly: under it there is no I/O and no callback,
/// and records go into the caller's [`WriteTx`]. The replicated calls (`grant`, `revoke`, `checkpoint`,
/// `attach`, `detach`) come from the thread that applies entries, in log order. Their results do not depend
/// on `now`, only the primary's expiry times do. They are the same on every member with the same
/// [`Options::min_ttl`].
///
/// These calls take effect at once, even if the [`WriteTx`] is dropped. A caller whose transactions may fail uses
/// [`begin`](Self::begin).
#[derive(Debug)]
pub struct Lessor {
    options: Options,
    /// Guards the leases together with the queues that order them. No other lock is taken while it is held.
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    primary: bool,
    /// When the primary was paused, by the caller's clock.
    paused: Option<Duration>,
    /// The total length of earlier pauses since the promotion. Times in leases and queues are this much
    /// behind the caller's clock.
    behind: Duration,
    leases: HashMap<LeaseId, Lease>,
    /// The [memory](Lessor::key_memory_bytes) of the attached keys.
    key_bytes: usize,
    /// On the primary, every lease exactly once; on other members, empty.
    expiries: ExpiryQueue,
    /// On the primary, leases with much time left; on other members, empty.
    checkpoints: ExpiryQueue,
}

impl Lessor {
    /// Loads the leases. The member is not primary, and the caller has yet to attach the keys. So no key expires;
    /// [`open_primary`](Self::open_primary) does all three steps.
    ///
    /// # Errors
    /// The backend failed, or a record is corrupt.
    pub fn open(backend: &dyn Backend, options: Options) -> Result<Self> {
        let leases = load(backend, min_seconds(&options))?;
        Ok(Self { options, inner: Mutex::new(Inner { leases, ..Inner::default() }) })
    }

    /// Loads the leases of a store without other members, attaches these keys, and starts the expiry.
    ///
    /// # Errors
    /// As [`Lessor::open`].
    pub fn open_primary<K: AsRef<[u8]>>(
        backend: &dyn Backend,
        options: Options,
        keys: impl IntoIterator<Item = (LeaseId, K)>,
        now: Duration,
    ) -> Result<Self> {
        let lessor = Self::open(backend, options)?;
        lessor.attach_many(keys);
        lessor.promote(now, Duration::ZERO);
        Ok(lessor)
    }

    /// Replaces all leases by those in the backend, with these attached keys, for example after installing a
    /// snapshot. The member is not primary afterwards. The change is atomic: no caller sees leases without
    /// their keys.
    ///
    /// A key whose lease does not exist is ignored, as by [`attach_many`](Self::attach_many).
    ///
    /// # Errors
    /// As [`Lessor::open`]; the lessor is then unchanged.
    pub fn reset<K: AsRef<[u8]>>(
        &self,
        backend: &dyn Backend,
        keys: impl IntoIterator<Item = (LeaseId, K)>,
    ) -> Result<()> {
        let leases = load(backend, min_seconds(&self.options))?;
        let mut inner = Inner { leases, ..Inner::default() };
        inner.attach(keys);
        *self.lock() = inner;
        Ok(())
    }

    /// Grants a lease and returns its actual time to live, in seconds.
    ///
    /// # Errors
    /// [`Error::TtlTooLarge`], [`Error::Exists`], or [`Error::NotFound`] for id 0, which is not a valid
    /// lease.
    pub fn grant(&self, tx: &mut WriteTx, id: LeaseId, ttl_seconds: i64, now: Duration) -> Result<i64> {
        if id.is_none() {
            return Err(Error::NotFound(id));
        }
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(Error::TtlTooLarge(ttl_seconds));
        }
        let ttl = ttl_seconds.max(min_seconds(&self.options));
        let inner = &mut *self.lock();
        let now = inner.time(now);
        let Entry::Vacant(vacant) = inner.leases.entry(id) else { return Err(Error::Exists(id)) };
        let lease = vacant.insert(Lease::new(ttl, 0));
        save(tx, id, lease);
        if inner.primary {
            let expiry = now + lease.duration();
            lease.expiry = Some(expiry);
            inner.expiries.place(&mut lease.wake, expiry, id);
            inner.checkpoints.schedule(lease, id, now, self.options.checkpoint_interval);
        }
        inner.check();
        Ok(ttl)
    }

    /// Removes a lease. The caller deletes the returned keys, which are in ascending order, in the same
    /// transaction.
    ///
    /// # Errors
    /// [`Error::NotFound`].
    pub fn revoke(&self, tx: &mut WriteTx, id: LeaseId) -> Result<Vec<Bytes>> {
        let inner = &mut *self.lock();
        let mut lease = inner.leases.remove(&id).ok_or(Error::NotFound(id))?;
        inner.expiries.remove(&mut lease.wake, id);
        inner.checkpoints.remove(&mut lease.checkpoint_due, id);
        inner.check();
        tx.delete(Table::Lease, &Record::key(id));
        let keys = lease.keys.into_vec();
        inner.key_bytes -= keys.iter().map(|key| Self::key_memory_bytes(key)).sum::<usize>();
        Ok(keys)
    }

    /// An estimate of the memory of all leases, and of their copies of the attached keys.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_bytes(&self) -> (usize, usize) {
        let inner = self.lock();
        // The map is half empty after it has grown, and a leader has each lease in two queues.
        (inner.leases.len() * (2 * size_of::<Lease>() + 96), inner.key_bytes)
    }

    /// The memory of an attached key, with its places in the set and in the result of [`revoke`](Self::revoke).
    #[doc(hidden)]
    #[must_use]
    pub const fn key_memory_bytes(key: &[u8]) -> usize {
        key.len() + 64
    }

    /// Whether the lease exists; a put checks this.
    #[must_use]
    pub fn contains(&self, id: LeaseId) -> bool {
        self.lock().leases.contains_key(&id)
    }

    /// Attaches a copy of a key to a lease. The caller must [detach](Self::detach) the key from its previous
    /// lease, which the store knows.
    ///
    /// # Errors
    /// [`Error::NotFound`].
    pub fn attach(&self, id: LeaseId, key: &[u8]) -> Result<()> {
        let inner = &mut *self.lock();
        if inner.leases.get_mut(&id).ok_or(Error::NotFound(id))?.keys.insert(key) {
            inner.key_bytes += Self::key_memory_bytes(key);
        }
        Ok(())
    }

    /// Attaches many keys to their leases under one lock, at startup. A key whose lease does not exist is
    /// ignored: old versions of etcd have left such keys, and they are served as keys without a lease.
    pub fn attach_many<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = (LeaseId, K)>) {
        self.lock().attach(keys);
    }

    /// Detaches a key from a lease. Does nothing if there is no such lease or the key is not attached to it.
    pub fn detach(&self, id: LeaseId, key: &[u8]) {
        let inner = &mut *self.lock();
        if inner.leases.get_mut(&id).is_some_and(|lease| lease.keys.remove(key)) {
            inner.key_bytes -= Self::key_memory_bytes(key);
        }
    }

    /// The keys of a lease in ascending order; `None` if the lease does not exist. Works on every member.
    #[must_use]
    pub fn keys(&self, id: LeaseId) -> Option<Vec<Bytes>> {
        self.lock().leases.get(&id).map(|lease| lease.keys.to_vec())
    }

    /// Restarts the full time to live of a lease and returns it in seconds. This call is
    /// performance-critical: under the lock it costs one hash lookup and one store.
    ///
    /// # Errors
    /// [`Error::NotPrimary`]; [`Error::NotFound`]; [`Error::Expired`] if the lease has expired, even if it is
    /// not revoked yet; [`Error::Checkpointed`] if a checkpoint of 0 must be committed first.
    pub fn renew(&self, id: LeaseId, now: Duration) -> Result<i64> {
        self.renew_queued(id, now, now)
    }

    /// Like [`renew`](Self::renew), for a renewal that has waited since `called`. The lease must have been alive then.
    ///
    /// # Errors
    /// As [`renew`](Self::renew).
    pub fn renew_queued(&self, id: LeaseId, called: Duration, now: Duration) -> Result<i64> {
        let inner = &mut *self.lock();
        let called = inner.time(called);
        let now = inner.running_time(now).ok_or(Error::NotPrimary)?;
        let lease = inner.leases.get_mut(&id).ok_or(Error::NotFound(id))?;
        if lease.is_expired(called) {
            return Err(Error::Expired(id));
        }
        if lease.remaining_ttl > 0 {
            return Err(Error::Checkpointed(id));
        }
        let expiry = now + lease.duration();
        lease.expiry = Some(expiry);
        // A renewal can make the lease due earlier only after a promotion, which may have granted more than
        // the full time to live.
        if lease.wake.is_none_or(|wake| expiry < wake) {
            inner.expiries.place(&mut lease.wake, expiry, id);
        }
        if lease.checkpoint_due.is_none() {
            inner.checkpoints.schedule(lease, id, now, self.options.checkpoint_interval);
        }
        Ok(lease.ttl)
    }

    /// Makes this member the primary when it becomes leader. Each lease gets the remaining time of its last
    /// checkpoint, or else its full time to live, plus `extend` for the time without a leader. With 1000
    /// leases or more, expiries are delayed so that at most 750 leases expire in any second.
    pub fn promote(&self, now: Duration, extend: Duration) {
        let inner = &mut *self.lock();
        inner.demote();
        inner.primary = true;
        let mut turns: Vec<(Duration, LeaseId)> =
            inner.leases.iter().map(|(id, lease)| (now + extend + lease.owed(), *id)).collect();
        turns.sort_unstable();
        spread(&mut turns);
        for (expiry, id) in &turns {
            let lease = inner.leases.get_mut(id).expect("the ids come from this map");
            lease.expiry = Some(*expiry);
            lease.wake = Some(*expiry);
            inner.checkpoints.schedule(lease, *id, now, self.options.checkpoint_interval);
        }
        inner.expiries.fill(turns.into_iter());
        inner.check();
    }

    /// Ends this member's role as primary when it loses leadership. Its leases do not expire until a member
    /// is promoted.
    pub fn demote(&self) {
        self.lock().demote();
    }

    /// Stops the expiry of leases while the primary cannot confirm that it still leads. Until
    /// [`resume`](Self::resume) it answers as if it were not primary, but keeps its state. Does nothing on
    /// other members.
    pub fn pause(&self, now: Duration) {
        let inner = &mut *self.lock();
        if inner.keeps_time() {
            inner.paused = Some(now);
        }
    }

    /// Ends a pause: each lease has as much time left as before it, and a lease that was returned as expired
    /// stays expired. Returns whether this member is primary.
    #[must_use]
    pub fn resume(&self, now: Duration) -> bool {
        let inner = &mut *self.lock();
        if let Some(since) = inner.paused.take() {
            inner.behind += now.saturating_sub(since);
        }
        inner.primary
    }

    /// Whether this member is primary and not paused.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.lock().keeps_time()
    }

    /// Returns up to `limit` expired leases, the longest expired first, for the server to revoke through the
    /// log. A lease that still exists after [`Options::revoke_retry`] is returned again. Costs O(log n) per
    /// returned lease.
    #[must_use]
    pub fn expired(&self, now: Duration, limit: usize) -> Vec<LeaseId> {
        self.expired_unless(now, limit, |_| false)
    }

    /// Like [`expired`](Self::expired), but renews the due leases that the caller keeps alive.
    #[doc(hidden)]
    #[must_use]
    pub fn expired_unless(
        &self,
        now: Duration,
        limit: usize,
        is_kept: impl Fn(LeaseId) -> bool,
    ) -> Vec<LeaseId> {
        let inner = &mut *self.lock();
        let Some(now) = inner.running_time(now) else { return Vec::new() };
        let Inner { leases, expiries, .. } = inner;
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some(id) = expiries.due(now)
        {
            let lease = leases.get_mut(&id).expect("a queued lease exists");
            let expiry = lease.expiry.expect("a queued lease has an expiry");
            // The lease was renewed after it was queued. Requeue it even if it is already due, to keep the
            // order.
            let next = if lease.wake.is_some_and(|wake| wake < expiry) {
                expiry
            } else if is_kept(id) {
                *lease.expiry.insert(now + lease.duration().max(Duration::from_nanos(1)))
            } else {
                expired.push(id);
                now.saturating_add(self.options.revoke_retry.max(Duration::from_nanos(1)))
            };
            expiries.place(&mut lease.wake, next, id);
        }
        expired
    }

    /// When to call [`expired`](Self::expired) next; no lease expires earlier.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Duration> {
        let inner = self.lock();
        if !inner.keeps_time() {
            return None;
        }
        inner.expiries.next().map(|next| next.saturating_add(inner.behind))
    }

    /// Returns up to `limit` due checkpoints. The server commits them and passes them to
    /// [`checkpoint`](Self::checkpoint).
    #[must_use]
    pub fn checkpoints_due(&self, now: Duration, limit: usize) -> Vec<Checkpoint> {
        let inner = &mut *self.lock();
        let Some(interval) = self.options.checkpoint_interval else { return Vec::new() };
        let Some(now) = inner.running_time(now) else { return Vec::new() };
        let Inner { leases, checkpoints, .. } = inner;
        let mut due = Vec::new();
        while due.len() < limit
            && let Some(id) = checkpoints.due(now)
        {
            let lease = leases.get_mut(&id).expect("a queued lease exists");
            let left = lease.expiry.expect("a queued lease has an expiry").saturating_sub(now);
            let seconds = ceil_seconds(left);
            let remaining_ttl = if seconds < lease.ttl { seconds } else { 0 };
            // Skip checkpoints that equal the recorded one, and leases that are about to be revoked.
            if !left.is_zero() && remaining_ttl != lease.remaining_ttl {
                due.push(Checkpoint { id, remaining_ttl });
            }
            if left > interval {
                checkpoints.place(&mut lease.checkpoint_due, now + interval, id);
            } else {
                checkpoints.remove(&mut lease.checkpoint_due, id);
            }
        }
        due
    }

    /// Records the remaining time of a lease; 0 means its full time to live. A lease that no longer exists is
    /// ignored. If the lease was renewed meanwhile, another checkpoint is due at once.
    pub fn checkpoint(&self, tx: &mut WriteTx, checkpoint: Checkpoint, now: Duration) {
        let inner = &mut *self.lock();
        let now = inner.time(now);
        let Some(lease) = inner.leases.get_mut(&checkpoint.id) else { return };
        lease.remaining_ttl = checkpoint.remaining_ttl.clamp(0, lease.ttl);
        save(tx, checkpoint.id, lease);
        if lease.remaining_ttl > 0 && lease.expiry.is_some_and(|expiry| now + lease.owed() < expiry) {
            // With this checkpoint, the next primary would end the lease earlier than its client was
            // promised.
            inner.checkpoints.place(&mut lease.checkpoint_due, now, checkpoint.id);
        } else if inner.primary && lease.checkpoint_due.is_none() {
            inner.checkpoints.schedule(lease, checkpoint.id, now, self.options.checkpoint_interval);
        }
    }

    /// Returns the remaining time of a lease, and its keys on request.
    ///
    /// # Errors
    /// [`Error::NotPrimary`]; [`Error::NotFound`].
    pub fn time_to_live(&self, id: LeaseId, now: Duration, with_keys: bool) -> Result<TimeToLive> {
        let inner = self.lock();
        let now = inner.running_time(now).ok_or(Error::NotPrimary)?;
        let lease = inner.leases.get(&id).ok_or(Error::NotFound(id))?;
        let expiry = lease.expiry.expect("a primary gives every lease an expiry");
        let remaining_ttl =
            if expiry >= now { floor_seconds(expiry - now) } else { -floor_seconds(now - expiry) };
        let keys = if with_keys { lease.keys.to_vec() } else { Vec::new() };
        Ok(TimeToLive { remaining_ttl, granted_ttl: lease.ttl, keys })
    }

    /// The granted TTL of a lease in seconds, if the lease exists. Every member knows it.
    pub fn granted_ttl(&self, id: LeaseId) -> Option<i64> {
        self.lock().leases.get(&id).map(|lease| lease.ttl)
    }

    /// All leases: on the primary by remaining time, shortest first; on other members by id.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        let mut leases: Vec<_> = self.lock().leases.iter().map(|(id, lease)| (lease.expiry, *id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// The leases that have a checkpoint, in the order of their ids.
    #[must_use]
    pub fn checkpointed(&self) -> Vec<LeaseId> {
        let inner = self.lock();
        let with_checkpoint = inner.leases.iter().filter(|(_, lease)| lease.remaining_ttl > 0);
        let mut ids: Vec<_> = with_checkpoint.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// The number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().leases.len()
    }

    /// Whether there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no thread panicked while it changed leases")
    }
}

impl Inner {
    fn keeps_time(&self) -> bool {
        self.primary && self.paused.is_none()
    }

    /// Converts the caller's clock to the time used in leases and queues, which stops during a pause.
    fn time(&self, now: Duration) -> Duration {
        self.paused.unwrap_or(now).saturating_sub(self.behind)
    }

    /// As [`time`](Self::time), but `None` if this member is not primary or is paused.
    fn running_time(&self, now: Duration) -> Option<Duration> {
        self.keeps_time().then(|| self.time(now))
    }

    fn attach<K: AsRef<[u8]>>(&mut self, keys: impl IntoIterator<Item = (LeaseId, K)>) {
        for (id, key) in keys {
            if self.leases.get_mut(&id).is_some_and(|lease| lease.keys.insert(key.as_ref())) {
                self.key_bytes += Lessor::key_memory_bytes(key.as_ref());
            }
        }
    }

    fn demote(&mut self) {
        self.primary = false;
        self.paused = None;
        self.behind = Duration::ZERO;
        self.expiries.clear();
        self.checkpoints.clear();
        self.leases.values_mut().for_each(|lease| {
            lease.expiry = None;
            lease.wake = None;
            lease.checkpoint_due = None;
        });
    }

    /// Checks the cheap invariants that hold between calls.
    fn check(&self) {
        let timed = if self.primary { self.leases.len() } else { 0 };
        assert_eq!(self.expiries.len(), timed, "a primary queues every lease once, others none");
        assert!(self.checkpoints.len() <= timed, "{} checkpoints for {timed} leases", self.checkpoints.len());
    }
}

impl ExpiryQueue {
    /// Schedules the next checkpoint of a lease that has more than one interval left.
    fn schedule(&mut self, lease: &mut Lease, id: LeaseId, now: Duration, interval: Option<Duration>) {
        if let Some(interval) = interval
            && lease.owed() > interval
        {
            self.place(&mut lease.checkpoint_due, now + interval, id);
        }
    }
}

/// Delays expiries, which are in ascending order, until no second has too many of them.
fn spread(turns: &mut [(Duration, LeaseId)]) {
    if turns.len() < SPREAD_FROM {
        return;
    }
    for i in SPREAD_PER_SECOND..turns.len() {
        let earliest = turns[i - SPREAD_PER_SECOND].0 + Duration::from_secs(1);
        turns[i].0 = turns[i].0.max(earliest);
    }
}

fn load(backend: &dyn Backend, min_ttl: i64) -> Result<HashMap<LeaseId, Lease>> {
    let mut leases = HashMap::new();
    let mut cursor = backend.scan(Table::Lease, &[], None)?;
    while let Some((key, value)) = cursor.next()? {
        let (id, record) = Record::parse(key, value)?;
        let ttl = record.ttl.clamp(min_ttl, MAX_TTL_SECONDS.max(min_ttl));
        leases.insert(id, Lease { keys: Keys::new(), ..Lease::new(ttl, record.remaining_ttl.clamp(0, ttl)) });
    }
    Ok(leases)
}

fn save(tx: &mut WriteTx, id: LeaseId, lease: &Lease) {
    let record = Record { id: id.get(), ttl: lease.ttl, remaining_ttl: lease.remaining_ttl };
    tx.put(Table::Lease, &Record::key(id), &record.encode_to_vec());
}

fn min_seconds(options: &Options) -> i64 {
    ceil_seconds(options.min_ttl)
}

fn floor_seconds(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

fn ceil_seconds(time: Duration) -> i64 {
    floor_seconds(time).saturating_add(i64::from(time.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(at: impl Iterator<Item = u64>) -> Vec<(Duration, LeaseId)> {
        at.zip(1..).map(|(ms, id)| (Duration::from_millis(ms), LeaseId::new(id))).collect()
    }

    #[test]
    fn few_leases_are_not_spread() {
        let mut few = turns((0..999).map(|_| 5000));
        spread(&mut few);
        assert!(few.iter().all(|(at, _)| *at == Duration::from_secs(5)));
    }

    #[test]
    fn at_most_750_leases_expire_in_any_second_and_none_earlier_than_before() {
        let patterns: [Box<dyn Fn(u64) -> u64>; 4] =
            [Box::new(|_| 60_000), Box::new(|i| i), Box::new(|i| i / 900 * 1000), Box::new(|i| i * 10)];
        for pattern in patterns {
            let before = turns((0..5000).map(pattern));
            let mut after = before.clone();
            spread(&mut after);
            assert!(after.is_sorted());
            assert!(before.iter().zip(&after).all(|(b, a)| a.0 >= b.0 && a.1 == b.1));
            for window in after.windows(SPREAD_PER_SECOND + 1) {
                assert!(window[SPREAD_PER_SECOND].0 - window[0].0 >= Duration::from_secs(1));
            }
        }
    }

    #[test]
    fn leases_that_expire_far_apart_are_not_delayed() {
        let before = turns((0..2000).map(|i| i * 2));
        let mut after = before.clone();
        spread(&mut after);
        assert_eq!(before, after, "500 per second are below the limit");
    }
}
