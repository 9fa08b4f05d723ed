//! Lets kube-apiserver update its [compaction key](state::compaction_key) in a full store.
//!
//! The put is exempt only if the ordinary command would be refused. So a cluster with room pays nothing for the check below.
//!
//! The key's own history bounds the growth. Each member checks it for one request at a time, with all committed
//! entries applied. Puts in flight, from other members or from clients that have left, may pass the bound once; they
//! count as soon as they are committed. A compaction frees that history, so the apiserver never reaches the bound.

use api::etcdserverpb::AlarmType;
use api::{Method, status};
use bytes::Bytes;
use mvcc::{Reader, SpaceCursor};
use state::compaction_key::KEY;
use state::{Command, Output, Permit};

use super::{ReadScope, Written, admit};
use crate::grpc::Failure;
use crate::services::GrpcServer;
use crate::services::caller::Caller;

/// About a thousand puts, or three days of an apiserver whose compactions fail.
const HISTORY_BYTES_MAX: u64 = 64 << 10;
/// The scan of the history ends here. It includes compacted entries that are not deleted yet.
const ENTRIES_MAX: u64 = 100_000;

/// Like [`GrpcServer::write`], for a request that puts only this key.
pub(in crate::services) async fn write(
    server: &GrpcServer,
    caller: &Caller,
    call: (Method, &Bytes),
    cost: u64,
    command: Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Written, Failure> {
    let member = &server.member;
    let refusal = if member.quota.has_room(cost) && !member.alarms.is_raised(AlarmType::Nospace) {
        match server.write(caller, call, cost, command.clone(), &ask).await? {
            refused @ Written::Applied(Output::OverQuota(_)) => Some(refused),
            written => return Ok(written),
        }
    } else {
        None
    };
    let _one_at_a_time = member
        .host
        .timeout(server.limits.request_timeout, server.exempt_put.lock())
        .await
        .ok_or(status::TIMEOUT)?;
    // The client of an earlier put may have left before this member applied it.
    server.read(ReadScope::Cluster).await?;
    let reader = member.reader.clone();
    if server.admission.compute(caller.connection, move || has_room(&reader)).await?? {
        return server.write(caller, call, 0, command.exempt(), ask).await;
    }
    match refusal {
        Some(refusal) => Ok(refusal),
        None => {
            admit(server, cost).await?;
            server.write(caller, call, cost, command, ask).await
        }
    }
}

/// Whether the history of the key is below its bound.
fn has_room(reader: &Reader) -> mvcc::Result<bool> {
    let mut bytes = 0;
    let is_paused = reader.read().key_spaces(&mut SpaceCursor::new(KEY, KEY), ENTRIES_MAX, |first| {
        bytes = if first.key == KEY { first.history_bytes } else { 0 };
        false
    })?;
    Ok(!is_paused && bytes < HISTORY_BYTES_MAX)
}
