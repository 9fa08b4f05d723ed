//! Passes the writes of a standby's clients to its source.

use api::etcdserverpb::{AlarmType, CompactionRequest, LeaseGrantRequest, LeaseGrantResponse, PutResponse};
use api::internal::standby_command::Step;
use api::{Method, status};
use bytes::Bytes;
use state::standby::Phase;
use state::{Command, Permit};

use super::ReadScope;
use super::leases::renew_alone;
use crate::grpc::{Failure, Framed, PREFIX_BYTES, frame};
use crate::services::caller::Caller;
use crate::services::{GrpcServer, decode, encode};
use crate::standby::Forwarded;

/// Returns the framed response once this member has the effect of the write, too. `None` means that the cluster is
/// not a standby any more, and the caller must propose `command`.
pub(super) async fn write(
    server: &GrpcServer,
    caller: &Caller,
    (method, raw): (Method, &Bytes),
    command: &Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Option<Bytes>, Failure> {
    // The source sees only the standby's user. The other methods have a line in any role.
    let changes_keys = matches!(method, Method::Put | Method::DeleteRange | Method::Txn);
    let audited = if changes_keys { server.audit_call(caller, method, raw).await } else { None };
    let response = forward(server, caller, (method, raw), command, ask).await.transpose();
    match (audited, &response) {
        (Some(mut call), Some(response)) => call.end(response.as_ref()),
        (Some(mut call), None) => call.cancel(),
        (None, _) => {}
    }
    response.transpose()
}

async fn forward(
    server: &GrpcServer,
    caller: &Caller,
    (method, raw): (Method, &Bytes),
    command: &Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Option<Bytes>, Failure> {
    let compaction = (method == Method::Compact).then(|| decode::<CompactionRequest>(raw)).transpose()?;
    if let Some(compaction) = &compaction {
        // The source must not compact revisions that the standby lacks.
        server.read(ReadScope::Keys).await?;
        if compaction.revision > server.member.reader.revision() {
            return Err(status::FUTURE_REV.into());
        }
    }
    let Some(forwarded) = send(server, caller, (method, raw), command, ask).await? else { return Ok(None) };
    if let Some(compaction) = compaction {
        server.member.proposals.propose(Command::standby(0, Step::Compact(compaction.revision))).await?;
        if compaction.physical {
            server.member.compactions.idle().await;
        }
    } else if method == Method::LeaseGrant {
        copy_grant(server, raw, &forwarded).await?;
    }
    response(server, &forwarded).map(Some)
}

async fn send(
    server: &GrpcServer,
    caller: &Caller,
    (method, raw): (Method, &Bytes),
    command: &Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Option<Forwarded>, Failure> {
    server.member.proposals.admit(command)?;
    if !server.member.alarms.list(AlarmType::None).is_empty() {
        server.member.alarms.admit_entry(&command.entry())?;
    }
    // The source applies the write as root, so this replaces the check at apply. It needs the current keys of leases.
    let authorize = || async {
        if server.authorize(caller, |permit| permit.root()).await.is_ok() {
            return Ok(());
        }
        server.standby.barrier().await?;
        server.authorize(caller, &ask).await
    };
    server.standby.write(method.path(), raw.clone(), authorize).await
}

/// The source's response with the header of this member.
fn response(server: &GrpcServer, Forwarded { revision, fields }: &Forwarded) -> Framed {
    let only_header = PutResponse { header: Some(server.member.header(*revision)), prev_kv: None };
    let header = encode::frame(&only_header)?.slice(PREFIX_BYTES..);
    Ok(frame::framed(header.len() + fields.len(), |out| out.extend([header, fields.clone()])))
}

/// The change stream may miss that the id of an ended lease was granted again. So if the client has chosen the id, the
/// response waits until the standby has that TTL.
async fn copy_grant(server: &GrpcServer, raw: &Bytes, forwarded: &Forwarded) -> Result<(), Failure> {
    if decode::<LeaseGrantRequest>(raw)?.id != 0 {
        let LeaseGrantResponse { id, ttl, .. } = decode(&forwarded.fields)?;
        loop {
            let record = tokio::time::timeout(server.limits.request_timeout, server.standby.settled()).await;
            let record = record.map_err(|_| status::TIMEOUT)?;
            if record.phase() == Phase::Primary {
                if renew_alone(server, id).await? < ttl {
                    return Err(status::STANDBY_ROLE_CHANGED.into());
                }
                break;
            }
            let step = Step::Grant(LeaseGrantRequest { id, ttl });
            match server.member.proposals.propose(Command::standby(record.generation, step)).await {
                Err(status::STANDBY_ROLE_CHANGED) => {}
                result => break result.map(drop)?,
            }
        }
    }
    Ok(())
}
