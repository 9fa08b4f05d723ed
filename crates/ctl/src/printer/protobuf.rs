//! The format `protobuf`: the encoded message without any framing.

use api::etcdserverpb::WatchResponse;
use prost::Message;

use super::{Answer, header};
use crate::failure::{Failure, Result};

/// Returns whether the format supports this answer.
pub(super) fn print(out: &mut Vec<u8>, answer: &Answer<'_>) -> Result<bool> {
    let message = match answer {
        Answer::Watch(response) => watch(response),
        Answer::WatchRefused => watch(&WatchResponse { canceled: true, ..Default::default() }),
        // Only the header: the lease types of etcdctl are not protobuf messages, but embed one.
        Answer::LeaseGrant(response) => header(response.header.as_ref()).encode_to_vec(),
        Answer::LeaseTimeToLive(response, _) => header(response.header.as_ref()).encode_to_vec(),
        Answer::LeaseKeepAlive(response) => header(response.header.as_ref()).encode_to_vec(),
        Answer::LeaseList(response) => header(response.header.as_ref()).encode_to_vec(),
        Answer::LeaseRevoke(..) => {
            return Err(Failure::bad_feature("marshal unsupported for type *clientv3.LeaseRevokeResponse"));
        }
        answer => match answer.message() {
            Some((_, message)) => message,
            None => return Ok(false),
        },
    };
    out.extend_from_slice(&message);
    Ok(true)
}

/// etcdctl prints a new message with these fields; the watch ID is not among them.
fn watch(response: &WatchResponse) -> Vec<u8> {
    let kept = WatchResponse {
        header: Some(header(response.header.as_ref())),
        compact_revision: response.compact_revision,
        canceled: response.canceled,
        created: response.created,
        events: response.events.clone(),
        ..Default::default()
    };
    kept.encode_to_vec()
}
