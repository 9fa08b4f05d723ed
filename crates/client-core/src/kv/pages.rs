//! Reads a large range in pages.
//!
//! The first page is a normal read with a limit. It returns the revision and the count, and often the whole
//! range. The rest is read at the same revision: as a stream if the server supports it (from etcd 3.7 on),
//! otherwise page by page.

use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use api::mvccpb::KeyValue;
use tonic::{Code, Streaming};

use super::Get;
use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Get<&Client> {
    /// Reads the range in pages of at most `keys` keys, all at the same revision, so that neither side holds
    /// a large range in memory.
    ///
    /// A read with a limit, an order, a revision filter or `count_only` returns a single page, because these
    /// apply to the whole range. So does a serializable read with several endpoints, because not all of them
    /// may have reached the revision.
    pub fn pages(self, keys: u32) -> Pages {
        let Self { client, request, .. } = self;
        let many = client.endpoints().len() > 1;
        let rest = if may_be_paged(&request, many) { Rest::All } else { Rest::AllAtOnce };
        Pages { client: client.clone(), request, keys: i64::from(keys.max(1)), rest }
    }
}

/// The pages of a range; created by [`Get::pages`].
#[derive(Debug)]
pub struct Pages {
    client: Client,
    /// The part of the range that has not been read yet.
    request: RangeRequest,
    /// The maximum number of keys in a page.
    keys: i64,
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
    /// The server does not support streams.
    Pages,
    Nothing,
}

impl Pages {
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
                    let all = self.read(self.request.clone()).await?;
                    self.rest = Rest::Nothing;
                    return Ok(Some(all));
                }
                Rest::All | Rest::Pages => return self.page().await.map(Some),
                Rest::Unopened => {
                    let opened = unary!(self.client, Repeat::Harmless, kv.range_stream(self.request.clone()));
                    self.rest = match opened.await {
                        Ok(pieces) => Rest::Stream(Box::new(pieces)),
                        Err(error) if error.code() == Some(Code::Unimplemented) => Rest::Pages,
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
                    Err(status) if status.code() == Code::Unimplemented => self.rest = Rest::Pages,
                    Err(status) => {
                        self.rest = Rest::Unopened;
                        return Err(status.into());
                    }
                },
            }
        }
    }

    async fn page(&mut self) -> Result<RangeResponse> {
        let page = self.read(RangeRequest { limit: self.keys, ..self.request.clone() }).await?;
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

    async fn read(&self, request: RangeRequest) -> Result<RangeResponse> {
        unary!(self.client, Repeat::Harmless, kv.range(request)).await
    }

    /// Removes what has been read from the request.
    fn advance(&mut self, kvs: &[KeyValue]) {
        if let Some(last) = kvs.last() {
            self.request.key = [&last.key[..], &[0]].concat().into();
        }
    }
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
