//! The methods Top, Load and ClusterLoad of the Store service: the busiest keys, prefixes and clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::etcdrs::v1::top_request::Order;
use api::etcdrs::v1::{
    ClientLoad, ClusterLoadResponse, Heat, KeyLoad, LoadResponse, TopRequest, TopResponse,
};
use api::internal::PeerRequest;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;

use crate::grpc::{Failure, Framed, blocking};
use crate::maintenance::member_reports;
use crate::member::access_sampler::{ClientName, Operation, name};
use crate::services::caller::Caller;
use crate::services::{GrpcServer, decode, encode};

/// The number of entries in a response, unless the request has another limit.
const ENTRIES: usize = 100;
/// The maximum number of entries in a response.
const ENTRIES_MAX: usize = 10_000;
/// With more watchers, the watchers of a prefix are estimated from a sample of this size.
const WATCHERS_MAX: usize = 10_000;
/// Each member contributes at least this many entries to a sum, so that a key with moderate rates on all is not missed.
const SUMMED_MIN: i64 = 1000;

/// What a measurement includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadScope {
    /// Neither refusals nor clients.
    Keys,
    All,
    /// All but the applied writes, which the other members count, too.
    Local,
}

pub(crate) async fn top(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let LoadResponse { header, entries, .. } = measure(server, decode(raw)?, LoadScope::Keys).await?;
    let entries = entries.into_iter().filter_map(|entry| entry.heat).collect();
    encode::frame(&TopResponse { header, entries })
}

pub(crate) async fn load(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    encode::frame(&measure(server, decode(raw)?, LoadScope::All).await?)
}

pub(crate) async fn cluster_load(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request: TopRequest = decode(raw)?;
    let wider = TopRequest { limit: request.limit.max(SUMMED_MIN), ..request.clone() };
    let wanted = PeerRequest { load: Some(wider.encode_to_vec().into()), ..PeerRequest::default() };
    let mut others = server.member.members.list();
    others.retain(|member| member.id != server.member.member_id.get());
    let ask = |id| member_reports::ask_for(&server.node, id, wanted.clone(), member_reports::TIMEOUT);
    let reports = join_all(others.iter().map(|member| ask(member.id))).await;
    let mut loads = vec![measure(server, wider, LoadScope::All).await?];
    let mut response = ClusterLoadResponse::default();
    for (member, report) in others.iter().zip(reports) {
        match report.ok().and_then(|(_, report)| decode(&report.load?).ok()) {
            Some(load) => loads.push(load),
            None => response.missing_members.push(diagnosis::member_name(member)),
        }
    }
    response.missing_members.sort();
    response.header = Some(server.member.header_now());
    (response.entries, response.clients) = sum(&request, loads);
    encode::frame(&response)
}

fn sum(request: &TopRequest, loads: Vec<LoadResponse>) -> (Vec<KeyLoad>, Vec<ClientLoad>) {
    let mut keys = BTreeMap::new();
    let mut clients = BTreeMap::new();
    for load in loads {
        for (heat, refused) in load.entries.into_iter().filter_map(|entry| Some((entry.heat?, entry.refused)))
        {
            let add = |(sum, all_refused): &mut (Heat, f64)| {
                sum.reads += heat.reads;
                sum.writes += heat.writes;
                sum.bytes += heat.bytes;
                sum.watchers += heat.watchers;
                *all_refused += refused;
            };
            keys.entry((heat.prefix.clone(), heat.is_key)).and_modify(add).or_insert((heat, refused));
        }
        for client in load.clients {
            let add = |sum: &mut ClientLoad| {
                sum.reads += client.reads;
                sum.writes += client.writes;
                sum.refused += client.refused;
                sum.bytes += client.bytes;
            };
            clients.entry((client.user.clone(), client.address.clone())).and_modify(add).or_insert(client);
        }
    }
    let keys = busiest(request, keys.into_values().collect(), |(heat, refused)| {
        [heat.reads, heat.writes + refused, heat.bytes, heat.watchers as f64]
    });
    let keys = keys.into_iter().map(|(heat, refused)| KeyLoad { heat: Some(heat), refused });
    (keys.collect(), busiest(request, clients.into_values().collect(), client_rates))
}

pub(crate) async fn measure(
    server: &GrpcServer,
    request: TopRequest,
    scope: LoadScope,
) -> Result<LoadResponse, Failure> {
    let (ranges, watchers) = server.member.watches.ranges(WATCHERS_MAX).await;
    let member = Arc::clone(&server.member);
    blocking(server.member.host, move || {
        let (mut operations, window) = member.access_sampler.recent();
        operations.retain(|operation| scope != LoadScope::Local || !operation.is_write);
        let requests = if scope == LoadScope::Keys { Vec::new() } else { member.client_sampler.recent().0 };
        let mut entries = HeatTable::new(&request);
        for operation in operations.iter().chain(requests.iter().filter(|request| request.is_refused)) {
            entries.add(operation, window.as_secs_f64());
        }
        for (key, range_end) in &ranges {
            entries.watch(key, range_end, watchers as f64 / ranges.len() as f64);
        }
        let clients = clients(&request, &requests, window.as_secs_f64());
        LoadResponse { header: Some(member.header_now()), entries: entries.finish(), clients }
    })
    .await
}

/// The busiest of the clients that used the prefix of the request.
pub(crate) fn clients(request: &TopRequest, operations: &[Operation], seconds: f64) -> Vec<ClientLoad> {
    let mut found: BTreeMap<&ClientName, ClientLoad> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.name.starts_with(&request.prefix)) {
        let load = found.entry(&operation.client).or_default();
        let rate = operation.times / seconds;
        match (operation.is_refused, operation.is_write) {
            (true, _) => load.refused += rate,
            (false, true) => load.writes += rate,
            (false, false) => load.reads += rate,
        }
        load.bytes += rate * operation.bytes as f64;
    }
    let clients = found.into_iter().map(|(client, load)| ClientLoad {
        user: client.user().to_owned(),
        address: client.address.map(|address| address.to_string()).unwrap_or_default(),
        ..load
    });
    busiest(request, clients.collect(), client_rates)
}

fn client_rates(load: &ClientLoad) -> [f64; 4] {
    [load.reads, load.writes + load.refused, load.bytes, 0.0]
}

/// Sorts and limits entries as the request asks. `rates` returns the reads, writes, bytes and watchers of an entry.
fn busiest<T>(request: &TopRequest, mut entries: Vec<T>, rates: impl Fn(&T) -> [f64; 4]) -> Vec<T> {
    let rank = |entry: &T| {
        let [reads, writes, bytes, watchers] = rates(entry);
        let first = match request.order() {
            Order::Operations => reads + writes,
            Order::Reads => reads,
            Order::Writes => writes,
            Order::Bytes => bytes,
            Order::Watchers => watchers,
        };
        // No rate is negative, so its bits have its order.
        [first, reads + writes, bytes, watchers].map(f64::to_bits)
    };
    entries.sort_by_key(|entry| std::cmp::Reverse(rank(entry)));
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    entries.truncate(limit.unwrap_or(ENTRIES).min(ENTRIES_MAX));
    entries
}

/// The heat of each key and prefix that a request asks for.
struct HeatTable<'a> {
    request: &'a TopRequest,
    /// By name, and by whether it is a key.
    found: BTreeMap<(&'a [u8], bool), HeatRow>,
}

#[derive(Default)]
struct HeatRow {
    /// Without the watchers.
    heat: Heat,
    /// The number of watchers, of which there may be parts.
    watchers: f64,
    /// The refused calls per second.
    refused: f64,
    /// The number of operations in the sample.
    kept: usize,
    /// Whether an operation in the sample stands for several.
    is_estimated: bool,
}

impl<'a> HeatTable<'a> {
    fn new(request: &'a TopRequest) -> Self {
        Self { request, found: BTreeMap::new() }
    }

    fn add(&mut self, operation: &'a Operation, seconds: f64) {
        let rate = operation.times / seconds;
        self.update(
            &operation.name,
            operation.is_key,
            |HeatRow { heat, refused, kept, is_estimated, .. }| {
                if operation.is_refused {
                    *refused += rate;
                } else {
                    *(if operation.is_write { &mut heat.writes } else { &mut heat.reads }) += rate;
                    heat.bytes += rate * operation.bytes as f64;
                }
                *kept += 1;
                *is_estimated |= operation.times > 1.0;
            },
        );
    }

    fn watch(&mut self, key: &'a [u8], range_end: &[u8], times: f64) {
        let (name, is_key) = name(key, range_end);
        self.update(name, is_key, |entry| entry.watchers += times);
    }

    /// Updates the entry of a key or range, the entry of the prefix in which it is summed up, and the total.
    fn update(&mut self, name: &'a [u8], is_key: bool, change: impl Fn(&mut HeatRow)) {
        let TopRequest { prefix, separator, depth, .. } = self.request;
        if !name.starts_with(prefix) {
            return;
        }
        change(self.found.entry((prefix, false)).or_default());
        if name.len() > prefix.len() || is_key {
            change(self.found.entry((name, is_key)).or_default());
        }
        let mut end = None;
        let mut levels = 0;
        while levels < (*depth).max(1)
            && let Some(next) = mvcc::end_of_level(name, end.unwrap_or(prefix.len()), separator)
        {
            end = Some(next);
            levels += 1;
        }
        if let Some(end) = end
            && (end < name.len() || is_key)
        {
            change(self.found.entry((&name[..end], false)).or_default());
        }
    }

    /// The hottest entries.
    #[expect(clippy::cast_possible_truncation, reason = "there are fewer watchers")]
    fn finish(self) -> Vec<KeyLoad> {
        let prefix = &self.request.prefix[..];
        // Under load, most keys that were used once are not in the sample, and the rate of the others is a guess.
        let is_known = |name: (&[u8], bool), entry: &HeatRow| {
            name == (prefix, false) || entry.watchers > 0.0 || entry.kept > 1 || !entry.is_estimated
        };
        let known = self.found.into_iter().filter(|(name, entry)| is_known(*name, entry));
        let rows = busiest(self.request, known.collect(), |(_, HeatRow { heat, watchers, refused, .. })| {
            [heat.reads, heat.writes + refused, heat.bytes, watchers.round()]
        });
        let entries = rows.into_iter().map(|((name, is_key), HeatRow { heat, watchers, refused, .. })| {
            let prefix = Bytes::copy_from_slice(name);
            let watchers = watchers.round() as i64;
            KeyLoad { heat: Some(Heat { prefix, is_key, watchers, ..heat }), refused }
        });
        entries.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(name: &str, is_key: bool, is_write: bool) -> Operation {
        Operation { times: 4.0, ..Operation::new(name.as_bytes(), is_key, is_write, 10) }
    }

    /// The entries as text: name, reads, writes, bytes, watchers.
    fn entries(request: &TopRequest) -> Vec<String> {
        let operations = [
            operation("/a/b/1", true, true),
            operation("/a/b/1", true, false),
            operation("/a/b/2", true, true),
            operation("/a/b/", false, false),
            operation("/c", true, true),
        ];
        let mut entries = HeatTable::new(request);
        operations.iter().for_each(|operation| entries.add(operation, 2.0));
        entries.watch(b"/a/", b"/a0", 2.5);
        entries.watch(b"/a/b/1", b"", 2.5);
        let text = |heat: Heat| {
            let name = String::from_utf8(heat.prefix.to_vec()).unwrap();
            let kind = if heat.is_key { "key" } else { "prefix" };
            format!("{kind} {name} {} {} {} {}", heat.reads, heat.writes, heat.bytes, heat.watchers)
        };
        entries.finish().into_iter().filter_map(|entry| entry.heat).map(text).collect()
    }

    #[test]
    fn keys_are_listed_and_summed_up_by_prefix() {
        let separator = Bytes::from_static(b"/");
        let request = TopRequest { separator: separator.clone(), depth: 2, ..TopRequest::default() };
        // The rates of `/a/b/2` and `/c` alone would be guesses.
        let expected =
            ["prefix  4 6 100 5", "prefix /a/b/ 4 4 80 3", "key /a/b/1 2 2 40 3", "prefix /a/ 0 0 0 3"];
        assert_eq!(entries(&request), expected);
        let request = TopRequest { separator, limit: 2, ..TopRequest::default() };
        assert_eq!(entries(&request), ["prefix  4 6 100 5", "prefix /a/ 4 4 80 5"]);
        let request = TopRequest { prefix: "/c".into(), ..TopRequest::default() };
        assert_eq!(entries(&request), ["prefix /c 0 2 20 0"]);
    }

    #[test]
    fn entries_have_the_requested_order() {
        let operation =
            |name: &str, is_write, bytes| Operation { bytes, times: 1.0, ..operation(name, true, is_write) };
        let operations = [
            ("read", false, 1),
            ("write", true, 1),
            ("write", true, 1),
            ("read", false, 1),
            ("large", true, 9),
        ]
        .map(|(name, is_write, bytes)| operation(name, is_write, bytes));
        for (order, expected) in [
            (Order::Operations, "read"),
            (Order::Reads, "read"),
            (Order::Writes, "write"),
            (Order::Bytes, "large"),
            (Order::Watchers, "watched"),
        ] {
            let request = TopRequest { order: order.into(), limit: 2, ..TopRequest::default() };
            let mut entries = HeatTable::new(&request);
            operations.iter().for_each(|operation| entries.add(operation, 1.0));
            entries.watch(b"watched", b"", 1.0);
            assert_eq!(entries.finish()[1].heat.as_ref().unwrap().prefix, expected, "{order:?}");
        }
    }
}
