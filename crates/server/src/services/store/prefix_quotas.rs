//! The quotas by prefix of the Store service: set, remove and list them.

use std::sync::Arc;

use api::etcdrs::v1::{
    Limits, ListLimitsResponse, ListQuotasRequest, ListQuotasResponse, Quota, RemoveQuotaRequest,
    RemoveQuotaResponse, SetLimitsRequest, SetQuotaRequest, SetQuotaResponse,
};
use api::etcdserverpb::ResponseHeader;
use api::internal::{HistoryQuota, PrefixQuota};
use bytes::Bytes;
use state::prefix_quotas::range;
use state::{Command, Output, Permit};

use crate::grpc::{Failure, Framed};
use crate::services::caller::Caller;
use crate::services::{GrpcServer, ReadScope, decode, encode, kv};

/// The maximum length of a prefix. Snapshots have the format of etcd's database, which limits keys to 32 KiB.
const PREFIX_MAX: usize = 4096;

pub(crate) async fn set(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: SetQuotaRequest = decode(&raw)?;
    replace(server, caller, Limits { quota: request.quota, ..Limits::default() }).await
}

pub(crate) async fn set_limits(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: SetLimitsRequest = decode(&raw)?;
    replace(server, caller, request.limits.unwrap_or_default()).await
}

async fn replace(server: &GrpcServer, caller: &Caller, limits: Limits) -> Framed {
    let command = match checked(limits)? {
        (quota, 0) => Command::prefix_quota_set(&quota),
        (quota, history_bytes) => {
            Command::history_quota_set(&HistoryQuota { quota: Some(quota), history_bytes })
        }
    };
    let command = server.authorize_write(caller, command, |permit| permit.root()).await?;
    let header = propose(server, command).await?;
    encode::frame(&SetQuotaResponse { header: Some(header) })
}

/// Returns the quota and its limit of history.
fn checked(limits: Limits) -> Result<(PrefixQuota, u64), Failure> {
    let Quota { prefix, bytes, keys, .. } = limits.quota.unwrap_or_default();
    if prefix.len() > PREFIX_MAX {
        return Err(Failure::invalid(format!(
            "etcd-rs: the prefix of a quota may have {PREFIX_MAX} bytes, not {}",
            prefix.len()
        )));
    }
    match [bytes, keys, limits.history_bytes].map(u64::try_from) {
        [Ok(0), Ok(0), Ok(0)] => Err(Failure::invalid("etcd-rs: a quota needs a limit of bytes or keys")),
        [Ok(bytes), Ok(keys), Ok(history_bytes)] => Ok((PrefixQuota { prefix, bytes, keys }, history_bytes)),
        _ => Err(Failure::invalid("etcd-rs: the limit of a quota is negative")),
    }
}

pub(crate) async fn remove(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let RemoveQuotaRequest { prefix } = decode(&raw)?;
    let command = Command::prefix_quota_set(&PrefixQuota { prefix: prefix.clone(), bytes: 0, keys: 0 });
    let command = server.authorize_write(caller, command, |permit| permit.root()).await?;
    server.read(ReadScope::Cluster).await?;
    // While there are no quotas, a member may not know this command.
    if !server.member.prefix_quotas.read().contains(&prefix) {
        let prefix = String::from_utf8_lossy(&prefix);
        return Err(Failure::not_found(format!("etcd-rs: there is no quota for the prefix {prefix:?}")));
    }
    let header = propose(server, command).await?;
    encode::frame(&RemoveQuotaResponse { header: Some(header) })
}

async fn propose(server: &GrpcServer, command: Command) -> Result<ResponseHeader, Failure> {
    match server.write_rules(command).await? {
        Output::Revision(revision) => Ok(server.member.header(revision)),
        other => Err(kv::mismatched(&other)),
    }
}

pub(crate) async fn list(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let ListLimitsResponse { header, limits } = readable(server, caller, &raw).await?;
    let quotas = limits.into_iter().filter_map(|limits| limits.quota).collect();
    encode::frame(&ListQuotasResponse { header, quotas })
}

pub(crate) async fn list_limits(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    encode::frame(&readable(server, caller, &raw).await?)
}

/// The quotas of the prefixes that the caller may read entirely.
async fn readable(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Result<ListLimitsResponse, Failure> {
    decode::<ListQuotasRequest>(raw)?;
    server.read(ReadScope::of_quotas(caller)).await?;
    let member = &server.member;
    let (identity, rules) = server.identity(caller).await?;
    let permit = Permit::new(&rules, identity.as_ref(), &member.lessor);
    permit.user()?;
    let view = member.reader.read();
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let quotas = member.prefix_quotas.read().to_vec();
    let limits = quotas.iter().filter_map(|(quota, (history_used, history_limit))| {
        let keys = range(quota);
        permit.watch(&keys.key, &keys.range_end).ok()?;
        let used = view.usage(&keys.key, &keys.range_end);
        let quota = Quota {
            prefix: quota.prefix.clone(),
            bytes: signed(quota.bytes),
            keys: signed(quota.keys),
            bytes_used: signed(used.bytes),
            keys_used: signed(used.keys),
        };
        Some(Limits {
            quota: Some(quota),
            history_bytes: signed(*history_limit),
            history_bytes_used: signed(*history_used),
        })
    });
    let limits = limits.collect();
    member.users.rules().check_after_read(identity.as_ref())?;
    Ok(ListLimitsResponse { header: Some(member.header(view.revision())), limits })
}
