//! `--namespace`: puts a prefix before all keys that clients name, and removes it from those they are sent.

use api::Method;
use api::etcdrs::v1::{
    ClusterLoadResponse, ListLimitsResponse, ListQuotasResponse, RemoveQuotaRequest, SetLimitsRequest,
    SetQuotaRequest, SpaceResponse, TopRequest, TopResponse, UsageRequest, UsageResponse,
};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, ResponseOp, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchResponse,
};
use api::mvccpb::KeyValue;
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::messages::decode;

/// The prefix of all keys; empty for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Namespace(Bytes);

impl Namespace {
    pub(crate) fn new(prefix: impl Into<Bytes>) -> Self {
        Self(prefix.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Translates a request of a client for a member.
    pub(crate) fn request(&self, path: &str, request: Bytes) -> Result<Bytes, Status> {
        if self.is_empty() {
            return Ok(request);
        }
        match Method::from_path(path).ok_or_else(|| no_rule(path))? {
            Method::Range | Method::RangeStream => self.map(request, Self::range),
            Method::Put => self.map(request, Self::put),
            Method::DeleteRange => self.map(request, Self::delete_range),
            Method::Txn => self.map(request, Self::txn),
            Method::Lock => self.map(request, |all, message: &mut LockRequest| all.add(&mut message.name)),
            Method::Unlock => self.map(request, |all, message: &mut UnlockRequest| all.add(&mut message.key)),
            Method::Campaign => {
                self.map(request, |all, message: &mut CampaignRequest| all.add(&mut message.name))
            }
            Method::Leader | Method::Observe => {
                self.map(request, |all, message: &mut LeaderRequest| all.add(&mut message.name))
            }
            Method::Proclaim => {
                self.map(request, |all, message: &mut ProclaimRequest| all.leader(message.leader.as_mut()))
            }
            Method::Resign => {
                self.map(request, |all, message: &mut ResignRequest| all.leader(message.leader.as_mut()))
            }
            Method::Usage | Method::Space => self.map(request, |all, message: &mut UsageRequest| {
                all.put_before(&mut message.prefix);
                all.add(&mut message.from);
            }),
            Method::Top | Method::Load | Method::ClusterLoad => {
                self.map(request, |all, message: &mut TopRequest| all.put_before(&mut message.prefix))
            }
            Method::SetQuota => self.map(request, |all, message: &mut SetQuotaRequest| {
                message.quota.iter_mut().for_each(|quota| all.put_before(&mut quota.prefix));
            }),
            Method::SetLimits => self.map(request, |all, message: &mut SetLimitsRequest| {
                // A missing quota stands for all keys, which are those of the namespace.
                all.put_before(
                    &mut message.limits.get_or_insert_default().quota.get_or_insert_default().prefix,
                );
            }),
            Method::RemoveQuota => {
                self.map(request, |all, message: &mut RemoveQuotaRequest| all.put_before(&mut message.prefix))
            }
            Method::LeaseTimeToLive | Method::ListQuotas | Method::ListLimits => Ok(request),
            other if other.has_keys() => Err(no_rule(path)),
            _ => Ok(request),
        }
    }

    /// Translates a response of a member for a client.
    pub(crate) fn response(&self, path: &str, response: Bytes) -> Result<Bytes, Status> {
        if self.is_empty() {
            return Ok(response);
        }
        match Method::from_path(path).ok_or_else(|| no_rule(path))? {
            Method::Range => {
                self.map(response, |all, message: &mut RangeResponse| all.strip(&mut message.kvs))
            }
            Method::RangeStream => self.map(response, |all, message: &mut RangeStreamResponse| {
                all.strip(message.range_response.iter_mut().flat_map(|range| &mut range.kvs));
            }),
            Method::Put => {
                self.map(response, |all, message: &mut PutResponse| all.strip(&mut message.prev_kv))
            }
            Method::DeleteRange => {
                self.map(response, |all, message: &mut DeleteRangeResponse| all.strip(&mut message.prev_kvs))
            }
            Method::Txn => {
                self.map(response, |all, message: &mut TxnResponse| all.responses(&mut message.responses))
            }
            Method::LeaseTimeToLive => self.map(response, |all, message: &mut LeaseTimeToLiveResponse| {
                message.keys.retain(|key| key.starts_with(&all.0));
                message.keys.iter_mut().for_each(|key| all.remove(key));
            }),
            Method::Lock => {
                self.map(response, |all, message: &mut LockResponse| all.remove(&mut message.key))
            }
            Method::Campaign => self.map(response, |all, message: &mut CampaignResponse| {
                if let Some(leader) = &mut message.leader {
                    all.remove(&mut leader.name);
                    all.remove(&mut leader.key);
                }
            }),
            Method::Leader | Method::Observe => {
                self.map(response, |all, message: &mut LeaderResponse| all.strip(&mut message.kv))
            }
            Method::Usage => self.map(response, |all, message: &mut UsageResponse| {
                message
                    .total
                    .iter_mut()
                    .chain(&mut message.children)
                    .for_each(|usage| all.remove(&mut usage.prefix));
                all.remove(&mut message.next);
            }),
            Method::Top => self.map(response, |all, message: &mut TopResponse| {
                message.entries.iter_mut().for_each(|heat| all.remove(&mut heat.prefix));
            }),
            Method::Space => self.map(response, |all, message: &mut SpaceResponse| {
                let spaces = message.total.iter_mut().chain(&mut message.children);
                spaces.for_each(|space| all.remove(&mut space.prefix));
                all.remove(&mut message.next);
            }),
            // A LoadResponse has the first fields of this message.
            Method::Load | Method::ClusterLoad => {
                self.map(response, |all, message: &mut ClusterLoadResponse| {
                    let heats = message.entries.iter_mut().flat_map(|entry| &mut entry.heat);
                    heats.for_each(|heat| all.remove(&mut heat.prefix));
                })
            }
            Method::ListLimits => self.map(response, |all, message: &mut ListLimitsResponse| {
                message
                    .limits
                    .retain(|limits| limits.quota.iter().any(|quota| quota.prefix.starts_with(&all.0)));
                let quotas = message.limits.iter_mut().flat_map(|limits| &mut limits.quota);
                quotas.for_each(|quota| all.remove(&mut quota.prefix));
            }),
            Method::ListQuotas => self.map(response, |all, message: &mut ListQuotasResponse| {
                message.quotas.retain(|quota| quota.prefix.starts_with(&all.0));
                message.quotas.iter_mut().for_each(|quota| all.remove(&mut quota.prefix));
            }),
            Method::Unlock | Method::Proclaim | Method::Resign => Ok(response),
            Method::SetQuota | Method::SetLimits | Method::RemoveQuota => Ok(response),
            other if other.has_keys() => Err(no_rule(path)),
            _ => Ok(response),
        }
    }

    /// Translates the range of a watch.
    pub(crate) fn watch(&self, request: &mut WatchCreateRequest) {
        self.interval(&mut request.key, &mut request.range_end);
    }

    /// Translates the events of a watch.
    pub(crate) fn events(&self, response: &mut WatchResponse) {
        for event in &mut response.events {
            self.strip(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }

    fn map<M: Message + Default>(&self, bytes: Bytes, translate: fn(&Self, &mut M)) -> Result<Bytes, Status> {
        let mut message: M = decode(bytes)?;
        translate(self, &mut message);
        Ok(message.encode_to_vec().into())
    }

    /// An empty key is refused by the member, and stays empty.
    fn add(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.put_before(key);
        }
    }

    fn put_before(&self, prefix: &mut Bytes) {
        *prefix = [&self.0[..], prefix].concat().into();
    }

    fn remove(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn interval(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if key.is_empty() {
            return;
        }
        self.add(key);
        match &range_end[..] {
            // All keys from the first on are those up to the end of the namespace.
            [0] => *range_end = self.end(),
            _ => self.add(range_end),
        }
    }

    /// The first key after all of the namespace; a zero byte if there is none.
    fn end(&self) -> Bytes {
        let mut end = self.0.to_vec();
        while let Some(last) = end.pop() {
            if let Some(next) = last.checked_add(1) {
                end.push(next);
                return end.into();
            }
        }
        Bytes::from_static(&[0])
    }

    fn strip<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            self.remove(&mut kv.key);
        }
    }

    fn leader(&self, leader: Option<&mut LeaderKey>) {
        if let Some(leader) = leader {
            self.add(&mut leader.name);
            self.add(&mut leader.key);
        }
    }

    fn range(&self, request: &mut RangeRequest) {
        self.interval(&mut request.key, &mut request.range_end);
    }

    fn put(&self, request: &mut PutRequest) {
        self.add(&mut request.key);
    }

    fn delete_range(&self, request: &mut DeleteRangeRequest) {
        self.interval(&mut request.key, &mut request.range_end);
    }

    fn txn(&self, request: &mut TxnRequest) {
        for compare in &mut request.compare {
            self.interval(&mut compare.key, &mut compare.range_end);
        }
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => self.delete_range(delete),
                Some(Request::RequestTxn(txn)) => self.txn(txn),
                None => {}
            }
        }
    }

    fn responses(&self, responses: &mut [ResponseOp]) {
        for response in responses {
            match &mut response.response {
                Some(Response::ResponseRange(range)) => self.strip(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => self.strip(&mut delete.prev_kvs),
                Some(Response::ResponseTxn(txn)) => self.responses(&mut txn.responses),
                None => {}
            }
        }
    }
}

/// A method of a newer member could reach keys outside the namespace.
fn no_rule(path: &str) -> Status {
    Status::unimplemented(format!("unknown method {path} for a proxy with --namespace"))
}

#[cfg(test)]
mod tests {
    use api::etcdrs::v1::{LoadResponse, Quota, Usage};

    use super::*;

    /// What a member gets for a range of a client.
    fn range(key: &'static [u8], range_end: &'static [u8]) -> (Bytes, Bytes) {
        let request =
            RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() };
        let sent = Namespace::new("a/").request("/etcdserverpb.KV/Range", request.encode_to_vec().into());
        let sent: RangeRequest = decode(sent.unwrap()).unwrap();
        (sent.key, sent.range_end)
    }

    #[test]
    fn no_range_leaves_the_namespace() {
        assert_eq!(range(b"k", b""), ("a/k".into(), "".into()));
        assert_eq!(range(b"k", b"l"), ("a/k".into(), "a/l".into()));
        assert_eq!(range(b"\0", b"\0"), ("a/\0".into(), "a0".into()));
        // The member refuses an empty key.
        assert_eq!(range(b"", b"\0"), ("".into(), "\0".into()));
        assert_eq!(Namespace::new(&b"a\xff"[..]).end(), "b");
        assert_eq!(Namespace::new(&b"\xff\xff"[..]).end(), "\0");
    }

    #[test]
    fn the_usage_of_all_keys_is_that_of_the_namespace() {
        let namespace = Namespace::new("a/");
        let method = "/etcdrs.v1.Store/Usage";
        let sent = namespace.request(method, UsageRequest::default().encode_to_vec().into()).unwrap();
        let sent: UsageRequest = decode(sent).unwrap();
        assert_eq!((&sent.prefix[..], &sent.from[..]), (&b"a/"[..], &b""[..]));
        let usage = |prefix: &'static str| Usage { prefix: prefix.into(), ..Usage::default() };
        let (total, children) = (Some(usage("a/")), vec![usage("a/b/")]);
        let response = UsageResponse { total, children, next: "a/c/".into(), ..UsageResponse::default() };
        let seen = namespace.response(method, response.encode_to_vec().into()).unwrap();
        let (total, children) = (Some(usage("")), vec![usage("b/")]);
        let expected = UsageResponse { total, children, next: "c/".into(), ..UsageResponse::default() };
        assert_eq!(decode::<UsageResponse>(seen).unwrap(), expected);
    }

    #[test]
    fn quotas_are_those_of_the_namespace() {
        let namespace = Namespace::new("a/");
        let quota = |prefix: &'static str| Quota { prefix: prefix.into(), ..Quota::default() };
        let request = SetQuotaRequest { quota: Some(quota("")) }.encode_to_vec().into();
        let sent = namespace.request("/etcdrs.v1.Store/SetQuota", request).unwrap();
        assert_eq!(decode::<SetQuotaRequest>(sent).unwrap().quota, Some(quota("a/")));
        let response = ListQuotasResponse { quotas: vec![quota(""), quota("a/b"), quota("b")], header: None };
        let seen =
            namespace.response("/etcdrs.v1.Store/ListQuotas", response.encode_to_vec().into()).unwrap();
        assert_eq!(decode::<ListQuotasResponse>(seen).unwrap().quotas, [quota("b")]);
    }

    #[test]
    fn history_load_and_limits_are_those_of_the_namespace() {
        use api::etcdrs::v1::{Heat, KeyLoad, Limits, Space};

        let namespace = Namespace::new("a/");
        let path = |method: &str| format!("/etcdrs.v1.Store/{method}");
        for method in ["Space", "Load", "SetLimits"] {
            let sent = namespace.request(&path(method), Bytes::new()).unwrap();
            assert!(sent.ends_with(b"a/"), "{method}: {sent:?}");
        }
        let responses = |prefix: &'static str, foreign: &[&'static str]| {
            let space = Space { prefix: prefix.into(), ..Space::default() };
            let (total, children) = (Some(space.clone()), vec![space]);
            let space = SpaceResponse { total, children, next: prefix.into(), ..SpaceResponse::default() };
            let heat = Some(Heat { prefix: prefix.into(), ..Heat::default() });
            let load =
                LoadResponse { entries: vec![KeyLoad { heat, refused: 1.0 }], ..LoadResponse::default() };
            let limits = foreign.iter().chain([&prefix]).map(|&prefix| Limits {
                quota: Some(Quota { prefix: prefix.into(), ..Quota::default() }),
                ..Limits::default()
            });
            let limits = ListLimitsResponse { header: None, limits: limits.collect() };
            [
                ("Space", space.encode_to_vec()),
                ("Load", load.encode_to_vec()),
                ("ListLimits", limits.encode_to_vec()),
            ]
        };
        for ((method, response), (_, expected)) in
            responses("a/b", &["", "c"]).into_iter().zip(responses("b", &[]))
        {
            assert_eq!(namespace.response(&path(method), response.into()).unwrap(), expected, "{method}");
        }
    }

    #[test]
    fn nested_transactions_are_translated_both_ways() {
        let namespace = Namespace::new("a/");
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        let operation = |request| api::etcdserverpb::RequestOp { request: Some(request) };
        let inner =
            TxnRequest { success: vec![operation(Request::RequestPut(put))], ..TxnRequest::default() };
        let mut txn =
            TxnRequest { failure: vec![operation(Request::RequestTxn(inner))], ..TxnRequest::default() };
        namespace.txn(&mut txn);
        assert!(txn.encode_to_vec().windows(3).any(|window| window == b"a/k"), "{txn:?}");

        let kv = KeyValue { key: "a/k".into(), ..KeyValue::default() };
        let put = PutResponse { prev_kv: Some(kv), ..PutResponse::default() };
        let mut responses = [ResponseOp { response: Some(Response::ResponsePut(put)) }];
        namespace.responses(&mut responses);
        assert!(!format!("{responses:?}").contains("a/k"), "{responses:?}");
    }

    #[test]
    fn every_method_has_a_rule_and_no_other_is_passed_on() {
        let namespace = Namespace::new("a/");
        // The hub translates watches.
        for method in Method::ALL.iter().filter(|method| **method != Method::Watch) {
            namespace.request(method.path(), Bytes::new()).unwrap();
            namespace.response(method.path(), Bytes::new()).unwrap();
        }
        namespace.request("/etcdserverpb.KV/Newer", Bytes::new()).unwrap_err();
    }
}
