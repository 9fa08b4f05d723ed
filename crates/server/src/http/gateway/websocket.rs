//! One call of the gateway over a WebSocket, as etcd serves it.
//!
//! The client's messages form the body of the request, and each line of the response is a text message. The WebSocket
//! closes when the call ends, and the call is canceled when the WebSocket closes.

pub(super) mod wire;

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ::serve::{ClientMemory, Upgrade};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use prost_reflect::MethodDescriptor;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use self::wire::{ClientInput, InputDecoder, SocketWriter};
use super::{answer, text};
use crate::grpc::Body;
use crate::services::GrpcServer;

/// RFC 6455 appends this text to the client's key.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BYTES: usize = 4096;
/// How long the client has to confirm the end. Closing a socket with unread data could destroy the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The items of a header that is a list.
fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split([',', ';'])).map(str::trim)
}

/// Takes the upgrade out of a request for a WebSocket.
pub(super) fn requested(head: &mut Parts) -> Option<Upgrade> {
    let upgrade = head.extensions.remove()?;
    let has = |name, wanted| items(&head.headers, name).any(|item| item.eq_ignore_ascii_case(wanted));
    (head.method == Method::GET && has(CONNECTION, "upgrade") && has(UPGRADE, "websocket")).then_some(upgrade)
}

/// Accepts or refuses a WebSocket, and moves its token to the header `Authorization`.
pub(super) fn handshake(head: &mut Parts) -> Response<Body> {
    let is_known = items(&head.headers, SEC_WEBSOCKET_VERSION).any(|version| version == "13");
    let Some(key) = head.headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_known) else {
        let mut refused = text(StatusCode::BAD_REQUEST, "a WebSocket needs a key and the version 13\n");
        refused.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return refused;
    };
    let proof = BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), KEY_SUFFIX].concat()));
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, proof);
    if items(&head.headers, SEC_WEBSOCKET_PROTOCOL).any(|protocol| protocol == "Bearer") {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, "Bearer");
    }
    let bearer =
        items(&head.headers, SEC_WEBSOCKET_PROTOCOL).skip_while(|protocol| *protocol != "Bearer").nth(1);
    let cookie = items(&head.headers, COOKIE).find_map(|cookie| cookie.strip_prefix("token="));
    let token = bearer.or(cookie);
    if let Some(token) = token.and_then(|token| HeaderValue::from_str(token.trim_matches('"')).ok()) {
        head.headers.insert(AUTHORIZATION, token);
    }
    response.body(Body::Done).expect("the headers are valid")
}

/// Serves the call on an upgraded connection.
pub(super) async fn serve(
    server: Arc<GrpcServer>,
    method: &MethodDescriptor,
    head: Parts,
    io: Upgraded,
    memory: ClientMemory,
) {
    let _head =
        memory.reserve(head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum());
    let (reader, writer) = tokio::io::split(TokioIo::new(io));
    let writer = SocketWriter::new(writer, memory);
    let (pieces, mut body) = mpsc::channel(1);
    let body =
        stream::poll_fn(move |cx| body.poll_recv(cx)).map(|piece: Bytes| io::Result::Ok(Frame::data(piece)));
    let call = async {
        let response = Box::pin(answer(&server, method, &head, StreamBody::new(body))).await;
        let code = send(&writer, response.into_body()).await?;
        writer.close(code).await?;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = receive(reader, &writer, pieces, method.is_client_streaming()) => ended,
        ended = call => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "WebSocket closed with an error");
    }
}

/// Passes the client's messages to the call, until the client closes the WebSocket.
async fn receive(
    mut reader: impl AsyncRead + Unpin,
    writer: &SocketWriter,
    pieces: mpsc::Sender<Bytes>,
    is_streaming: bool,
) -> io::Result<()> {
    let mut decoder = InputDecoder::default();
    let mut pieces = Some(pieces);
    loop {
        match decoder.decode() {
            Some(ClientInput::Piece { bytes, ends_message }) => {
                // Later data is read and dropped, so that a call that waits for a lock notices when its client leaves.
                if let Some(call) = &pieces
                    && (call.send(bytes).await.is_err() || (ends_message && !is_streaming))
                {
                    pieces = None;
                }
            }
            Some(ClientInput::Ping(bytes)) => {
                writer.send(OpCode::Control(Control::Pong), &bytes, true).await?;
            }
            Some(ClientInput::Pong) => {}
            Some(ClientInput::End(code)) => return writer.close(code).await,
            None => {
                decoder.buffer.reserve(READ_BYTES);
                if reader.read_buf(&mut decoder.buffer).await? == 0 {
                    return Ok(());
                }
            }
        }
    }
}

/// Sends each line of a response as a message. The pieces of a large response become its fragments.
async fn send(writer: &SocketWriter, body: Body) -> io::Result<CloseCode> {
    let mut kind = Data::Text;
    match body {
        Body::Full(line) => writer.send(OpCode::Data(kind), line.trim_ascii_end(), true).await?,
        Body::Plain(mut pieces) => {
            while let Some(piece) = poll_fn(|cx| pieces.poll_frames(cx)).await {
                let Ok(piece) = piece else { return Ok(CloseCode::Again) };
                let line = piece.strip_suffix(b"\n");
                writer.send(OpCode::Data(kind), line.unwrap_or(&piece), line.is_some()).await?;
                kind = if line.is_some() { Data::Text } else { Data::Continue };
            }
            if kind == Data::Continue {
                writer.send(OpCode::Data(kind), b"", true).await?;
            }
        }
        Body::Unary(_) | Body::Stream(_) | Body::Done => {}
    }
    Ok(CloseCode::Normal)
}
