//! Reads a large range page by page. Between pages it holds no lock and no file, so it never delays a write or a close.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_core::future::BoxFuture;
use mvcc::{KeyValue, Order, RangeOptions, RangeResult, Reader, Target};

use crate::{Db, Error, Result};

const PAGE_BYTES: usize = 256 << 10;
/// The number of keys in a chunk follows the sizes in the last one. Few keys limit the memory if large values come next.
const CHUNK_BYTES: usize = 2 << 10;

/// The keys of a range at one revision, in ascending order, from [`Db::scan`]. An error is the last item.
///
/// Like a clone of the [`Db`], it keeps the database open until [`Db::close`].
pub struct RangeScan {
    db: Db,
    page: ScanPage,
    next_page: Option<BoxFuture<'static, Result<ScanPage>>>,
}

struct ScanPage {
    kvs: VecDeque<KeyValue>,
    revision: i64,
    /// The request for the following keys.
    rest: Option<RangeOptions>,
}

impl ScanPage {
    fn read(reader: &Reader, mut options: RangeOptions) -> Result<Self> {
        let limit = usize::try_from(options.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // With a limit, the stream would count the keys beyond it.
        let mut stream = reader.stream(options.clone().limit(0), CHUNK_BYTES)?;
        let mut kvs = Vec::new();
        let mut bytes = 0;
        let mut more = true;
        while more && bytes < PAGE_BYTES {
            let chunk = stream.next_chunk()?;
            if options.revision <= 0 {
                options.revision = chunk.revision;
            }
            bytes += chunk.kvs.iter().map(bytes::Bytes::len).sum::<usize>();
            kvs.extend(chunk.kvs);
            more = !chunk.last && kvs.len() < limit;
        }
        kvs.truncate(limit);
        let revision = options.revision;
        let count = i64::try_from(kvs.len()).unwrap_or(i64::MAX);
        let kvs = RangeResult { revision, kvs, count, more }.key_values()?;
        let rest = kvs.last().filter(|_| more).map(|last| {
            options.key = [&last.key[..], &[0]].concat().into();
            options.limit = options.limit.saturating_sub(count);
            options
        });
        Ok(Self { kvs: kvs.into(), revision, rest })
    }
}

impl RangeScan {
    pub(crate) async fn open(db: Db, options: RangeOptions) -> Result<Self> {
        let is_sorted = options.target != Target::Key || options.order == Order::Descend;
        if is_sorted || options.looks_at_all() || options.count_only {
            let why = "a scan returns keys in ascending order; use `range` to sort, filter or count";
            return Err(Error::Invalid(why.to_owned()));
        }
        let page = db.read(|reader| ScanPage::read(reader, options)).await?;
        Ok(Self { db, page, next_page: None })
    }

    /// The revision at which the scan reads. A watch from the next one misses no later change.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.page.revision
    }

    /// Returns the next key. Dropping the future loses none.
    pub async fn next(&mut self) -> Option<Result<KeyValue>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for RangeScan {
    type Item = Result<KeyValue>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { db, page, next_page } = self.get_mut();
        if let Some(rest) = page.rest.take_if(|_| page.kvs.is_empty()) {
            let db = db.clone();
            *next_page = Some(Box::pin(async move { db.read(|reader| ScanPage::read(reader, rest)).await }));
        }
        if let Some(read) = next_page {
            let read = ready!(read.as_mut().poll(context));
            *next_page = None;
            *page = read?;
        }
        Poll::Ready(page.kvs.pop_front().map(Ok))
    }
}

impl std::fmt::Debug for RangeScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RangeScan").field("revision", &self.revision()).finish_non_exhaustive()
    }
}
