//! A watcher: its request and its state.

use api::etcdserverpb::WatchCreateRequest;
use api::etcdserverpb::watch_create_request::FilterType;
use bytes::Bytes;

use crate::interval_tree::End;
use crate::read_queue::Need;
use crate::wire::WatchIdField;

/// The keys of a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Span {
    /// A single key.
    Key(Bytes),
    /// All keys from a start to an end.
    Range(Bytes, End),
}

impl Span {
    /// The span of a request, or `None` if it contains no key. An empty key stands for the smallest possible
    /// key, and an end of one zero byte for no end. The keys are copied, so that the watcher does not keep
    /// the request's buffer in memory.
    pub(crate) fn of(request: &WatchCreateRequest) -> Option<Self> {
        let key = if request.key.is_empty() { &[0][..] } else { &request.key[..] };
        let start = Bytes::copy_from_slice(key);
        match &request.range_end[..] {
            [] => Some(Self::Key(start)),
            [0] => Some(Self::Range(start, End::Open)),
            end if end <= key => None,
            end => Some(Self::Range(start, End::Before(Bytes::copy_from_slice(end)))),
        }
    }

    /// Whether a key is in both spans.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.contains(other.start()) || other.contains(self.start())
    }

    const fn start(&self) -> &Bytes {
        let (Self::Key(start) | Self::Range(start, _)) = self;
        start
    }

    fn contains(&self, key: &Bytes) -> bool {
        match self {
            Self::Key(only) => only == key,
            Self::Range(start, end) => start <= key && end.is_after(key),
        }
    }

    /// The key and the end of the range, as in a request.
    pub(crate) fn range(&self) -> (Bytes, Bytes) {
        match self {
            Self::Key(key) => (key.clone(), Bytes::new()),
            Self::Range(start, End::Open) => (start.clone(), Bytes::from_static(&[0])),
            Self::Range(start, End::Before(end)) => (start.clone(), end.clone()),
        }
    }
}

/// The form in which a watcher gets events: with or without previous values, and which kinds. The three bits
/// give eight variants, and a revision is encoded at most once per variant in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Variant(u8);

impl Variant {
    /// The number of variants.
    pub(crate) const COUNT: usize = 8;

    const PREV_KV: u8 = 1;
    const NO_PUT: u8 = 2;
    const NO_DELETE: u8 = 4;

    pub(crate) fn of(request: &WatchCreateRequest) -> Self {
        let mut bits = if request.prev_kv { Self::PREV_KV } else { 0 };
        for filter in &request.filters {
            bits |= match FilterType::try_from(*filter) {
                Ok(FilterType::Noput) => Self::NO_PUT,
                Ok(FilterType::Nodelete) => Self::NO_DELETE,
                Err(_) => 0,
            };
        }
        Self(bits)
    }

    /// All variants.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..8).map(Self)
    }

    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }

    pub(crate) const fn wants_prev_kv(self) -> bool {
        self.0 & Self::PREV_KV != 0
    }

    /// Whether an event of this kind passes the filters.
    pub(crate) const fn passes(self, is_delete: bool) -> bool {
        self.0 & (if is_delete { Self::NO_DELETE } else { Self::NO_PUT }) == 0
    }
}

/// The state of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The watcher has been sent everything that was published. `group` and `at` locate it among the synced
    /// watchers.
    Synced { group: usize, at: usize },
    /// The watcher needs history from this revision on, and is queued for a read.
    Ready { next: i64, need: Need },
    /// The watcher needs history from this revision on, and the read with this id has started.
    Reading { next: i64, read: u64 },
    /// The watcher has an event at this revision, which must not overtake a [progress response](crate::progress).
    Held { next: i64 },
    /// The watcher needs history from this revision on, but its stream has no room.
    Waiting { next: i64 },
}

impl State {
    /// The first revision that an unsynced watcher lacks.
    pub(crate) const fn next(self) -> Option<i64> {
        match self {
            Self::Ready { next, .. }
            | Self::Reading { next, .. }
            | Self::Held { next }
            | Self::Waiting { next } => Some(next),
            Self::Synced { .. } => None,
        }
    }
}

/// A watcher.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// The index of its stream.
    pub(crate) stream: usize,
    /// The watcher's id on that stream.
    pub(crate) id: i64,
    pub(crate) id_field: WatchIdField,
    pub(crate) span: Span,
    /// The requested start revision; no progress is reported before it is reached.
    pub(crate) start_revision: i64,
    pub(crate) variant: Variant,
    pub(crate) fragment: bool,
    pub(crate) progress_notify: bool,
    /// Whether the watcher was sent history since the last progress tick; its group's
    /// [`Member`](crate::group::Member) records live events.
    pub(crate) active: bool,
    /// See [`Member::last_sent`](crate::group::Member::last_sent), which is newer while the watcher is synced.
    pub(crate) last_sent: i64,
    /// Whether the watcher is synced, or has waited only for the hub's reads since it was. Its client cannot tell the
    /// difference: progress requests are answered, and a compaction does not cancel it while the history is stored.
    pub(crate) has_kept_up: bool,
    /// Whether the watcher has not kept up, and its last chunk of history did not reach the published revision.
    pub(crate) is_replaying: bool,
    /// About how many events of others it has passed since it had a previous value. For a dense watcher, it is the
    /// average of its last chunk.
    pub(crate) quiet_events: usize,
    pub(crate) state: State,
}
