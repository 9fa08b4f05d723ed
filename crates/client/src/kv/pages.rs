//! Reads a large range in pages.
//!
//! The first page is a normal read with a limit. It returns the revision and the count, and often the whole
//! range. The rest is read at the same revision: as a stream if the server supports it (from etcd 3.7 on),
//! otherwise page by page. etcd counts the whole remaining range for each page, so pages of a fixed size cost
//! it quadratic time. A byte budget lets them grow.

use std::time::Duration;

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use api::mvccpb::KeyValue;
use prost::Message as _;
use tonic::{Code, Streaming};

use super::Get;
use crate::retry::{Repeat, unary};
use crate::{Client, Error, Result};

/// Pages stop growing at this many keys, or at a sixteenth of the range if that is more. The server reads a whole
/// page before its size is known, and small values may be followed by huge ones.
const GROWN_KEYS_MAX: i64 = 1000;
const RANGE_PARTS: i64 = 16;

impl Get<&Client> {
    /// Reads the range in pages of at most `keys` keys, all at the same revision, so that neither side holds
    /// a large range in memory.
    ///
    /// A read with a limit, an order, a revision filter or `count_only` returns a single page, because these
    /// apply to the whole range. So does a serializable read with several endpoints, because not all of them
    /// may have reached the revision.
    pub fn pages(self, keys: u32) -> Pages {
        let Self { client, request, .. } = self;
        let many = client.core.pool().has_others();
        let rest = if may_be_paged(&request, many) { Rest::All } else { Rest::AllAtOnce };
        let keys = i64::from(keys.max(1));
        Pages { client: client.clone(), request, first_keys: keys, keys, count: 0, budget: None, rest }
    }
}

/// The pages of a range; created by [`Get::pages`].
#[derive(Debug)]
pub struct Pages {
    client: Client,
    /// The part of the range that has not been read yet.
    request: RangeRequest,
    /// The maximum number of keys in the first page, and in the next one.
    first_keys: i64,
    keys: i64,
    /// The number of keys in the whole range.
    count: i64,
    /// The size in bytes that pages grow to. Without a budget, they do not grow.
    budget: Option<usize>,
    rest: Rest,
}

/// How to read the rest of the range.
#[derive(Debug)]
enum Rest {
    AllAtOnce,
    /// Nothing has been read.
    All,
    /// The rest will be read as a stream, if the server supports it.
    Unopened,
    Stream(Box<Streaming<RangeStreamResponse>>),
    /// The server does not support streams, or the stream has failed.
    Pages,
    Nothing,
}

impl Pages {
    /// A [byte budget](Self::byte_budget) that suits most reads: 8 MiB.
    pub const BYTE_BUDGET: usize = 8 << 20;

    /// Lets the pages double from their first size for as long as they stay within about `bytes`, and shrink if
    /// they do not. This spares an etcd before 3.7 most of its work for a range of many small keys.
    ///
    /// Such an etcd gives no size in advance, so a page may exceed the budget. It grows to at most 1,000 keys or a
    /// sixteenth of the range, whichever is more. If it exceeds a message limit or times out, reading continues with
    /// the first size. If a stream fails, reading continues with pages.
    #[must_use]
    pub fn byte_budget(mut self, bytes: usize) -> Self {
        self.budget = Some(bytes.min(self.receive_limit() / 2));
        self
    }

    /// How long to wait for the [next](Self::next) page, if a page of the first size gets `time`. A grown page gets as
    /// long as all the pages that it replaces, so that it also passes a slow link.
    #[must_use]
    pub fn timeout(&self, time: Duration) -> Duration {
        let is_stream = matches!(self.rest, Rest::Stream(_));
        let pages =
            if is_stream { 1 } else { self.keys.unsigned_abs().div_ceil(self.first_keys.unsigned_abs()) };
        time.saturating_mul(u32::try_from(pages).unwrap_or(u32::MAX))
    }

    /// The next page; `None` at the end. The first page has the header, count and revision of the whole
    /// range. Ignore `more`.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). Calling this again after an error continues at the same position.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>> {
        loop {
            match &mut self.rest {
                Rest::Nothing => return Ok(None),
                Rest::AllAtOnce => {
                    let all = self.read(self.request.limit).await?;
                    self.rest = Rest::Nothing;
                    return Ok(Some(all));
                }
                Rest::All | Rest::Pages => return self.page().await.map(Some),
                Rest::Unopened => {
                    let opened = unary!(self.client, Repeat::Harmless, kv.range_stream(self.request.clone()));
                    self.rest = match opened.await {
                        Ok(pieces) => Rest::Stream(Box::new(pieces)),
                        Err(error) if error.code().is_some_and(|code| self.needs_pages(code)) => Rest::Pages,
                        Err(error) => return Err(error),
                    };
                }
                Rest::Stream(pieces) => match pieces.message().await {
                    Ok(Some(piece)) => {
                        let mut piece = piece.range_response.unwrap_or_default();
                        self.client.namespace.translate(&mut piece);
                        self.advance(&piece.kvs);
                        return Ok(Some(piece));
                    }
                    Ok(None) => self.rest = Rest::Nothing,
                    // Some servers return Unimplemented only in the stream.
                    Err(status) if self.needs_pages(status.code()) => self.rest = Rest::Pages,
                    Err(status) => {
                        self.rest = Rest::Unopened;
                        return Err(status.into());
                    }
                },
            }
        }
    }

    /// Whether pages replace a stream that has failed. They are retried at other endpoints, and adapt to message
    /// limits. A lasting error comes back with the next page.
    fn needs_pages(&self, code: Code) -> bool {
        code == Code::Unimplemented || self.budget.is_some()
    }

    async fn page(&mut self) -> Result<RangeResponse> {
        let page = loop {
            let is_grown = self.keys > self.first_keys;
            match self.read(self.keys).await {
                Err(error) if is_grown && may_be_too_large(&error) => self.keys = self.first_keys,
                page => break page?,
            }
        };
        self.resize(&page);
        if self.request.revision == 0 {
            self.request.revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        self.advance(&page.kvs);
        if !page.more {
            self.rest = Rest::Nothing;
        } else if matches!(self.rest, Rest::All) {
            self.rest = Rest::Unopened;
        }
        Ok(page)
    }

    async fn read(&self, limit: i64) -> Result<RangeResponse> {
        unary!(self.client, Repeat::Harmless, kv.range(RangeRequest { limit, ..self.request.clone() })).await
    }

    fn receive_limit(&self) -> usize {
        self.client.core.options.max_recv_bytes.unwrap_or(usize::MAX)
    }

    /// Chooses the size of the next page, assuming that its values are as large as the values of this page.
    fn resize(&mut self, page: &RangeResponse) {
        let Some(budget) = self.budget else { return };
        self.count = self.count.max(page.count);
        let key_bytes = page.encoded_len().div_ceil(page.kvs.len().max(1)).max(1);
        let fitting = i64::try_from(budget / key_bytes).unwrap_or(i64::MAX);
        let keys_max = GROWN_KEYS_MAX.max(self.count / RANGE_PARTS).max(self.first_keys);
        self.keys = fitting.clamp(1, keys_max.min(self.keys.saturating_mul(2)));
    }

    /// Removes what has been read from the request.
    fn advance(&mut self, kvs: &[KeyValue]) {
        if let Some(last) = kvs.last() {
            self.request.key = [&last.key[..], &[0]].concat().into();
        }
    }
}

/// Servers report a message limit as `ResourceExhausted`, and tonic as `OutOfRange`.
fn may_be_too_large(error: &Error) -> bool {
    matches!(
        error,
        Error::DeadlineExceeded | Error::Rpc { code: Code::ResourceExhausted | Code::OutOfRange, .. }
    )
}

fn may_be_paged(request: &RangeRequest, many_endpoints: bool) -> bool {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    !request.range_end.is_empty()
        && request.limit == 0
        && !request.count_only
        && request.sort_order() == SortOrder::None
        && request.sort_target() == SortTarget::Key
        && filters == [0; 4]
        && !(request.serializable && many_endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_without_limit_order_and_filters_are_paged() {
        let paged = |get: Get| may_be_paged(&get.request, true);
        let all = || Get::new("a").prefix();
        assert!(paged(all()));
        assert!(paged(all().keys_only().revision(5)));
        assert!(paged(Get::new("a").from_key()));
        assert!(!paged(Get::new("a")));
        assert!(!paged(all().limit(5)));
        assert!(!paged(all().count_only()));
        assert!(!paged(all().sort(SortTarget::Key, SortOrder::Descend)));
        assert!(!paged(all().sort(SortTarget::Version, SortOrder::None)));
        assert!(!paged(all().min_mod_revision(1)));
        assert!(!paged(all().serializable()));
        assert!(may_be_paged(&all().serializable().request, false));
    }
}
