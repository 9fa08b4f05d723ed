//! The routes of the v2 API, which etcd 3.6 has removed (`--enable-v2`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use http_body::Body as _;
use hyper::body::Incoming;

use crate::admission::{Partial, SMALL_BYTES, unread_bytes};
use crate::grpc::{Body, Failure, pieces};
use crate::services::{GrpcServer, V2Client};

/// In a form, a byte may take three characters.
const ENCODED: usize = 3;

/// Handles a request for a path below `/v2/`.
pub(super) async fn serve(
    server: &Arc<GrpcServer>,
    service: &v2::Service,
    request: Request<Incoming>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let admission = &server.admission;
    let connection = ::serve::Origin::of(&head.extensions).connection;
    // The body counts until the request is answered, because the request may wait for memory.
    let mut partial = Partial::new(admission, connection);
    let received = match read(body, ENCODED * server.limits.receive_bytes, &mut partial).await {
        Ok(body) => V2Client::identify(server, &head).await.map(|client| (client, body)),
        Err(failure) => Err(failure),
    };
    let (client, body) = match received {
        Ok(received) => received,
        Err(failure) => return V2Client::refuse(failure).map(Body::Full),
    };
    let method = head.method.clone();
    let uri = head.uri.clone();
    let (mut head, body) = service.serve(&client, Request::from_parts(head, body)).await.into_parts();
    if head.status == http::StatusCode::UNAUTHORIZED {
        client.audit_refusal(&method, uri.path());
    }
    let body = match body {
        v2::Body::Full(bytes) if bytes.len() < SMALL_BYTES => Body::Full(bytes),
        v2::Body::Full(bytes) => {
            // The length shows a slow client that its response was cut off.
            head.headers.insert(CONTENT_LENGTH, bytes.len().into());
            Body::Plain(Box::new(pieces::leave(admission, connection, client.hold(bytes))))
        }
        v2::Body::Stream(lines) => Body::Plain(client.stream(lines)),
    };
    Response::from_parts(head, body)
}

/// Reads a whole body.
async fn read(mut body: Incoming, limit: usize, partial: &mut Partial<'_>) -> Result<Bytes, Failure> {
    let mut received = BytesMut::new();
    loop {
        let next = std::future::poll_fn(|cx| {
            ready!(partial.poll_turn(cx, received.len(), unread_bytes(&body, received.len(), limit)))?;
            match Pin::new(&mut body).poll_frame(cx) {
                Poll::Pending => partial.poll_late::<Failure>(cx).map(Err),
                Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            }
        });
        let data = match next.await? {
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(_)) => return Err(Failure::canceled()),
            None => return Ok(received.freeze()),
        };
        let length = received.len() + data.len();
        if length > limit {
            return Err(Failure::too_large(length, limit));
        }
        received.extend_from_slice(&data);
        if !partial.hold(received.capacity()) {
            return Err(api::status::REQUEST_TOO_MANY_REQUESTS.into());
        }
    }
}
