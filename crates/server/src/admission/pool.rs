//! A limited amount of memory or threads that connections share.
//!
//! A connection that holds nothing gets any amount that is free. It gets more only if it then holds at most as much
//! as stays free. So a connection takes at most half of a pool, a second connection a quarter, and a further one
//! finds room without waiting.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ConnectionId;
use super::fair_queue::{FairQueue, QueuePlace};

/// A pool. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    /// Never held while blocking.
    state: Arc<Mutex<PoolState>>,
}

#[derive(Debug, Default)]
struct PoolState {
    capacity: usize,
    used: usize,
    /// The amount of each connection that holds something.
    held: BTreeMap<ConnectionId, usize>,
    waiting: FairQueue<PoolWaiter>,
}

#[derive(Debug)]
struct PoolWaiter {
    granted: oneshot::Sender<()>,
    /// When the request arrived, or when its connection was last served after that.
    since: Instant,
}

/// A part of a pool, released when it is dropped.
#[derive(Debug)]
pub(crate) struct PoolPermit {
    pool: Pool,
    connection: ConnectionId,
    amount: usize,
    /// The capacity of the pool when the amount was requested.
    capacity: usize,
    /// The place in the queue, until the caller has learnt of the grant.
    place: Option<QueuePlace>,
}

impl PoolState {
    fn held(&self, connection: ConnectionId) -> usize {
        self.held.get(&connection).copied().unwrap_or(0)
    }

    /// Whether a connection that holds `held` may take `amount` more.
    fn allows(&self, held: usize, amount: usize) -> bool {
        self.capacity.checked_sub(self.used + amount).is_some_and(|free| held == 0 || held + amount <= free)
    }

    fn add(&mut self, connection: ConnectionId, amount: usize) {
        self.used += amount;
        *self.held.entry(connection).or_default() += amount;
    }

    fn subtract(&mut self, connection: ConnectionId, amount: usize) {
        self.used -= amount;
        match self.held(connection) - amount {
            0 => self.held.remove(&connection),
            rest => self.held.insert(connection, rest),
        };
    }

    /// The next request to grant. A connection that holds too much is passed over. A connection that holds nothing
    /// keeps its turn, because smaller requests could otherwise delay its request forever.
    fn next(&self) -> Option<(QueuePlace, usize)> {
        for (place, amount, _) in self.waiting.heads() {
            let held = self.held(place.connection);
            // The pool may have shrunk since the request.
            if self.allows(held, amount.min(self.capacity)) {
                return Some((place, amount));
            }
            if held == 0 {
                break;
            }
        }
        None
    }

    fn grant(&mut self) {
        while let Some((place, amount)) = self.next()
            && let Some(waiter) = self.waiting.serve(place)
        {
            self.add(place.connection, amount);
            if let Some(next) = self.waiting.head_mut(place.connection) {
                next.since = Instant::now();
            }
            // If the caller has just left, the drop of its permit releases the amount.
            let _is_awaited = waiter.granted.send(());
        }
    }
}

impl Pool {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { state: Arc::new(Mutex::new(PoolState { capacity: capacity.max(1), ..PoolState::default() })) }
    }

    /// Changes the capacity. Permits keep their amounts.
    pub(super) fn resize(&self, capacity: usize) {
        let mut state = self.state.lock();
        state.capacity = capacity.max(1);
        state.grant();
    }

    pub(super) fn capacity(&self) -> usize {
        self.state.lock().capacity
    }

    /// Waits for the turn of the connection, and takes `amount` or the whole pool, whichever is less.
    pub(crate) async fn acquire(&self, connection: ConnectionId, amount: usize) -> PoolPermit {
        let capacity = self.capacity();
        let amount = amount.min(capacity);
        let (granted, grant) = oneshot::channel();
        let place = {
            let mut state = self.state.lock();
            let place = state.waiting.push(connection, amount, PoolWaiter { granted, since: Instant::now() });
            state.grant();
            place
        };
        let mut permit = PoolPermit { pool: self.clone(), connection, amount, capacity, place: Some(place) };
        grant.await.expect("only the drop of its permit cancels a request");
        permit.place = None;
        permit
    }

    /// Takes `amount` at once, even if less is free.
    pub(super) fn overdraw(&self, connection: ConnectionId, amount: usize) -> PoolPermit {
        self.state.lock().add(connection, amount);
        PoolPermit { pool: self.clone(), connection, amount, capacity: self.capacity(), place: None }
    }

    /// Adds `more` for a request that already has `own`, if that needs no wait. The caller must
    /// [release](Self::release) it. The alternative is a refusal, so any connection may grow while an eighth stays free.
    pub(super) fn try_grow(&self, connection: ConnectionId, own: usize, more: usize) -> bool {
        let mut state = self.state.lock();
        // The only request of a connection may grow as if it took everything at once.
        let held = Some(state.held(connection)).filter(|held| *held > own).unwrap_or(0);
        let is_allowed = state.allows(held, more) || state.allows(0, more + state.capacity / 8);
        if is_allowed {
            state.add(connection, more);
        }
        is_allowed
    }

    pub(super) fn release(&self, connection: ConnectionId, amount: usize) {
        let mut state = self.state.lock();
        state.subtract(connection, amount);
        state.grant();
    }

    /// The amount that all connections hold.
    pub(super) fn used(&self) -> usize {
        self.state.lock().used
    }

    pub(super) fn held(&self, connection: ConnectionId) -> usize {
        self.state.lock().held(connection)
    }

    /// Whether a connection waits that holds nothing.
    pub(super) fn keeps_out_a_connection(&self) -> bool {
        let state = self.state.lock();
        state.waiting.heads().any(|(place, ..)| state.held(place.connection) == 0)
    }

    /// Since when requests wait that a permit of this connection delays. Other connections that hold something do
    /// not count, since they get their turn when they release that.
    pub(crate) fn delayed_since(&self, connection: ConnectionId) -> Option<Instant> {
        let state = self.state.lock();
        state.held.get(&connection)?;
        let is_delayed = |waiting: ConnectionId| waiting == connection || state.held(waiting) == 0;
        let delayed = state.waiting.heads().filter(|(place, ..)| is_delayed(place.connection));
        delayed.map(|(.., waiter)| waiter.since).min()
    }
}

impl PoolPermit {
    pub(super) const fn amount(&self) -> usize {
        self.amount
    }

    pub(super) const fn is_whole(&self) -> bool {
        self.amount >= self.capacity
    }

    /// Releases all but `amount`, and keeps at most three quarters of the pool. So one response that exceeds the pool
    /// keeps out a second one, but not the smaller ones.
    pub(super) fn shrink(&mut self, amount: usize) {
        let amount = amount.min(self.capacity - self.capacity / 4);
        if amount < self.amount {
            self.pool.release(self.connection, self.amount - amount);
            self.amount = amount;
        }
    }
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        if self.place.and_then(|place| state.waiting.cancel(place)).is_none() {
            state.subtract(self.connection, self.amount);
        }
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::{BoxFuture, MaybeDone, maybe_done};

    use super::*;

    /// A request that waits or has its permit.
    type Asked<'a> = MaybeDone<BoxFuture<'a, PoolPermit>>;

    fn ask(pool: &Pool, connection: u64, amount: usize) -> Asked<'_> {
        let mut asked = maybe_done(pool.acquire(ConnectionId::new(connection), amount).boxed());
        is_granted(&mut asked);
        asked
    }

    fn is_granted(asked: &mut Asked<'_>) -> bool {
        asked.now_or_never().is_some()
    }

    #[test]
    fn connections_leave_as_much_as_they_hold() {
        let pool = Pool::new(64);
        let mut asked = Vec::new();
        for (connection, expected) in [(1, 32), (2, 16), (3, 8), (4, 4)] {
            let mut own: Vec<_> = (0..100).map(|_| ask(&pool, connection, 1)).collect();
            assert_eq!(own.iter_mut().map(is_granted).filter(|is| *is).count(), expected);
            asked.push(own);
        }
        assert!(is_granted(&mut ask(&pool, 5, 4)));
        let waits_for_others = |connection| pool.delayed_since(ConnectionId::new(connection)).is_some();
        assert!(waits_for_others(1) && !waits_for_others(5));
    }

    #[test]
    fn a_connection_that_holds_nothing_keeps_its_turn() {
        let pool = Pool::new(10);
        let first = ask(&pool, 1, 6);
        let mut second = ask(&pool, 2, 1000);
        let passed = (0..100).take_while(|_| is_granted(&mut ask(&pool, 3, 4))).count();
        assert!((1..10).contains(&passed), "{passed}");
        assert!(pool.delayed_since(ConnectionId::new(1)).is_some());
        drop(first);
        assert!(is_granted(&mut second));
    }

    #[test]
    fn waiting_requests_follow_the_capacity() {
        let pool = Pool::new(10);
        let first = ask(&pool, 1, 10);
        let mut second = ask(&pool, 2, 10);
        let mut third = ask(&pool, 3, 10);
        pool.resize(20);
        assert!(is_granted(&mut second) && !is_granted(&mut third));
        pool.resize(5);
        drop((first, second));
        assert!(is_granted(&mut third));
    }

    /// Covers callers that leave while they wait, and after a grant that they have not seen.
    #[test]
    fn requests_that_end_in_any_order_stay_within_the_limit_and_release_everything() {
        let mut seed = 1_usize;
        let mut random = |end: usize| {
            seed = seed * 48_271 % 0x7fff_ffff;
            seed % end
        };
        for _ in 0..200 {
            let pool = Pool::new(20);
            let mut asked = Vec::new();
            for _ in 0..40 {
                asked.push(ask(&pool, random(4) as u64, 1 + random(30)));
                if random(2) == 0 {
                    drop(asked.swap_remove(random(asked.len())));
                }
                assert!(pool.used() <= 20);
            }
            while !asked.is_empty() {
                let granted = asked.iter_mut().position(is_granted);
                drop(asked.swap_remove(granted.expect("the pool is not stuck")));
            }
            let state = pool.state.lock();
            assert!(state.used == 0 && state.held.is_empty() && state.waiting.is_empty());
        }
    }
}
