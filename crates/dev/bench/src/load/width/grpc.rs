//! The rows of the gRPC API, at a member and through both proxies.

use std::cell::Cell;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use api::mvccpb::KeyValue;
use api::{Method, etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use bytes::Bytes;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;
use pb::watch_request::RequestUnion;
use prost::Message;
use tokio::sync::Notify;

use super::data::Data;
use super::row::{Cost, Row, on, row};
use super::session::Session;
use crate::bulk_client::BulkClient;
use crate::data_set::{ALL, DataSet, FIFTH, OBJECT, SMALL, first_page};
use crate::load::auth::{USER, login};
use crate::messages::{self, WATCH, framed, prefix_end, skim_watch_response, value};
use crate::streams::{Streams, cut};

/// The length of a lease that outlives the workload, in seconds.
const TTL: i64 = 3600;
/// The lists after which a value cache is full.
const WARM: u64 = 4;

static OBJECTS: LazyLock<Bytes> = LazyLock::new(|| messages::object_of(1, 256 * OBJECT));
static MEBIBYTE: LazyLock<Bytes> = LazyLock::new(|| messages::value_of(1, 1 << 20));

/// The rows that leave the data set as it is.
pub(super) fn rows() -> Vec<Row> {
    let mut rows = vec![
        on(Data::Few, "grpc", common().into_iter().chain(keys()).chain(leases()).chain(others())),
        on(Data::Empty, "grpc", large_puts()),
        on(Data::Auth, "grpc.auth", auth()),
        on(Data::Small, "grpc", lists()),
        on(Data::Large, "grpc", lists()),
    ];
    for (prefix, command) in [("proxy.grpc", "grpc-proxy"), ("proxy.tcp", "gateway")] {
        let through = |row: Row| row.cost(Cost::Proxy(command));
        let bulk = [row("list", 3, async |s, _| list(s, first_page(0)).await), row("snapshot", 1, snapshot)];
        rows.push(on(Data::Few, prefix, common().map(through)));
        rows.push(on(Data::Empty, prefix, [through(row("put.1m", 50, put_mebibyte))]));
        rows.push(on(Data::Large, prefix, bulk.map(through)));
    }
    rows.into_iter().flatten().collect()
}

/// The rows that destroy the history, and at last some keys.
pub(super) fn destructive_rows() -> Vec<Row> {
    let rows = || {
        [
            row("compact", 1, compact),
            row("defragment", 1, defragment).after(compact),
            row("defragment.clean", 1, defragment).after(compact).warm_up(1),
            row("delete.prefix.prev-kv", 1, async |s, _| delete(s, "/registry/pods/", true).await),
            row("delete.prefix", 1, async |s, _| delete(s, FIFTH, false).await),
        ]
    };
    [Data::Small, Data::Large]
        .into_iter()
        .flat_map(|data| on(data, "grpc", rows().map(Row::destructive)))
        .collect()
}

/// The calls that also go through the proxies.
fn common() -> [Row; 8] {
    [
        row("get", 1000, async |s, n| get(s, messages::get(s.key(n), false)).await),
        row("get.concurrent", 3000, async |s, n| get(s, messages::get(s.key(n), false)).await).concurrent(),
        row("get.serializable", 1000, async |s, n| get(s, messages::get(s.key(n), true)).await),
        row("put", 200, async |s, n| put(s, scratch("put", n), value(n)).await),
        row("put.concurrent", 2000, async |s, n| put(s, scratch("put", n), value(n)).await).concurrent(),
        row("txn.read-only", 1000, async |s, n| read_in_txn(s, n, 1).await),
        row("watch.100-watchers", 4, async |s, _| follow(s, 100, false).await),
        // etcd's gRPC proxy forwards renewals only twice a second, and at most once for each lease.
        row("lease.keep-alive.burst", 3, async |s, n| keep_alive(s, n, 100).await)
            .after(async |s, calls| grant(s, 100 * calls).await),
    ]
}

fn keys() -> Vec<Row> {
    let fill = |name| {
        async move |s: &Session<'_>, calls| {
            for number in 0..calls {
                put(s, scratch(name, number), value(number)).await?;
            }
            Ok(())
        }
    };
    vec![
        row("get.missing", 1000, async |s, n| {
            let request = messages::get(scratch("missing", n), false);
            s.check(Method::Range, request, |r: pb::RangeResponse| r.count == 0).await
        }),
        row("list.limit-10", 500, async |s, _| {
            s.check(Method::Range, first_page(10), |r: pb::RangeResponse| r.more && r.kvs.len() == 10).await
        }),
        row("put.prev-kv", 200, async |s, n| {
            let request = pb::PutRequest { prev_kv: true, ..messages::put(scratch("previous", n), value(0)) };
            s.check(Method::Put, request, |r: pb::PutResponse| {
                r.prev_kv.is_some_and(|kv| kv.value == value(n))
            })
            .await
        })
        .after(fill("previous")),
        row("delete.key", 200, async |s, n| {
            let request = pb::DeleteRangeRequest { key: scratch("delete", n), ..Default::default() };
            s.check(Method::DeleteRange, request, |r: pb::DeleteRangeResponse| r.deleted == 1).await
        })
        .after(fill("delete")),
        row("txn.read-only.100-gets", 100, async |s, n| read_in_txn(s, n, 100).await),
        row("txn.create", 200, async |s, n| {
            let key = scratch("create", n);
            let request =
                messages::guarded(&key, Request::RequestPut(messages::put(key.clone(), value(n))), 0);
            s.check(Method::Txn, request, |r: pb::TxnResponse| r.succeeded).await
        }),
        row("txn.conflict", 200, async |s, n| {
            let request =
                messages::guarded(&s.key(n), Request::RequestPut(messages::put(s.key(n), value(n))), 0);
            s.check(Method::Txn, request, |r| messages::conflicting_revision(r).is_ok()).await
        }),
        row("txn.100-puts", 100, async |s, n| {
            let put = |at| Request::RequestPut(messages::put(scratch("batch", 100 * n + at), value(at)));
            s.check(Method::Txn, txn((0..100).map(put)), |r: pb::TxnResponse| r.responses.len() == 100).await
        }),
        row("watch.1-watcher", 4, async |s, _| follow(s, 1, false).await),
        row("watch.1-watcher.prev-kv", 4, async |s, _| follow(s, 1, true).await),
        row("watch.create", 10, async |s, _| {
            watch(s, &messages::watch_with_previous("/idle/"), 500).await.map(drop)
        }),
    ]
}

fn large_puts() -> [Row; 3] {
    let put_object = async |s: &Session<'_>, n| {
        let start = usize::try_from(n % 256)? * OBJECT;
        put(s, scratch("object", n), OBJECTS.slice(start..start + OBJECT)).await
    };
    [
        row("put.8k", 500, put_object),
        row("put.8k.concurrent", 15_000, put_object).concurrent(),
        row("put.1m", 200, put_mebibyte),
    ]
}

/// The reads of a whole data set.
fn lists() -> Vec<Row> {
    let current = async |s: &Session<'_>, _| list(s, first_page(0)).await;
    let old = async |s: &Session<'_>, _| list(s, at_old(s, first_page(0))).await;
    let sorted = |target: SortTarget| pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..first_page(10)
    };
    let top = |request: pb::RangeRequest| {
        async move |s: &Session<'_>, _| {
            s.check(Method::Range, request.clone(), |r: pb::RangeResponse| r.kvs.len() == 10).await
        }
    };
    vec![
        row("get.cold", 1000, async |s, n| get(s, messages::get(s.key(n), false)).await).cold(),
        row("get.old", 1000, async |s, n| get(s, at_old(s, messages::get(s.key(n), false))).await),
        row("list.cold", 1, current).cold(),
        row("list.cold.old", 1, old).cold(),
        row("list.warm.old", 2, old).warm_up(WARM),
        row("list.pages.cold", 1, async |s, _| pages(s, first_page(500)).await).cold(),
        row("list.pages.cold.old", 1, async |s, _| pages(s, at_old(s, first_page(10_000))).await).cold(),
        row("range-stream.cold", 1, range_stream).cold(),
        row("range-stream.third", 1, range_stream).cold().warm_up(2),
        row("list.memory", 3, current).cold().cost(Cost::Memory),
        row("list.warm", 3, current).warm_up(WARM),
        row("list.pages.warm", 1, async |s, _| pages(s, first_page(500)).await).warm_up(WARM),
        row("range-stream.warm", 3, range_stream).warm_up(WARM),
        row("list.keys-only", 3, async |s, _| {
            list(s, pb::RangeRequest { keys_only: true, ..first_page(0) }).await
        }),
        row("list.sort-by-value", 2, top(sorted(SortTarget::Value))),
        row("list.sort-by-revision", 2, top(sorted(SortTarget::Mod))),
        row("count", 50, async |s, _| count(s, messages::count(ALL)).await),
        row("count.old", 20, async |s, _| count(s, at_old(s, messages::count(ALL))).await),
        row("txn.read-only.list", 2, async |s, _| {
            let response = s.call(Method::Txn, txn([Request::RequestRange(first_page(0))])).await?;
            is_whole(s, &ranges(response).next().context("no range")?.kvs, s.set.value_bytes)
        }),
        row("watch.replay.cold", 1, async |s, _| replay(s, false).await).cold(),
        row("watch.replay.prev-kv.cold", 1, async |s, _| replay(s, true).await).cold(),
        row("watch.replay.prev-kv.warm", 1, async |s, _| replay(s, true).await).warm_up(1),
        row("hash", 3, async |s, _| s.check(Method::Hash, (), |r: pb::HashResponse| r.hash != 0).await),
        row("hash-kv", 3, async |s, _| {
            s.check(Method::HashKv, (), |r: pb::HashKvResponse| r.hash != 0).await
        }),
        row("snapshot", 2, snapshot),
    ]
}

fn leases() -> Vec<Row> {
    vec![
        row("lease.grant", 200, async |s, _| grant(s, 1).await),
        row("lease.keep-alive", 20, async |s, n| keep_alive(s, n, 1).await)
            .after(async |s, _| grant(s, 100).await),
        row("lease.put", 200, attach).after(grant),
        row("lease.time-to-live", 1000, async |s, _| {
            let request = pb::LeaseTimeToLiveRequest { id: s.lease(0), keys: true };
            s.check(Method::LeaseTimeToLive, request, |r: pb::LeaseTimeToLiveResponse| r.keys.len() == 1)
                .await
        })
        .after(async |s, _| grant_with_keys(s, 1).await),
        row("lease.list", 100, async |s, _| {
            s.check(Method::LeaseLeases, (), |r: pb::LeaseLeasesResponse| r.leases.len() >= 200).await
        })
        .after(async |s, _| grant(s, 200).await),
        row("lease.revoke", 200, async |s, n| {
            s.check(Method::LeaseRevoke, pb::LeaseRevokeRequest { id: s.lease(n) }, has_header).await
        })
        .after(grant_with_keys),
        row("lock", 150, lock_and_unlock).after(grant),
        row("lock.concurrent", 150, lock_and_unlock).after(grant).concurrent(),
        row("election.campaign", 150, async |s, n| resign(s, campaign(s, "campaign", n).await?).await)
            .after(grant),
        row("election.leader", 1000, async |s, _| {
            let request = election::LeaderRequest { name: "leader".into() };
            s.check(Method::Leader, request, |r: election::LeaderResponse| r.kv.is_some()).await
        })
        .after(async |s, _| grant(s, 1).await.and(campaign(s, "leader", 0).await.map(drop))),
        row("election.observe", 4, observe).after(grant),
    ]
}

fn others() -> [Row; 4] {
    [
        row("status", 1000, async |s, _| {
            s.check(Method::Status, (), |r: pb::StatusResponse| r.leader != 0).await
        }),
        row("member-list", 1000, async |s, _| {
            s.check(Method::MemberList, (), |r: pb::MemberListResponse| r.members.len() == 1).await
        }),
        row("alarm-list", 200, async |s, _| {
            s.check(Method::Alarm, (), |r: pb::AlarmResponse| r.alarms.is_empty()).await
        }),
        row("connect", 150, async |s, _| BulkClient::connect(s.address).await?.revision().await.map(drop)),
    ]
}

fn auth() -> [Row; 6] {
    [
        row("authenticate", 3, async |s, _| {
            s.check(Method::Authenticate, login(USER), |r: pb::AuthenticateResponse| !r.token.is_empty())
                .await
        }),
        row("put-and-get", 10, async |s, _| {
            let mut client = BulkClient::connect(s.address).await?;
            client.token.clone_from(&s.loaded.user_token);
            for key in (0..50).map(messages::hot_key) {
                let _: pb::PutResponse =
                    client.call(messages::PUT, &messages::put(key.clone(), value(0))).await?;
                let read: pb::RangeResponse =
                    client.call(messages::RANGE, &messages::get(key, false)).await?;
                ensure!(read.count == 1, "the key is missing");
            }
            Ok(())
        }),
        row("user-add", 3, async |s, n| {
            let name = format!("user-{n}");
            let password = "password".to_owned();
            s.check(
                Method::UserAdd,
                pb::AuthUserAddRequest { name, password, ..Default::default() },
                has_header,
            )
            .await
        }),
        row("user-list", 200, async |s, _| {
            s.check(Method::UserList, (), |r: pb::AuthUserListResponse| r.users.len() >= 2).await
        }),
        row("role-get", 200, async |s, _| {
            let request = pb::AuthRoleGetRequest { role: USER.to_owned() };
            s.check(Method::RoleGet, request, |r: pb::AuthRoleGetResponse| r.perm.len() == 100).await
        }),
        row("role-add-and-delete", 200, async |s, _| {
            s.check(Method::RoleAdd, pb::AuthRoleAddRequest { name: "new".to_owned() }, has_header).await?;
            s.check(Method::RoleDelete, pb::AuthRoleDeleteRequest { role: "new".to_owned() }, has_header)
                .await
        }),
    ]
}

/// Checks any response whose only field is its header.
fn has_header(response: pb::CompactionResponse) -> bool {
    response.header.is_some()
}

/// A key outside the data set.
fn scratch(name: &str, number: u64) -> Bytes {
    format!("/scratch/{name}/{number:08}").into()
}

fn at_old(session: &Session<'_>, request: pb::RangeRequest) -> pb::RangeRequest {
    pb::RangeRequest { revision: session.loaded.old_revision, ..request }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn ranges(response: pb::TxnResponse) -> impl Iterator<Item = pb::RangeResponse> {
    response.responses.into_iter().filter_map(|op| match op.response? {
        Response::ResponseRange(range) => Some(range),
        _ => None,
    })
}

/// Fails unless these are as many keys as the data set has, with values of this size.
fn is_whole(session: &Session<'_>, kvs: &[KeyValue], value_bytes: usize) -> Result<()> {
    ensure!(kvs.len() as u64 == session.set.keys, "a list of {} keys", kvs.len());
    ensure!(kvs.iter().all(|kv| kv.value.len() == value_bytes), "a value of another size");
    Ok(())
}

/// The version of each key at the revision of a request.
const fn version(request: &pb::RangeRequest) -> i64 {
    if request.revision == 0 { 2 } else { 1 }
}

pub(super) async fn put(session: &Session<'_>, key: Bytes, value: Bytes) -> Result<()> {
    session.check(Method::Put, messages::put(key, value), has_header).await
}

async fn put_mebibyte(session: &Session<'_>, number: u64) -> Result<()> {
    put(session, scratch("mebibyte", number), MEBIBYTE.clone()).await
}

async fn get(session: &Session<'_>, request: pb::RangeRequest) -> Result<()> {
    let expected = (version(&request), session.set.value_bytes);
    let is_expected = |response: pb::RangeResponse| matches!(&response.kvs[..], [kv] if (kv.version, kv.value.len()) == expected);
    session.check(Method::Range, request, is_expected).await
}

async fn read_in_txn(session: &Session<'_>, number: u64, gets: u64) -> Result<()> {
    let request =
        txn((0..gets).map(|at| Request::RequestRange(messages::get(session.key(number + at), false))));
    let found = |response| ranges(response).filter(|range| range.kvs.len() == 1).count() as u64;
    session.check(Method::Txn, request, |response| found(response) == gets).await
}

async fn count(session: &Session<'_>, request: pb::RangeRequest) -> Result<()> {
    let keys = i64::try_from(session.set.keys)?;
    session.check(Method::Range, request, |response: pb::RangeResponse| response.count == keys).await
}

async fn list(session: &Session<'_>, request: pb::RangeRequest) -> Result<()> {
    let version = version(&request);
    let bytes = if request.keys_only { 0 } else { session.set.value_bytes };
    let response: pb::RangeResponse = session.call(Method::Range, request).await?;
    ensure!(response.kvs.iter().all(|kv| kv.version == version), "a key of another revision");
    is_whole(session, &response.kvs, bytes)
}

async fn pages(session: &Session<'_>, mut request: pb::RangeRequest) -> Result<()> {
    let mut kvs = Vec::new();
    loop {
        let page: pb::RangeResponse = session.call(Method::Range, request.clone()).await?;
        kvs.extend(page.kvs);
        match kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
            _ => return is_whole(session, &kvs, session.set.value_bytes),
        }
    }
}

/// Makes a call with a stream of responses, and passes each to `take`.
async fn receive<M: Message + Default>(
    session: &Session<'_>,
    method: Method,
    request: impl Message,
    mut take: impl FnMut(M),
) -> Result<()> {
    let mut partial = Vec::new();
    let mut decoded = Ok(());
    let add = |piece: &[u8]| {
        partial.extend_from_slice(piece);
        match cut(&partial, |message| Ok(M::decode(message).map(&mut take)?)).map(<[u8]>::len) {
            Ok(rest) => drop(partial.drain(..partial.len() - rest)),
            Err(error) => decoded = Err(error),
        }
    };
    session.client().await?.send(method.path(), framed(&request).into(), add).await?;
    decoded
}

async fn range_stream(session: &Session<'_>, _: u64) -> Result<()> {
    let mut kvs = Vec::new();
    let take = |chunk: pb::RangeStreamResponse| kvs.extend(chunk.range_response.unwrap_or_default().kvs);
    receive(session, Method::RangeStream, first_page(0), take).await?;
    is_whole(session, &kvs, session.set.value_bytes)
}

async fn snapshot(session: &Session<'_>, _: u64) -> Result<()> {
    let mut bytes = 0;
    let DataSet { keys, value_bytes, .. } = session.set;
    receive(session, Method::Snapshot, (), |chunk: pb::SnapshotResponse| bytes += chunk.blob.len()).await?;
    ensure!(bytes as u64 > keys * *value_bytes as u64, "a snapshot of {bytes} bytes");
    Ok(())
}

/// Compacts the whole history. Its put makes sure that there is something to compact.
async fn compact(session: &Session<'_>, _: u64) -> Result<()> {
    put(session, scratch("compact", 0), value(0)).await?;
    let request =
        pb::CompactionRequest { revision: session.client().await?.revision().await?, physical: true };
    session.check(Method::Compact, request, has_header).await
}

async fn defragment(session: &Session<'_>, _: u64) -> Result<()> {
    // etcd's response is empty.
    session.call(Method::Defragment, ()).await
}

async fn delete(session: &Session<'_>, prefix: &'static str, prev_kv: bool) -> Result<()> {
    let request = pb::DeleteRangeRequest { key: prefix.into(), range_end: prefix_end(prefix), prev_kv };
    let fifths = if prefix == FIFTH { 1 } else { 4 };
    let keys = usize::try_from(session.set.keys / 5 * fifths)?;
    let is_expected = |response: pb::DeleteRangeResponse| {
        usize::try_from(response.deleted) == Ok(keys)
            && response.prev_kvs.len() == if prev_kv { keys } else { 0 }
    };
    session.check(Method::DeleteRange, request, is_expected).await
}

/// Creates equal watchers on one stream. Returns the stream, and the events that have already arrived.
async fn watch(
    session: &Session<'_>,
    create: &pb::WatchCreateRequest,
    watchers: u64,
) -> Result<(Streams, u64)> {
    let request =
        framed(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) });
    let mut streams = Streams::connect(session.address).await?;
    let mut stream = None;
    for _ in 0..watchers {
        stream = Some(streams.open_or_send(stream, WATCH, &request)?);
    }
    let mut created = 0;
    let mut events = 0;
    while created < watchers {
        let take = |_, message: &[u8]| {
            let (count, is_created) = skim_watch_response(message, |_| Some(())).context("a bad response")?;
            created += u64::from(is_created);
            events += count;
            Ok(())
        };
        streams.turn(take).await?;
    }
    Ok((streams, events))
}

/// Waits for exactly this number of events, each with at least this size.
async fn events(streams: &mut Streams, expected: u64, bytes: usize) -> Result<()> {
    let mut events = 0;
    while events < expected {
        let take = |_, message: &[u8]| {
            let skimmed = skim_watch_response(message, |event| (event.len() >= bytes).then_some(()));
            events += skimmed.context("an event lacks a value")?.0;
            Ok(())
        };
        streams.turn(take).await?;
    }
    ensure!(events == expected, "{events} events instead of {expected}");
    Ok(())
}

/// Puts a key 50 times, and receives the events.
async fn follow(session: &Session<'_>, watchers: u64, prev_kv: bool) -> Result<()> {
    const PUTS: u64 = 50;
    let write = async || put(session, "/followed/key".into(), messages::value_of(0, SMALL)).await;
    write().await?;
    let create = pb::WatchCreateRequest { prev_kv, ..messages::watch_with_previous("/followed/") };
    let (mut streams, _) = watch(session, &create, watchers).await?;
    let writes = async {
        for _ in 0..PUTS {
            write().await?;
        }
        Ok(())
    };
    tokio::try_join!(writes, events(&mut streams, PUTS * watchers, SMALL << u8::from(prev_kv))).map(drop)
}

/// Watches the second version of each key.
async fn replay(session: &Session<'_>, prev_kv: bool) -> Result<()> {
    let set = session.set;
    let start_revision = session.loaded.old_revision + 1;
    let create = pb::WatchCreateRequest { prev_kv, start_revision, ..messages::watch_with_previous(ALL) };
    let (mut streams, early) = watch(session, &create, 1).await?;
    events(&mut streams, set.keys.saturating_sub(early), set.value_bytes << u8::from(prev_kv)).await
}

/// Grants leases, and keeps their ids in the session.
pub(super) async fn grant(session: &Session<'_>, leases: u64) -> Result<()> {
    for _ in 0..leases {
        let request = pb::LeaseGrantRequest { ttl: TTL, id: 0 };
        let response: pb::LeaseGrantResponse = session.call(Method::LeaseGrant, request).await?;
        ensure!(response.ttl == TTL, "a lease of {} s", response.ttl);
        session.leases.borrow_mut().push(response.id);
    }
    Ok(())
}

async fn attach(session: &Session<'_>, number: u64) -> Result<()> {
    let put = messages::put(scratch("leased", number), value(number));
    session.check(Method::Put, pb::PutRequest { lease: session.lease(number), ..put }, has_header).await
}

async fn grant_with_keys(session: &Session<'_>, leases: u64) -> Result<()> {
    for number in 0..leases {
        grant(session, 1).await?;
        attach(session, number).await?;
    }
    Ok(())
}

/// Renews 100 leases on one stream, with this many requests in flight.
async fn keep_alive(session: &Session<'_>, call: u64, in_flight: u64) -> Result<()> {
    let mut streams = Streams::connect(session.address).await?;
    let mut stream = None;
    let renewed = Cell::new(0);
    let take = |_, message: &[u8]| {
        ensure!(pb::LeaseKeepAliveResponse::decode(message)?.ttl > 0, "the lease has expired");
        renewed.update(|renewed| renewed + 1);
        Ok(())
    };
    for sent in 1..=100 {
        let request = framed(&pb::LeaseKeepAliveRequest { id: session.lease(100 * call + sent) });
        stream = Some(streams.open_or_send(stream, Method::LeaseKeepAlive.path(), &request)?);
        while sent % in_flight == 0 && renewed.get() < sent {
            streams.turn(take).await?;
        }
    }
    Ok(())
}

async fn lock_and_unlock(session: &Session<'_>, number: u64) -> Result<()> {
    let request = lock::LockRequest { name: "lock".into(), lease: session.lease(number) };
    let lock::LockResponse { key, .. } = session.call(Method::Lock, request).await?;
    ensure!(key.starts_with(b"lock/"), "a lock with another key");
    session.check(Method::Unlock, lock::UnlockRequest { key }, has_header).await
}

async fn campaign(session: &Session<'_>, name: &'static str, number: u64) -> Result<election::LeaderKey> {
    let request =
        election::CampaignRequest { name: name.into(), lease: session.lease(number), value: value(0) };
    let response: election::CampaignResponse = session.call(Method::Campaign, request).await?;
    response.leader.context("a campaign without a leader")
}

async fn resign(session: &Session<'_>, leader: election::LeaderKey) -> Result<()> {
    session.check(Method::Resign, election::ResignRequest { leader: Some(leader) }, has_header).await
}

/// Proclaims 50 values, each after an observer has seen the one before.
async fn observe(session: &Session<'_>, number: u64) -> Result<()> {
    let leader = campaign(session, "observed", number).await?;
    let seen = Notify::new();
    let request = election::LeaderRequest { name: leader.name.clone() };
    let observer = receive(session, Method::Observe, request, |response: election::LeaderResponse| {
        if response.kv.is_some_and(|kv| kv.key.starts_with(b"observed/")) {
            seen.notify_one();
        }
    });
    let proclaimer = async {
        seen.notified().await;
        for number in 1..=50 {
            let request = election::ProclaimRequest { leader: Some(leader.clone()), value: value(number) };
            session.check(Method::Proclaim, request, has_header).await?;
            seen.notified().await;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = observer => bail!("the observer has ended: {result:?}"),
        result = proclaimer => result?,
    }
    resign(session, leader).await
}
