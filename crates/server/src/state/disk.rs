//! The free disk space of this member.
//!
//! A member cannot write to a full disk, so it stops. But deletes and compactions, which free space, need a
//! running member and some disk space. So requests that need space are rejected
//! [before](crate::maintenance::space) the disk is full:
//!
//! ```text
//! free  ├─ write buffer ─┼─ workspace ─┼─ reserve ─┼─ spare ─┤
//!         not flushed yet  to rewrite    for deletes  for puts
//!                          table files
//! ```
//!
//! In a cluster the workspace has the size of the whole state, because a member that has fallen behind receives a
//! snapshot beside its old state. The old state and the leader's state then each take less than half of a disk.
//!
//! Clients can write more than the reserve between two checks. So each check also sets how many bytes may be
//! admitted until the next one; further requests wait for that check.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use backend::{Backend, Size};
use host::Host;
use rustix::fs::statvfs;
use tokio::sync::{Mutex, Notify};

use crate::config::Config;

/// The disk space that a byte of a request takes at most: once in the log, and for a key twice in the state
/// and twice in the workspace.
const COPIES: u64 = 5;
/// The space that the log and the lists of files may take while table files are written.
const MARGIN_BYTES: u64 = 8 << 20;
/// The limit of a member that admits all requests.
const UNLIMITED: u64 = u64::MAX;

/// Whether the disk is nearly full.
#[derive(Debug)]
pub(crate) struct Disk {
    host: Host,
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    /// The space that must remain free; 0 disables the check.
    reserved: u64,
    scarce: AtomicBool,
    /// Whether less than the size of the reserve was spare at the last check.
    short: AtomicBool,
    /// The total cost of the requests that have arrived, and of those that have ended.
    arrived: AtomicU64,
    ended: AtomicU64,
    /// A request is admitted if the total cost of the earlier ones is at most this.
    limit: AtomicU64,
    /// Notified when a request waits for a check.
    pub(crate) check_wanted: Notify,
    checked: Notify,
    /// Held while the tables are rewritten, because the workspace suffices for one rewrite.
    pub(crate) rewriting: Arc<Mutex<()>>,
}

/// The result of a check.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// The space that puts may still take; `None` if they have taken more.
    pub(crate) spare: Option<u64>,
    /// Whether the log should give its space back: little is spare, but the write buffer fits on the disk.
    pub(crate) shrinks_log: bool,
    /// The total cost of the requests that the check has seen on the disk or in the write buffer.
    ended: u64,
}

/// A request that needs space, from its arrival to its end.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    disk: &'a Disk,
    /// The total cost of the earlier requests.
    before: u64,
    cost: u64,
}

impl Disk {
    pub(crate) fn new(host: Host, config: &Config) -> Self {
        let reserved = config.disk_reserve_bytes;
        Self {
            host,
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone(),
            reserved,
            scarce: AtomicBool::new(false),
            short: AtomicBool::new(false),
            arrived: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            limit: AtomicU64::new(if reserved == 0 { UNLIMITED } else { 0 }),
            check_wanted: Notify::new(),
            checked: Notify::new(),
            rewriting: Arc::default(),
        }
    }

    /// Whether disk space was scarce at the last check.
    pub(crate) fn is_scarce(&self) -> bool {
        self.scarce.load(Ordering::Relaxed)
    }

    /// Whether disk space was scarce or nearly so at the last check.
    pub(crate) fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Measures the free space. This calls the file system, so it may block for a moment. `has_peers` is whether
    /// the cluster has other members.
    ///
    /// # Errors
    /// Fails if the backend does.
    pub(crate) fn measure(&self, backend: &dyn Backend, has_peers: bool) -> backend::Result<Room> {
        let (ended, state) = (self.ended.load(Ordering::Acquire), backend.size()?);
        let room = self.room(ended, state, 0, has_peers);
        if room.spare >= Some(self.reserved) {
            return Ok(room);
        }
        // Files that are being written use space that is set aside for them.
        let unfinished = backend.unfinished_bytes()? + self.received().unwrap_or(0);
        Ok(self.room(ended, state, unfinished, has_peers))
    }

    fn free(&self, dir: &Path) -> u64 {
        self.host.free_bytes().unwrap_or_else(|| free(dir))
    }

    /// How much of a snapshot has arrived, if one is being received.
    fn received(&self) -> Option<u64> {
        raftlog::received_snapshot_bytes(&self.data_dir.join("member"))
    }

    fn room(&self, ended: u64, state: Size, unfinished: u64, has_peers: bool) -> Room {
        if self.reserved == 0 {
            return Room { spare: Some(UNLIMITED), shrinks_log: false, ended };
        }
        let workspace = if has_peers { state.total_bytes } else { state.workspace_bytes() };
        let needed = state.unflushed_bytes.saturating_add(workspace).saturating_sub(unfinished);
        let (beside_state, beside_log) =
            (self.free(&self.data_dir), self.wal_dir.as_deref().map_or(UNLIMITED, |dir| self.free(dir)));
        let spare =
            beside_state.checked_sub(needed).and_then(|free| free.min(beside_log).checked_sub(self.reserved));
        let can_flush = beside_state.saturating_sub(state.unflushed_bytes) >= MARGIN_BYTES;
        Room { spare, shrinks_log: spare < Some(self.reserved) && can_flush, ended }
    }

    /// Records whether space is scarce. Once it is, it stays so until a quarter of the reserve is spare.
    pub(crate) fn record(&self, room: Room) {
        let (was, reserved) = (self.is_scarce(), self.reserved);
        let is = room.spare < Some(if was { reserved / 4 } else { 0 });
        self.scarce.store(is, Ordering::Relaxed);
        self.short.store(room.spare < Some(reserved), Ordering::Relaxed);
        if is && !was {
            tracing::warn!(
                free = self.free(&self.data_dir),
                reserved,
                "disk is nearly full; delete keys and compact, or free disk space"
            );
        } else if was && !is {
            tracing::info!(free = self.free(&self.data_dir), "disk space is sufficient again");
        }
    }

    /// Admits the requests that fit into `room`, and at least the oldest one.
    pub(crate) fn admit(&self, room: Room) {
        self.set_limit(match room.spare {
            Some(UNLIMITED) => UNLIMITED,
            spare => room.ended.saturating_add(spare.unwrap_or(0) / COPIES),
        });
    }

    /// Admits all requests, because the cluster goes on if this member stops.
    pub(crate) fn admit_all(&self) {
        self.set_limit(UNLIMITED);
    }

    fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Ordering::Release);
        self.checked.notify_waiters();
    }

    /// Registers a request. The caller keeps the ticket until the request is applied or has failed.
    pub(crate) fn ticket(&self, cost: u64) -> Ticket<'_> {
        Ticket { disk: self, before: self.arrived.fetch_add(cost, Ordering::Relaxed), cost }
    }

    /// Whether the state's own compactions must wait, because they could fill the disk. They go on while puts
    /// do, which would fill the disk without them.
    pub(crate) fn pauses_compactions(&self, state: Size) -> bool {
        !self.can_rewrite(state, state.total_bytes)
            && (self.limit.load(Ordering::Acquire) != UNLIMITED || self.received().is_some())
    }

    /// Whether the disk has the space to rewrite the state, if at most `kept` bytes of it remain.
    pub(crate) fn can_rewrite(&self, state: Size, kept: u64) -> bool {
        // A snapshot has about the size of the state.
        let expected = self.received().map_or(0, |received| state.total_bytes.saturating_sub(received));
        self.free(&self.data_dir)
            >= expected + state.unflushed_bytes + state.workspace_bytes().min(kept) + MARGIN_BYTES
    }
}

impl Ticket<'_> {
    pub(crate) fn is_admitted(&self) -> bool {
        self.before <= self.disk.limit.load(Ordering::Acquire)
    }

    /// Asks for checks until the request is admitted or `is_refused`.
    pub(crate) async fn wait(&self, is_refused: impl Fn() -> bool) {
        loop {
            let checked = self.disk.checked.notified();
            if self.is_admitted() || is_refused() {
                return;
            }
            self.disk.check_wanted.notify_one();
            checked.await;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.disk.ended.fetch_add(self.cost, Ordering::Release);
    }
}

/// The space that an unprivileged process may still use. A file system that does not tell counts as empty.
fn free(path: &Path) -> u64 {
    match statvfs(path) {
        Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
        Err(error) => {
            tracing::warn!(%error, "cannot determine the free disk space");
            UNLIMITED
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(dir: &Path, reserved: u64) -> Disk {
        Disk::new(
            Host::REAL,
            &Config { data_dir: dir.to_owned(), disk_reserve_bytes: reserved, ..Config::default() },
        )
    }

    #[test]
    fn space_is_scarce_if_the_reserve_and_the_write_buffer_do_not_fit() {
        let dir = tempfile::tempdir().unwrap();
        let most = u64::MAX;
        // The reserve, the write buffer, and how much of it a flush has written.
        let cases = [
            (0, most, 0, false),
            (1, 0, 0, false),
            (most, 0, 0, true),
            (1, most, 0, true),
            (1, most, most, false),
        ];
        for (reserved, unflushed_bytes, unfinished, is_scarce) in cases {
            let disk = disk(dir.path(), reserved);
            disk.record(disk.room(0, Size { unflushed_bytes, ..Size::default() }, unfinished, false));
            assert_eq!(disk.is_scarce(), is_scarce, "{reserved}, {unflushed_bytes} and {unfinished} bytes");
        }
    }

    #[test]
    fn requests_in_flight_count_against_the_spare_space() {
        let dir = tempfile::tempdir().unwrap();
        let disk = disk(dir.path(), 1);
        let admit =
            |spare| disk.admit(Room { spare, ..disk.measure(&backend::MemBackend::new(), false).unwrap() });
        let [first, second, third] = [(); 3].map(|()| disk.ticket(100));
        admit(Some(150 * COPIES));
        assert_eq!([&first, &second, &third].map(Ticket::is_admitted), [true, true, false]);
        drop(first);
        admit(None);
        assert!(!third.is_admitted());
        drop(second);
        admit(None);
        assert!(third.is_admitted(), "the oldest request never waits for others");
    }

    /// Regression: a cluster accepted so much data that no member had room for a snapshot.
    #[test]
    fn only_a_member_with_peers_keeps_room_for_a_second_state() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, free) = (disk(dir.path(), 1), free(dir.path()));
        let fits = |total_bytes, has_peers| {
            disk.room(0, Size { total_bytes, ..Size::default() }, 0, has_peers).spare.is_some()
        };
        assert!(fits(free / 2, true));
        assert!(!fits(free * 2, true));
        assert!(fits(free * 2, false));
    }
}
