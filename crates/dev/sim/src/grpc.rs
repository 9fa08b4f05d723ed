//! A gRPC client on the simulated network. It repeats nothing, so that the checks see each attempt.

use std::fmt;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::task::JoinSet;

use crate::machine::Machine;
use crate::network::{self, CLIENT_PORT};
use crate::trace::check;
use crate::world::{World, timeout};

/// Why a call has no response. A write may have taken effect nevertheless.
#[derive(Debug)]
pub(crate) struct CallError(String);

impl CallError {
    pub(crate) fn says(&self, text: &str) -> bool {
        self.0.contains(text)
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn broken(error: impl fmt::Display) -> CallError {
    CallError(error.to_string())
}

/// A client of one member. Dropping it closes its connection, with all calls in flight.
pub(crate) struct Client {
    world: &'static World,
    from: usize,
    pub(crate) machine: &'static Machine,
    /// How often a call has a deadline, in percent.
    pub(crate) tells_deadlines: u64,
    /// The token of another user than root.
    pub(crate) token: Option<String>,
    connection: Option<(SendRequest<Bytes>, JoinSet<()>)>,
}

impl Client {
    pub(crate) fn new(world: &'static World, from: usize, machine: &'static Machine) -> Self {
        Self { world, from, machine, tells_deadlines: 70, token: None, connection: None }
    }

    /// A client of a random member.
    pub(crate) fn of_any(world: &'static World, from: usize) -> Self {
        Self::new(world, from, world.pick(&world.endpoints()))
    }

    /// Makes a unary call, or sends one message on a stream. Gives up after `patience` milliseconds.
    pub(crate) async fn call<R: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
        patience: u64,
    ) -> Result<R, CallError> {
        let deadline = self.world.chance(self.tells_deadlines).then_some(patience);
        let call = async {
            let mut stream = self.open(method, request, deadline, true).await?;
            let response = stream.next().await?;
            // Dropping the stream before its end would reset it.
            stream.body.trailers().await.ok();
            Ok(response)
        };
        timeout(patience, call).await.unwrap_or_else(|| Err(broken("gave up")))
    }

    /// Opens a stream with its first message.
    pub(crate) async fn stream(&mut self, method: &str, request: &impl Message) -> Result<Stream, CallError> {
        self.open(method, request, None, false).await
    }

    async fn open(
        &mut self,
        method: &str,
        request: &impl Message,
        deadline: Option<u64>,
        is_last: bool,
    ) -> Result<Stream, CallError> {
        let package = if method.starts_with("Store/") { "etcdrs.v1" } else { "etcdserverpb" };
        let mut head = Request::post(format!("http://member/{package}.{method}"));
        head = head.header("content-type", "application/grpc");
        if let Some(millis) = deadline {
            head = head.header("grpc-timeout", format!("{millis}m"));
        }
        let token = self.token.clone().or_else(|| self.world.token.get().clone());
        if let Some(token) = &token {
            head = head.header("token", token);
        }
        let head = head.body(()).expect("the headers are valid");
        let sent = self.connect().await?.ready().await.and_then(|mut ready| ready.send_request(head, false));
        let (response, mut requests) = sent.inspect_err(|_| self.connection = None).map_err(broken)?;
        requests.send_data(frame(request), is_last).map_err(broken)?;
        let (head, body) = response.await.map_err(broken)?.into_parts();
        if head.headers.contains_key("grpc-status") {
            let error = status(self.world, &head.headers);
            // A member forgets its tokens when it restarts.
            self.world
                .token
                .get()
                .take_if(|root| error.says("invalid auth token") && Some(&*root) == token.as_ref());
            return Err(error);
        }
        Ok(Stream { world: self.world, requests, body, buffer: BytesMut::new() })
    }

    async fn connect(&mut self) -> Result<SendRequest<Bytes>, CallError> {
        if let Some((requests, _)) = &self.connection {
            return Ok(requests.clone());
        }
        let socket = network::connect(self.world, (self.from, self.machine.number), CLIENT_PORT).await;
        // With a small window, a client that does not read soon fills the buffers of the member.
        let window = self.world.pick(&[256, 65_535]);
        let handshake =
            h2::client::Builder::new().initial_window_size(window).handshake(socket.map_err(broken)?);
        let (requests, connection) = handshake.await.map_err(broken)?;
        let mut task = JoinSet::new();
        task.spawn(async move { drop(connection.await) });
        self.connection = Some((requests.clone(), task));
        Ok(requests)
    }
}

/// Both directions of a call.
pub(crate) struct Stream {
    world: &'static World,
    requests: SendStream<Bytes>,
    body: RecvStream,
    buffer: BytesMut,
}

impl Stream {
    pub(crate) fn send(&mut self, request: &impl Message) {
        // The next read reports a broken stream.
        drop(self.requests.send_data(frame(request), false));
    }

    /// Nothing is lost if this is cancelled.
    pub(crate) async fn next<R: Message + Default>(&mut self) -> Result<R, CallError> {
        loop {
            let length = self.buffer.get(1..5).map(|mut prefix| 5 + prefix.get_u32() as usize);
            if let Some(length) = length.filter(|length| *length <= self.buffer.len()) {
                return Ok(R::decode(&self.buffer.split_to(length)[5..]).expect("a response is valid"));
            }
            let Some(data) = self.body.data().await.transpose().map_err(broken)? else {
                return Err(status(
                    self.world,
                    &self.body.trailers().await.map_err(broken)?.unwrap_or_default(),
                ));
            };
            self.body.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len().try_into().expect("a request is small"));
    message.encode(&mut frame).expect("a vector grows");
    frame.into()
}

fn status(world: &World, headers: &HeaderMap) -> CallError {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let code = text("grpc-status");
    let message = text("grpc-message").replace("%20", " ");
    // InvalidArgument, Unimplemented, Internal and DataLoss. No fault may cause them for a valid request.
    let is_fenced = !world.scenario.standbys.is_empty() && message == api::status::CORRUPT.text();
    let lacks_login = world.scenario.has_users && message.contains("user name is empty");
    check!(
        is_fenced || lacks_login || !["3", "12", "13", "15"].contains(&code),
        "a valid call failed with code {code}: {message}"
    );
    CallError(message)
}
