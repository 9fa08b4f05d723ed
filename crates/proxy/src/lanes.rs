//! Lends connections to the members to one client at a time.
//!
//! The calls on an HTTP/2 connection share its receive window, the member's limit of concurrent streams, and
//! the member's turns and memory. So no two clients have calls in flight on the same connection: a client
//! borrows a lane with its first call, and returns the lane with its last response. Idle clients need none.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::{Client, Transport};
use parking_lot::Mutex;
use serve::ConnectionId;
use tokio::time::Instant;
use tonic::Status;

/// A lane is closed when it has not been used for this long.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(60);
/// The pause before a lane is opened. In a burst of short calls, lanes are returned meanwhile, and the members
/// are spared a handshake for each client.
const OPEN_PAUSE: Duration = Duration::from_millis(1);

/// What a client uses a lane for. One use cannot stall another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// Calls that the member responds to at once.
    Calls,
    /// Calls that last as long as the client wants.
    Streams,
    /// Calls whose responses the proxy reads at once, so that other clients may wait for them.
    Shared,
    /// Watches that are up to date.
    Watches,
    /// Watches that are far behind.
    History,
}

/// The connection of a client, and what it needs a lane for.
pub(crate) type Borrower = (ConnectionId, Purpose);

/// The lanes to one list of members.
#[derive(Debug)]
pub(crate) struct Lanes {
    /// The proxy's own client.
    pub(crate) client: Client,
    pool: Mutex<Pool>,
    /// Held by the call that opens the next lane.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Pool {
    lent: HashMap<Borrower, Weak<Lane>>,
    /// With the time of their return, the latest last.
    idle: Vec<(Transport, Instant)>,
}

/// At most one connection to each member. Dropping the lane returns it.
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) transport: Transport,
    /// The number of large responses on this lane that wait until the client reads.
    pub(crate) blocked: AtomicUsize,
    borrower: Borrower,
    lanes: Weak<Lanes>,
}

impl Lanes {
    pub(crate) fn new(client: Client) -> Arc<Self> {
        Arc::new(Self { client, pool: Mutex::default(), opening: tokio::sync::Mutex::default() })
    }

    /// The lane that the borrower has already, or an idle lane, or a new one.
    pub(crate) async fn borrow(self: &Arc<Self>, borrower: Borrower) -> Result<Arc<Lane>, Status> {
        if let Some(lane) = self.find(borrower) {
            return Ok(lane);
        }
        let _opening = self.opening.lock().await;
        if let Some(lane) = self.find(borrower) {
            return Ok(lane);
        }
        tokio::time::sleep(OPEN_PAUSE).await;
        loop {
            if let Some(lane) = self.find(borrower) {
                return Ok(lane);
            }
            let transport = self.client.transport().with_own_connections();
            let transport = transport.map_err(|error| Status::unavailable(error.to_string()))?;
            self.pool.lock().idle.push((transport, Instant::now()));
        }
    }

    /// The proxy's own connections, for small calls whose responses the proxy reads at once.
    pub(crate) fn common(&self) -> Arc<Lane> {
        Lane::new(self.client.transport(), (ConnectionId::default(), Purpose::Shared), Weak::new())
    }

    fn find(self: &Arc<Self>, borrower: Borrower) -> Option<Arc<Lane>> {
        let mut pool = self.pool.lock();
        if let Some(lane) = pool.lent.get(&borrower).and_then(Weak::upgrade) {
            return Some(lane);
        }
        let lane = Lane::new(pool.idle.pop()?.0, borrower, Arc::downgrade(self));
        pool.lent.insert(borrower, Arc::downgrade(&lane));
        Some(lane)
    }

    /// Closes the lanes that have been idle for [`IDLE_MAX`].
    pub(crate) fn close_idle(&self) {
        self.pool.lock().idle.retain(|(_, since)| since.elapsed() < IDLE_MAX);
    }
}

impl Lane {
    fn new(transport: Transport, borrower: Borrower, lanes: Weak<Lanes>) -> Arc<Self> {
        Arc::new(Self { transport, blocked: AtomicUsize::new(0), borrower, lanes })
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        let Some(lanes) = self.lanes.upgrade() else { return };
        let mut pool = lanes.pool.lock();
        // The borrower may have another lane already.
        if pool.lent.get(&self.borrower).is_some_and(|lane| lane.strong_count() == 0) {
            pool.lent.remove(&self.borrower);
        }
        pool.idle.push((self.transport.clone(), Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use client::ConnectOptions;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_clients_with_calls_in_flight_need_a_lane() {
        // No call is made, so no connection is opened.
        let lanes = Lanes::new(Client::connect(ConnectOptions::new(["127.0.0.1:0"])).await.unwrap());
        let borrow = async |id| lanes.borrow((ConnectionId::new(id), Purpose::Calls)).await.unwrap();
        let counts = || {
            let pool = lanes.pool.lock();
            (pool.lent.len(), pool.idle.len())
        };
        let (first, again, other) = tokio::join!(borrow(1), borrow(1), borrow(2));
        assert!(Arc::ptr_eq(&first, &again) && !Arc::ptr_eq(&first, &other));
        drop((first, other));
        assert_eq!(counts(), (1, 1));
        drop(again);
        tokio::time::advance(IDLE_MAX).await;
        for id in 3..100 {
            borrow(id).await;
        }
        assert_eq!(counts(), (0, 2));
        lanes.close_idle();
        assert_eq!(counts(), (0, 1));
    }
}
