//! A client that writes, deletes and lists hundreds of keys, so that the index has several leaves and revisions are large.

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use bytes::Bytes;

use super::{Caller, revision};
use crate::grpc::CallError;
use crate::history::KeyRange;
use crate::trace::{self, check};
use crate::world::sleep;

fn key(number: u64) -> Bytes {
    format!("j{number:03}").into()
}

pub(crate) async fn run(mut caller: Caller) {
    let world = caller.world;
    loop {
        let first = world.number(0..=150);
        drop(match world.number(0..=9) {
            0..4 => caller.put_many((first..first + world.number(2..=100)).map(key).collect()).await,
            4..6 => caller.delete((key(first), key(first + 1 + world.skewed(200)))).await.map(drop),
            _ => caller.list((key(first / 2), "l".into())).await,
        });
        sleep(world.number(100..=600)).await;
    }
}

impl Caller {
    async fn put_many(&mut self, keys: Vec<Bytes>) -> Result<(), CallError> {
        let floor = self.floor();
        let puts = Vec::from_iter(keys.into_iter().map(|key| self.new_put(key, 0)));
        let written: Vec<_> = puts.iter().map(|put| (put.key.clone(), put.value.clone())).collect();
        let success =
            puts.into_iter().map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        let response: TxnResponse =
            self.call(&format!("put {} keys", written.len()), "KV/Txn", &request).await?;
        self.world.history.get().acknowledged(revision(response.header.as_ref()), floor, &written);
        Ok(())
    }

    /// Reads one revision in pages.
    async fn list(&mut self, mut range: KeyRange) -> Result<(), CallError> {
        let at = 1.max(self.floor() - self.world.pick(&[0, 0, 3, 10]));
        let limit = self.world.pick(&[20_u8, 70]);
        loop {
            let (key, range_end) = range.clone();
            let request =
                RangeRequest { key, range_end, revision: at, limit: limit.into(), ..RangeRequest::default() };
            let page: RangeResponse =
                self.call(&format!("list {range:?} at {at}"), "KV/Range", &request).await?;
            let rest = self.world.history.get().range(&range, at);
            let (expected, later) = rest.split_at(rest.len().min(limit.into()));
            check!(
                page.kvs == expected
                    && usize::try_from(page.count) == Ok(rest.len())
                    && page.more != later.is_empty(),
                "a page of {} keys is wrong: {page:?}",
                rest.len()
            );
            trace::count("pages read");
            let Some(next) = later.first() else { return Ok(()) };
            range.0 = next.key.clone();
        }
    }
}
