//! The fuzz targets for messages of clients and members. They panic if an invariant is violated.

use api::Method;
use api::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use bytes::Bytes;
use client::Namespace;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use serve::ClientMemory;
use tonic::Status;
use tonic::body::Body;

use crate::messages::Messages;

const PREFIX: &[u8] = b"app/";

/// Translates the bytes as every kind of message, in both directions. No range may leave the namespace.
pub fn namespace(bytes: &[u8]) {
    let namespace = Namespace::new(PREFIX);
    let bytes = Bytes::copy_from_slice(bytes);
    for method in Method::ALL.iter().filter(|method| method.has_keys()) {
        drop(namespace.response(method.path(), bytes.clone()));
        let Ok(request) = namespace.request(method.path(), bytes.clone()) else { continue };
        if *method == Method::Range {
            let range = RangeRequest::decode(request).expect("a translated request is a request");
            assert!(range.key.is_empty() || is_inside(&range.key, &range.range_end), "{range:?}");
        }
    }
    if let Ok(mut watch) = WatchCreateRequest::decode(bytes.clone()) {
        namespace.watch(&mut watch);
        assert!(is_inside(&watch.key, &watch.range_end), "{watch:?}");
    }
    crate::frames::split_at_id(&bytes);
    if let Ok(mut response) = WatchResponse::decode(bytes) {
        assert_eq!(crate::frames::split_at_id(&response.encode_to_vec()).1, response.watch_id);
        namespace.events(&mut response);
    }
}

/// Reads the bytes as the requests of a client that may use gzip. The first byte is the size of the pieces in
/// which they arrive, which must not change the result.
pub fn messages(bytes: &[u8]) {
    const LIMIT: usize = 1000;
    let Some((piece, sent)) = bytes.split_first() else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let mut headers = HeaderMap::new();
    headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
    let read = |piece: usize| {
        let frames =
            sent.chunks(piece).map(|data| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(data))));
        let body = Body::new(StreamBody::new(stream::iter(frames.collect::<Vec<_>>())));
        let memory = ClientMemory::default();
        let messages = Messages::of_client(&headers, body, LIMIT, memory.clone()).expect("gzip is supported");
        let results =
            messages.into_stream().map(|read| read.map(|bytes| bytes.to_vec()).map_err(|s| s.code()));
        let results: Vec<_> = runtime.block_on(results.collect());
        assert!(results.iter().flatten().all(|message| message.len() <= LIMIT));
        assert_eq!(memory.bytes(), 0);
        results
    };
    assert_eq!(read(usize::from(*piece).max(1)), read(usize::MAX));
}

/// Whether the namespace has all keys of a range. It ends before `app0`.
fn is_inside(key: &[u8], range_end: &[u8]) -> bool {
    key.starts_with(PREFIX) && (range_end.is_empty() || range_end.starts_with(PREFIX) || range_end == b"app0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("proxy_namespace", namespace);
        testing::smoke::run("proxy_messages", messages);
    }
}
