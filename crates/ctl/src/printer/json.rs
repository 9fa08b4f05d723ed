//! The format `json`, with the conventions of Go's `encoding/json`: keys in the order of the struct fields,
//! bytes in base64, 64-bit integers as numbers, `<`, `>` and `&` escaped.
//!
//! Most responses are printed as they are, without the fields that are zero. etcdctl has types of its own for
//! leases, watches, endpoints and snapshots, which print all their fields.

use api::etcdrs::v1::{Limits, ListLimitsResponse};
use api::etcdserverpb::{
    HashKvResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, ResponseHeader, StatusResponse,
    WatchResponse,
};
use api::json::{Style, go_string as string};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message;

use super::{Answer, Health};

/// Formats one line with its newline. `hex` affects only the IDs in lists of members.
pub(super) fn print(answer: &Answer<'_>, hex: bool) -> Vec<u8> {
    let text = match answer {
        Answer::Watch(response) => watch(response),
        Answer::WatchRefused => watch(&WatchResponse { canceled: true, ..Default::default() }),
        Answer::LeaseGrant(response) => Object::of(response.header.as_ref())
            .raw("ID", response.id)
            .raw("TTL", response.ttl)
            .raw("Error", string(&response.error))
            .end(),
        Answer::LeaseKeepAlive(response) => {
            Object::of(response.header.as_ref()).raw("ID", response.id).raw("TTL", response.ttl).end()
        }
        Answer::LeaseTimeToLive(response, _) => time_to_live(response),
        Answer::LeaseList(response) => leases(response),
        Answer::Health(endpoints) => list_or_null(endpoints, health),
        Answer::Status(endpoints) => list_or_null(endpoints, status),
        Answer::HashKv(endpoints) => list_or_null(endpoints, hash_kv),
        Answer::Quotas(response) => quotas(response),
        Answer::SnapshotStatus(status) => Object::of(None)
            .raw("hash", status.hash)
            .raw("revision", status.revision)
            .raw("totalKey", status.total_keys)
            .raw("totalSize", status.total_size)
            .raw("version", string(&status.version))
            .end(),
        Answer::OfflineHash(hash) => Object::of(None)
            .raw("hash", hash.hash)
            .raw("hashRevision", hash.hash_revision)
            .raw("compactRevision", hash.compact_revision)
            .end(),
        answer => {
            let is_about_members = matches!(
                answer,
                Answer::Members(_)
                    | Answer::MemberAdd(_)
                    | Answer::MemberRemove(..)
                    | Answer::MemberUpdate(..)
                    | Answer::MemberPromote(..)
            );
            let (name, wire) = answer.message().unwrap_or_default();
            written(name, wire, Style::Go { hex: hex && is_about_members })
        }
    };
    (text + "\n").into_bytes()
}

/// Formats an encoded message without the fields that are zero.
fn written(name: &str, wire: Vec<u8>, style: Style) -> String {
    let mut text = Vec::new();
    let message = api::json::POOL.get_message_by_name(name).expect("the descriptors have all responses");
    api::json::write(&message, wire.into(), style, &mut text).expect("an encoded message can be decoded");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Formats a message of the API by its full name.
pub(crate) fn message(name: &str, message: &impl Message) -> String {
    written(name, message.encode_to_vec(), Style::Go { hex: false })
}

/// An unfinished JSON object.
struct Object(String);

impl Object {
    /// Begins with the fields of the header, as Go does for an embedded struct.
    fn of(header: Option<&ResponseHeader>) -> Self {
        let mut text = message("etcdserverpb.ResponseHeader", &super::header(header));
        text.pop();
        Self(text)
    }

    /// Adds a key with a value that is already JSON.
    fn raw(mut self, key: &str, value: impl ToString) -> Self {
        let comma = if self.0.len() > 1 { "," } else { "" };
        self.0 += &format!("{comma}{}:{}", string(key), value.to_string());
        self
    }

    fn end(self) -> String {
        self.0 + "}"
    }
}

fn list<T>(values: &[T], write: impl Fn(&T) -> String) -> String {
    let items: Vec<String> = values.iter().map(write).collect();
    format!("[{}]", items.join(","))
}

fn list_or_null<T>(values: &[T], write: impl Fn(&T) -> String) -> String {
    if values.is_empty() { "null".to_owned() } else { list(values, write) }
}

fn watch(response: &WatchResponse) -> String {
    Object::of(None)
        .raw("Header", Object::of(response.header.as_ref()).end())
        .raw("Events", list_or_null(&response.events, |event| message("mvccpb.Event", event)))
        .raw("CompactRevision", response.compact_revision)
        .raw("Canceled", response.canceled)
        .raw("Created", response.created)
        .raw("CancelReason", string(&response.cancel_reason))
        .end()
}

fn time_to_live(response: &LeaseTimeToLiveResponse) -> String {
    let key = |key: &_| format!("\"{}\"", BASE64.encode(key));
    Object::of(response.header.as_ref())
        .raw("id", response.id)
        .raw("ttl", response.ttl)
        .raw("granted-ttl", response.granted_ttl)
        .raw("keys", list_or_null(&response.keys, key))
        .end()
}

fn leases(response: &LeaseLeasesResponse) -> String {
    let leases = list(&response.leases, |lease| Object::of(None).raw("id", lease.id).end());
    Object::of(response.header.as_ref()).raw("leases", leases).end()
}

/// A `ListQuotasResponse` whose quotas also have the fields of their history, if it is limited.
fn quotas(response: &ListLimitsResponse) -> String {
    let quota = |limits: &Limits| {
        let mut text = message("etcdrs.v1.Quota", &limits.quota.clone().unwrap_or_default());
        if limits.history_bytes == 0 {
            return text;
        }
        text.pop();
        Object(text)
            .raw("history_bytes", limits.history_bytes)
            .raw("history_bytes_used", limits.history_bytes_used)
            .end()
    };
    let object = Object::of(None).raw("header", Object::of(response.header.as_ref()).end());
    if response.limits.is_empty() { object } else { object.raw("quotas", list(&response.limits, quota)) }
        .end()
}

fn health(health: &Health) -> String {
    let object = Object::of(None)
        .raw("endpoint", string(&health.endpoint))
        .raw("health", health.error.is_none())
        .raw("took", string(&health.took()));
    match &health.error {
        Some(error) => object.raw("error", string(error)).end(),
        None => object.end(),
    }
}

fn status((endpoint, status): &(String, StatusResponse)) -> String {
    let status = message("etcdserverpb.StatusResponse", status);
    Object::of(None).raw("Endpoint", string(endpoint)).raw("Status", status).end()
}

fn hash_kv((endpoint, hash): &(String, HashKvResponse)) -> String {
    let hash = message("etcdserverpb.HashKVResponse", hash);
    Object::of(None).raw("Endpoint", string(endpoint)).raw("HashKV", hash).end()
}
