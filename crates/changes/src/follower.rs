//! Follows one member: a watch of all keys, joined with the polls for everything else.
//!
//! A follower never reconnects. Only a new follower compares histories, and a watch that resumed by itself would not
//! notice a restored source.

mod poller;
mod source;
mod stream;

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use client::Client;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::poller::{Poller, Request};
pub use self::source::Source;
use self::stream::Stream;
use crate::{Discontinuity, Error, Position, Record, Result, Snapshot};

/// The number of updates that wait for the reader. When they are full, the watch waits.
const UPDATES_MAX: usize = 4;

/// What a [`Follower`] yields.
#[derive(Debug)]
#[non_exhaustive]
pub enum Update {
    /// The next records.
    Records(Vec<Record>),
    /// The result of [`Follower::request_snapshot`]. The records up to the snapshot's revision came before.
    Snapshot(Result<Snapshot>),
}

/// The stream of one member. Dropping it ends all its calls.
#[derive(Debug)]
pub struct Follower {
    start: Position,
    updates: mpsc::Receiver<Result<Update>>,
    requests: mpsc::UnboundedSender<Request>,
    _tasks: JoinSet<()>,
}

impl Follower {
    /// Follows the member at `endpoint` from a position, or from now on. It polls once every `tick`. With
    /// authentication, the client's user needs the role root.
    ///
    /// # Errors
    /// [`Error::Source`] or [`Error::Discontinued`].
    pub async fn open(
        client: &Client,
        endpoint: &str,
        from: Option<Position>,
        tick: Duration,
    ) -> Result<Self> {
        Self::begin_boxed(Source::connect(client, endpoint).await?, from, tick).await
    }

    /// Like [`open`](Self::open), for a copy that cannot take a new snapshot. It follows an etcd that is far ahead, and
    /// it resumes at the compacted revision, although no revision can be compared there.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn resume(client: &Client, endpoint: &str, from: Position, tick: Duration) -> Result<Self> {
        let mut source = Source::connect(client, endpoint).await?;
        source.is_irreplaceable = true;
        Self::begin_boxed(source, Some(from), tick).await
    }

    /// The box lets this crate compile the follower, instead of each caller.
    fn begin_boxed(
        source: Source,
        from: Option<Position>,
        tick: Duration,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(Self::begin(source, from, tick))
    }

    async fn begin(source: Source, from: Option<Position>, tick: Duration) -> Result<Self> {
        let revision = source.revision().await?;
        let compacted = source.compacted(0, revision).await?;
        let (start, first) = match from {
            Some(position) => {
                let first = match resumption(&position, source.cluster, revision, compacted) {
                    Err(Discontinuity::Compacted(last)) if source.is_irreplaceable && compacted <= last => {
                        last + 1
                    }
                    first => first?,
                };
                (position, first)
            }
            // The stream includes the current revision if it can, so that the next follower has one to compare.
            None => {
                let mut before = (revision - 1).max(compacted).max(1);
                if before < revision && !source.has_event(revision).await? {
                    before = revision;
                }
                (Position::new(source.cluster, before, unix_millis()), before + 1)
            }
        };
        source.check_backlog(revision - start.revision)?;
        let clock = Clock(Arc::new(AtomicI64::new(start.time)));
        let stream = Stream::open(source.clone(), start.clone(), first, clock.clone()).await?;
        let (requests, requested) = mpsc::unbounded_channel();
        let (polled, polls) = mpsc::channel(1);
        let (updated, updates) = mpsc::channel(UPDATES_MAX);
        let mut tasks = JoinSet::new();
        tasks.spawn(Poller::new(source, clock, stream.received(), compacted).run(tick, requested, polled));
        tasks.spawn(stream.run(polls, updated));
        Ok(Self { start, updates, requests, _tasks: tasks })
    }

    /// The position before the first record.
    #[must_use]
    pub const fn start(&self) -> &Position {
        &self.start
    }

    /// The next update. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The follower has ended. Unless the error is [`Error::Discontinued`], open another at the position reached.
    pub async fn next(&mut self) -> Result<Update> {
        self.updates.recv().await.unwrap_or(Err(Error::Source(client::Error::Closed)))
    }

    /// Receives a snapshot into an empty file, while the records go on. It arrives as an [`Update::Snapshot`].
    pub fn request_snapshot(&self, file: File) {
        // If the follower has ended, `next` has the error.
        self.requests.send(Request::Snapshot(file)).unwrap_or(());
    }

    /// Asks the source for `HashKV`, which reads its whole history. A later observation has the hash, if the call
    /// succeeds.
    pub fn request_hash(&self) {
        self.requests.send(Request::Hash).unwrap_or(());
    }
}

/// The revision at which the watch of a resumed stream starts. At least one revision must be compared, and it must be
/// above the compacted one, whose deletes etcd 3.4 does not send.
fn resumption(
    position: &Position,
    cluster: u64,
    revision: i64,
    compacted: i64,
) -> Result<i64, Discontinuity> {
    let first = position.first_known().max(compacted + 1);
    if cluster != position.cluster {
        Err(Discontinuity::OtherCluster(cluster))
    } else if revision < position.revision {
        Err(Discontinuity::Restored(position.revision))
    } else if first <= position.revision || (position.revision == 1 && compacted == 0) {
        // Revision 1 is the empty store, which every history has.
        Ok(first)
    } else {
        Err(Discontinuity::Compacted(position.revision))
    }
}

/// The wall clock, in milliseconds since 1970.
#[must_use]
pub fn unix_millis() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The times of one stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock(Arc<AtomicI64>);

impl Clock {
    /// A time that is later than all previous ones, and not before now.
    pub(crate) fn stamp(&self) -> i64 {
        self.0.fetch_max(unix_millis(), Ordering::Relaxed);
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Limits the time of a call.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl IntoFuture<Output = client::Result<T>>,
) -> client::Result<T> {
    tokio::time::timeout(limit, call.into_future()).await.unwrap_or(Err(client::Error::DeadlineExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_resumes_only_where_it_can_compare_a_revision() {
        let position = Position { digests: vec![0; 3], ..Position::new(7, 10, 0) };
        assert_eq!(resumption(&position, 7, 10, 0), Ok(8));
        assert_eq!(resumption(&position, 7, 20, 9), Ok(10));
        assert_eq!(resumption(&position, 7, 20, 10), Err(Discontinuity::Compacted(10)));
        assert_eq!(resumption(&position, 7, 9, 0), Err(Discontinuity::Restored(10)));
        assert_eq!(resumption(&position, 8, 10, 0), Err(Discontinuity::OtherCluster(8)));
        assert_eq!(resumption(&Position::new(7, 1, 0), 7, 5, 0), Ok(2));
        assert_eq!(resumption(&Position::new(7, 1, 0), 7, 5, 2), Err(Discontinuity::Compacted(1)));
    }

    #[test]
    fn times_ascend_when_the_clock_is_set_back() {
        let future = unix_millis() + 3_600_000;
        let clock = Clock(Arc::new(AtomicI64::new(future)));
        assert_eq!([clock.stamp(), clock.stamp()], [future + 1, future + 2]);
    }
}
