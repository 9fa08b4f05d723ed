//! The quotas by prefix of the Store service: set, remove and list them.

use std::sync::Arc;

use ::state::prefix_quotas::range;
use ::state::{Command, Output, PREFIX_QUOTAS};
use api::etcdrs::v1::{
    ListQuotasRequest, ListQuotasResponse, Quota, RemoveQuotaRequest, RemoveQuotaResponse, SetQuotaRequest,
    SetQuotaResponse,
};
use api::etcdserverpb::ResponseHeader;
use api::internal::PrefixQuota;
use bytes::Bytes;

use super::caller::Caller;
use super::{GrpcServer, decode, kv};
use crate::cluster::features;
use crate::grpc::{Failure, Framed, frame};

/// The maximum length of a prefix. Snapshots have the format of etcd's database, which limits keys to 32 KiB.
const PREFIX_MAX: usize = 4096;

pub(super) async fn set(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: SetQuotaRequest = decode(&raw)?;
    let quota = checked(request.quota.unwrap_or_default())?;
    let command =
        server.authorize_write(caller, Command::prefix_quota_set(&quota), |permit| permit.root()).await?;
    features::require(&server.member, &server.peer_client, PREFIX_QUOTAS, "quotas by prefix").await?;
    let header = propose(server, command).await?;
    Ok(frame::message(&SetQuotaResponse { header: Some(header) }))
}

fn checked(quota: Quota) -> Result<PrefixQuota, Failure> {
    let Quota { prefix, bytes, keys, .. } = quota;
    if prefix.len() > PREFIX_MAX {
        return Err(Failure::invalid(format!(
            "etcd-rs: the prefix of a quota may have {PREFIX_MAX} bytes, not {}",
            prefix.len()
        )));
    }
    match (u64::try_from(bytes), u64::try_from(keys)) {
        (Ok(0), Ok(0)) => Err(Failure::invalid("etcd-rs: a quota needs a limit of bytes or keys")),
        (Ok(bytes), Ok(keys)) => Ok(PrefixQuota { prefix, bytes, keys }),
        _ => Err(Failure::invalid("etcd-rs: the limit of a quota is negative")),
    }
}

pub(super) async fn remove(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let RemoveQuotaRequest { prefix } = decode(&raw)?;
    let command = Command::prefix_quota_set(&PrefixQuota { prefix: prefix.clone(), bytes: 0, keys: 0 });
    let command = server.authorize_write(caller, command, |permit| permit.root()).await?;
    server.barrier().await?;
    // While there are no quotas, a member may not know this command.
    if !server.member.prefix_quotas.read().contains(&prefix) {
        let prefix = String::from_utf8_lossy(&prefix);
        return Err(Failure::not_found(format!("etcd-rs: there is no quota for the prefix {prefix:?}")));
    }
    let header = propose(server, command).await?;
    Ok(frame::message(&RemoveQuotaResponse { header: Some(header) }))
}

async fn propose(server: &GrpcServer, command: Command) -> Result<ResponseHeader, Failure> {
    match server.member.proposals.propose(command).await? {
        Output::Revision(revision) => Ok(server.member.header(revision)),
        other => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn list(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<ListQuotasRequest>(raw)?;
    server.barrier().await?;
    let view = server.member.reader.read();
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let quotas = server.member.prefix_quotas.read();
    let quotas = quotas.iter().map(|quota| {
        let keys = range(quota);
        let used = view.usage(&keys.key, &keys.range_end);
        Quota {
            prefix: quota.prefix.clone(),
            bytes: signed(quota.bytes),
            keys: signed(quota.keys),
            bytes_used: signed(used.bytes),
            keys_used: signed(used.keys),
        }
    });
    let quotas = quotas.collect();
    let header = Some(server.member.header(view.revision()));
    Ok(frame::message(&ListQuotasResponse { header, quotas }))
}
