//! Puts a prefix before all keys of requests, and removes it from the keys of responses. The gRPC proxy uses this, too.

use std::any::Any;

use api::etcdrs::v1::{
    ClusterLoadResponse, KeyLoad, ListLimitsResponse, ListQuotasResponse, LoadResponse, RemoveQuotaRequest,
    SetLimitsRequest, SetQuotaRequest, SpaceResponse, TopRequest, TopResponse, UsageRequest, UsageResponse,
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
use api::{Method, decode};
use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::kv::prefix_range;

/// The prefix of all keys; empty for none.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace(Bytes);

/// A message in search of its rule.
enum Payload<'a> {
    /// The rule of the method sets the result.
    Encoded { method: Method, bytes: &'a Bytes, result: &'a mut Option<Result<Bytes, Status>> },
    /// The type selects the rule.
    Decoded(&'a mut dyn Any),
}

impl Payload<'_> {
    fn rule<M: Message + Default + 'static>(&mut self, methods: &[Method], translate: impl Fn(&mut M)) {
        match self {
            Self::Encoded { method, bytes, result } if methods.contains(method) => {
                **result = Some(decode(bytes.clone()).map(|mut message: M| {
                    translate(&mut message);
                    message.encode_to_vec().into()
                }));
            }
            Self::Encoded { .. } => {}
            Self::Decoded(message) => message.downcast_mut().into_iter().for_each(translate),
        }
    }

    /// These methods have keys only in the other direction.
    fn pass(&mut self, methods: &[Method]) {
        if let Self::Encoded { method, bytes, result } = self
            && methods.contains(method)
        {
            **result = Some(Ok(bytes.clone()));
        }
    }
}

impl Namespace {
    pub fn new(prefix: impl Into<Bytes>) -> Self {
        Self(prefix.into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A namespace within this one.
    pub(crate) fn join(&self, mut prefix: Bytes) -> Self {
        self.put_before(&mut prefix);
        Self(prefix)
    }

    /// Translates an encoded request of a client for a member.
    pub fn request(&self, path: &str, request: Bytes) -> Result<Bytes, Status> {
        self.encoded(path, request, Self::request_rules)
    }

    /// Translates an encoded response of a member for a client.
    pub fn response(&self, path: &str, response: Bytes) -> Result<Bytes, Status> {
        self.encoded(path, response, Self::response_rules)
    }

    /// Translates a decoded request or response.
    pub(crate) fn translate(&self, message: &mut dyn Any) {
        if !self.is_empty() {
            self.request_rules(Payload::Decoded(message));
            self.response_rules(Payload::Decoded(message));
        }
    }

    fn encoded(&self, path: &str, bytes: Bytes, rules: fn(&Self, Payload<'_>)) -> Result<Bytes, Status> {
        if self.is_empty() {
            return Ok(bytes);
        }
        let method = Method::from_path(path).ok_or_else(|| no_rule(path))?;
        let mut result = None;
        rules(self, Payload::Encoded { method, bytes: &bytes, result: &mut result });
        result.unwrap_or_else(|| if method.has_keys() { Err(no_rule(path)) } else { Ok(bytes) })
    }

    fn request_rules(&self, mut payload: Payload<'_>) {
        payload.rule(&[Method::Range, Method::RangeStream], |range| self.range(range));
        payload.rule(&[Method::Put], |put| self.put(put));
        payload.rule(&[Method::DeleteRange], |delete| self.delete_range(delete));
        payload.rule(&[Method::Txn], |txn| self.txn(txn));
        payload.rule(&[Method::Lock], |lock: &mut LockRequest| self.add(&mut lock.name));
        payload.rule(&[Method::Unlock], |unlock: &mut UnlockRequest| self.add(&mut unlock.key));
        payload.rule(&[Method::Campaign], |campaign: &mut CampaignRequest| self.add(&mut campaign.name));
        payload.rule(&[Method::Leader, Method::Observe], |leader: &mut LeaderRequest| {
            self.add(&mut leader.name);
        });
        payload.rule(&[Method::Proclaim], |claim: &mut ProclaimRequest| self.leader(claim.leader.as_mut()));
        payload.rule(&[Method::Resign], |resign: &mut ResignRequest| self.leader(resign.leader.as_mut()));
        payload.rule(&[Method::Usage, Method::Space], |usage: &mut UsageRequest| {
            self.put_before(&mut usage.prefix);
            self.add(&mut usage.from);
        });
        payload.rule(&[Method::Top, Method::Load, Method::ClusterLoad], |top: &mut TopRequest| {
            self.put_before(&mut top.prefix);
        });
        payload.rule(&[Method::SetQuota], |set: &mut SetQuotaRequest| {
            set.quota.iter_mut().for_each(|quota| self.put_before(&mut quota.prefix));
        });
        payload.rule(&[Method::SetLimits], |set: &mut SetLimitsRequest| {
            // A missing quota stands for all keys of the namespace.
            self.put_before(&mut set.limits.get_or_insert_default().quota.get_or_insert_default().prefix);
        });
        payload.rule(&[Method::RemoveQuota], |remove: &mut RemoveQuotaRequest| {
            self.put_before(&mut remove.prefix);
        });
        payload.pass(&[Method::LeaseTimeToLive, Method::ListQuotas, Method::ListLimits]);
    }

    fn response_rules(&self, mut payload: Payload<'_>) {
        payload.rule(&[Method::Range], |range: &mut RangeResponse| self.strip(&mut range.kvs));
        payload.rule(&[Method::RangeStream], |chunk: &mut RangeStreamResponse| {
            self.strip(chunk.range_response.iter_mut().flat_map(|range| &mut range.kvs));
        });
        payload.rule(&[Method::Put], |put: &mut PutResponse| self.strip(&mut put.prev_kv));
        payload.rule(&[Method::DeleteRange], |gone: &mut DeleteRangeResponse| self.strip(&mut gone.prev_kvs));
        payload.rule(&[Method::Txn], |txn: &mut TxnResponse| self.responses(&mut txn.responses));
        payload.rule(&[Method::LeaseTimeToLive], |lease: &mut LeaseTimeToLiveResponse| {
            lease.keys.retain(|key| key.starts_with(&self.0));
            lease.keys.iter_mut().for_each(|key| self.remove(key));
        });
        payload.rule(&[Method::Lock], |lock: &mut LockResponse| self.remove(&mut lock.key));
        payload.rule(&[Method::Campaign], |campaign: &mut CampaignResponse| {
            if let Some(leader) = &mut campaign.leader {
                self.remove(&mut leader.name);
                self.remove(&mut leader.key);
            }
        });
        payload.rule(&[Method::Leader, Method::Observe], |leader: &mut LeaderResponse| {
            self.strip(&mut leader.kv);
        });
        payload.rule(&[Method::Usage], |page: &mut UsageResponse| {
            page.total.iter_mut().chain(&mut page.children).for_each(|usage| self.remove(&mut usage.prefix));
            self.remove(&mut page.next);
        });
        payload.rule(&[Method::Top], |top: &mut TopResponse| {
            top.entries.iter_mut().for_each(|heat| self.remove(&mut heat.prefix));
        });
        payload.rule(&[Method::Space], |page: &mut SpaceResponse| {
            page.total.iter_mut().chain(&mut page.children).for_each(|space| self.remove(&mut space.prefix));
            self.remove(&mut page.next);
        });
        payload.rule(&[Method::Load], |load: &mut LoadResponse| self.loads(&mut load.entries));
        payload.rule(&[Method::ClusterLoad], |load: &mut ClusterLoadResponse| self.loads(&mut load.entries));
        payload.rule(&[Method::ListLimits], |list: &mut ListLimitsResponse| {
            list.limits.retain(|limits| limits.quota.iter().any(|quota| quota.prefix.starts_with(&self.0)));
            let quotas = list.limits.iter_mut().flat_map(|limits| &mut limits.quota);
            quotas.for_each(|quota| self.remove(&mut quota.prefix));
        });
        payload.rule(&[Method::ListQuotas], |list: &mut ListQuotasResponse| {
            list.quotas.retain(|quota| quota.prefix.starts_with(&self.0));
            list.quotas.iter_mut().for_each(|quota| self.remove(&mut quota.prefix));
        });
        payload.pass(&[Method::Unlock, Method::Proclaim, Method::Resign]);
        payload.pass(&[Method::SetQuota, Method::SetLimits, Method::RemoveQuota]);
    }

    /// Translates the range of a watch.
    pub fn watch(&self, request: &mut WatchCreateRequest) {
        // For members, the empty key of a watch is the first one.
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        self.interval(&mut request.key, &mut request.range_end);
    }

    /// Translates the events of a watch.
    pub fn events(&self, response: &mut WatchResponse) {
        for event in response.events.iter_mut().take_while(|_| !self.is_empty()) {
            self.strip(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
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
        prefix_range(self.0.clone()).1
    }

    fn loads(&self, loads: &mut [KeyLoad]) {
        loads.iter_mut().flat_map(|load| &mut load.heat).for_each(|heat| self.remove(&mut heat.prefix));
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
    Status::unimplemented(format!("unknown method {path} in a namespace"))
}

#[cfg(test)]
mod tests {
    use api::etcdrs::v1::{Quota, Usage};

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
        let total = Some(usage("a/"));
        let children = vec![usage("a/b/")];
        let response = UsageResponse { total, children, next: "a/c/".into(), ..UsageResponse::default() };
        let seen = namespace.response(method, response.encode_to_vec().into()).unwrap();
        let total = Some(usage(""));
        let children = vec![usage("b/")];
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
        use api::etcdrs::v1::{Heat, Limits, Space};

        let namespace = Namespace::new("a/");
        let path = |method: &str| format!("/etcdrs.v1.Store/{method}");
        for method in ["Space", "Load", "SetLimits"] {
            let sent = namespace.request(&path(method), Bytes::new()).unwrap();
            assert!(sent.ends_with(b"a/"), "{method}: {sent:?}");
        }
        let responses = |prefix: &'static str, foreign: &[&'static str]| {
            let space = Space { prefix: prefix.into(), ..Space::default() };
            let total = Some(space.clone());
            let children = vec![space];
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
        // Watches have their own functions.
        for method in Method::ALL.iter().filter(|method| **method != Method::Watch) {
            namespace.request(method.path(), Bytes::new()).unwrap();
            namespace.response(method.path(), Bytes::new()).unwrap();
        }
        namespace.request("/etcdserverpb.KV/Newer", Bytes::new()).unwrap_err();
    }
}
