//! Formats responses: one module per output format.
//!
//! Every format writes an [`Answer`] into a buffer, or rejects answers it does not support. As in etcdctl,
//! the rejection comes after the request: a `put` has been executed by then.

mod fields;
mod json;
mod protobuf;
mod simple;
mod size;
mod table;

use std::time::Duration;

use api::MemberId;
use api::etcdrs::v1::{ListLimitsResponse, ListQuotasResponse};
use api::etcdserverpb::{
    AlarmResponse, AuthEnableResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse, HashKvResponse,
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse, MemberPromoteResponse,
    MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse, PutResponse, RangeResponse,
    ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};
use api::mvccpb::KeyValue;

use mvcc::KvHash;
use prost::Message as _;

use crate::failure::{Failure, Result};
use crate::go;

pub use api::json::go_string as json_string;
pub(crate) use json::message as json_message;
pub(crate) use simple::{interval, prefix_end};
pub use size::si;
pub(crate) use table::status_with_builds;

/// The values of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "simple" => Some(Self::Simple),
            "json" => Some(Self::Json),
            "fields" => Some(Self::Fields),
            "table" => Some(Self::Table),
            "protobuf" => Some(Self::Protobuf),
            _ => None,
        }
    }
}

/// A response that can be printed.
#[derive(Debug)]
pub enum Answer<'a> {
    Get(&'a RangeResponse),
    Put(&'a PutResponse),
    Delete(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchResponse),
    /// The server rejected the watch. The reason is printed as an error.
    WatchRefused,
    LeaseGrant(&'a LeaseGrantResponse),
    LeaseRevoke(&'a LeaseRevokeResponse, i64),
    LeaseTimeToLive(&'a LeaseTimeToLiveResponse, ShowKeys),
    LeaseKeepAlive(&'a LeaseKeepAliveResponse),
    LeaseList(&'a LeaseLeasesResponse),
    Members(&'a MemberListResponse),
    MemberAdd(&'a MemberAddResponse),
    MemberRemove(&'a MemberRemoveResponse, MemberId),
    MemberUpdate(&'a MemberUpdateResponse, MemberId),
    MemberPromote(&'a MemberPromoteResponse, MemberId),
    MoveLeader {
        response: &'a MoveLeaderResponse,
        from: MemberId,
        to: MemberId,
    },
    Health(&'a [Health]),
    Status(&'a [(String, StatusResponse)]),
    HashKv(&'a [(String, HashKvResponse)]),
    Alarms(&'a AlarmResponse),
    AuthStatus(&'a AuthStatusResponse),
    /// A user, role or quota was changed. The response has only a header; the simple format prints this text.
    AccessChanged(Option<&'a ResponseHeader>, &'a str),
    User(&'a AuthUserGetResponse, &'a str),
    Users(&'a AuthUserListResponse),
    Role(&'a AuthRoleGetResponse, &'a str),
    Roles(&'a AuthRoleListResponse),
    /// The requested action and the response.
    Downgrade(&'a str, &'a DowngradeResponse),
    Quotas(&'a ListLimitsResponse),
    SnapshotStatus(&'a SnapshotStatus),
    /// The hash of the key history in a file.
    OfflineHash(&'a KvHash),
}

impl Answer<'_> {
    /// The name and the encoding of a response that is printed as it is; `None` for all others.
    fn message(&self) -> Option<(&'static str, Vec<u8>)> {
        Some(match self {
            Self::Get(response) => ("etcdserverpb.RangeResponse", response.encode_to_vec()),
            Self::Put(response) => ("etcdserverpb.PutResponse", response.encode_to_vec()),
            Self::Delete(response) => ("etcdserverpb.DeleteRangeResponse", response.encode_to_vec()),
            Self::Txn(response) => ("etcdserverpb.TxnResponse", response.encode_to_vec()),
            Self::LeaseRevoke(response, _) => ("etcdserverpb.LeaseRevokeResponse", response.encode_to_vec()),
            Self::Members(response) => ("etcdserverpb.MemberListResponse", response.encode_to_vec()),
            Self::MemberAdd(response) => ("etcdserverpb.MemberAddResponse", response.encode_to_vec()),
            Self::MemberRemove(response, _) => {
                ("etcdserverpb.MemberRemoveResponse", response.encode_to_vec())
            }
            Self::MemberUpdate(response, _) => {
                ("etcdserverpb.MemberUpdateResponse", response.encode_to_vec())
            }
            Self::MemberPromote(response, _) => {
                ("etcdserverpb.MemberPromoteResponse", response.encode_to_vec())
            }
            Self::MoveLeader { response, .. } => {
                ("etcdserverpb.MoveLeaderResponse", response.encode_to_vec())
            }
            Self::Alarms(response) => ("etcdserverpb.AlarmResponse", response.encode_to_vec()),
            Self::AuthStatus(response) => ("etcdserverpb.AuthStatusResponse", response.encode_to_vec()),
            // All messages that have only a header have the same encoding.
            Self::AccessChanged(header, _) => {
                let response = AuthEnableResponse { header: header.copied() };
                ("etcdserverpb.AuthEnableResponse", response.encode_to_vec())
            }
            Self::User(response, _) => ("etcdserverpb.AuthUserGetResponse", response.encode_to_vec()),
            Self::Users(response) => ("etcdserverpb.AuthUserListResponse", response.encode_to_vec()),
            Self::Role(response, _) => ("etcdserverpb.AuthRoleGetResponse", response.encode_to_vec()),
            Self::Roles(response) => ("etcdserverpb.AuthRoleListResponse", response.encode_to_vec()),
            Self::Downgrade(_, response) => ("etcdserverpb.DowngradeResponse", response.encode_to_vec()),
            Self::Quotas(ListLimitsResponse { header, limits }) => {
                let quotas = limits.iter().filter_map(|limits| limits.quota.clone()).collect();
                (
                    "etcdrs.v1.ListQuotasResponse",
                    ListQuotasResponse { header: *header, quotas }.encode_to_vec(),
                )
            }
            _ => return None,
        })
    }
}

/// Whether to print the keys of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShowKeys {
    Yes,
    No,
}

/// The result of `endpoint health` for an endpoint, which is healthy if there is no error.
#[derive(Debug)]
pub struct Health {
    pub endpoint: String,
    pub took: Duration,
    pub error: Option<String>,
}

impl Health {
    fn took(&self) -> String {
        go::Duration::from(self.took).to_string()
    }
}

/// The contents of a snapshot.
#[derive(Debug, Default)]
pub struct SnapshotStatus {
    pub hash: u32,
    pub revision: i64,
    pub total_keys: usize,
    /// The size of the database in the file, in bytes.
    pub total_size: u64,
    /// The storage version of etcd; empty before 3.6.
    pub version: String,
}

/// The output settings.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub format: Format,
    pub hex: bool,
    /// Whether to print only the values of keys; used by the simple format.
    pub(crate) values_only: bool,
}

impl Printer {
    /// Formats a response.
    pub fn print(&self, answer: &Answer<'_>) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        let known = match self.format {
            Format::Simple => {
                simple::print(&mut text, answer, self.style());
                true
            }
            Format::Json => {
                text = json::print(answer, self.hex);
                true
            }
            Format::Fields => fields::print(&mut text, answer, self.hex),
            Format::Table => table::print(&mut text, answer),
            Format::Protobuf => protobuf::print(&mut text, answer)?,
        };
        if known { Ok(text) } else { Err(self.unsupported()) }
    }

    /// Formats the start of a `get` response that arrives in pages, with its first page. For the simple and
    /// fields formats.
    pub(crate) fn print_page_first(&self, first: &RangeResponse) -> Vec<u8> {
        let mut text = Vec::new();
        if self.format == Format::Fields {
            fields::page_begin(&mut text, first, self.hex);
        }
        text.extend(self.print_page(&first.kvs));
        text
    }

    /// Formats another page.
    pub(crate) fn print_page(&self, kvs: &[KeyValue]) -> Vec<u8> {
        let mut text = Vec::new();
        match self.format {
            Format::Fields => fields::page(&mut text, kvs, self.hex),
            _ => simple::pairs(&mut text, kvs, self.style()),
        }
        text
    }

    /// Formats the end of the response.
    pub(crate) fn print_page_end(&self, more: bool, count: i64) -> Vec<u8> {
        let mut text = Vec::new();
        if self.format == Format::Fields {
            fields::page_end(&mut text, more, count);
        }
        text
    }

    fn style(&self) -> simple::Style {
        simple::Style { hex: self.hex, values_only: self.values_only }
    }

    fn unsupported(&self) -> Failure {
        let name = match self.format {
            Format::Simple => "simple",
            Format::Json => "json",
            Format::Fields => "fields",
            Format::Table => "table",
            Format::Protobuf => "protobuf",
        };
        Failure::bad_feature(format!("{name} not supported as output format"))
    }
}

fn header(header: Option<&ResponseHeader>) -> ResponseHeader {
    header.copied().unwrap_or_default()
}

fn alarm_name(alarm: i32) -> String {
    match alarm {
        0 => "NONE".to_owned(),
        1 => "NOSPACE".to_owned(),
        2 => "CORRUPT".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
