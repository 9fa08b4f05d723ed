//! The Lock service: Lock, Unlock. The oldest key below the name of a lock holds it.

use std::sync::Arc;

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;

use super::caller::Caller;
use super::candidate::{self, Candidate, CreatedCandidate, pairs};
use super::loopback::LoopbackClient;
use super::{GrpcServer, decode, encode};
use crate::grpc::{Failure, Framed};

pub(super) async fn lock(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    server.waiting(acquire(server, caller, decode(raw)?)).await
}

async fn acquire(server: &Arc<GrpcServer>, caller: &Caller, request: LockRequest) -> Framed {
    let own = LoopbackClient::new(server, caller);
    let lease = candidate::lease(&own, request.lease).await?;
    let also = Some(RangeRequest { keys_only: true, ..candidate::oldest(&request.name) });
    let CreatedCandidate { mut candidate, response } =
        Candidate::stand(&own, &request.name, Bytes::new(), lease, also).await?;
    let header = match pairs(response.responses.get(1)).first() {
        Some(owner) if owner.create_revision != candidate.revision => {
            match turn(&own, &request.name, &mut candidate).await {
                Ok(header) => header,
                Err(failure) => {
                    candidate.withdraw().await;
                    return Err(failure);
                }
            }
        }
        _ => response.header,
    };
    let key = candidate.key.clone();
    candidate.keep();
    encode::frame(&LockResponse { header, key })
}

/// Waits until the candidate holds the lock. Fails if its lease has expired in the meantime.
async fn turn(
    own: &LoopbackClient,
    name: &[u8],
    candidate: &mut Candidate,
) -> Result<Option<ResponseHeader>, Failure> {
    candidate.wait(own, name).await?;
    match candidate.poll_turn(own).await? {
        (true, header) => Ok(header),
        (false, _) => Err(Failure::unknown("mutex: session is expired")),
    }
}

pub(super) async fn unlock(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: UnlockRequest = decode(raw)?;
    let response = LoopbackClient::new(server, caller).delete(request.key).await?;
    encode::frame(&UnlockResponse { header: response.header })
}
