//! Renews the leases of clients.

use std::sync::Arc;

use api::Method;
use api::etcdserverpb::LeaseKeepAliveRequest;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::Response;
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;

use crate::frames::{join, respond};
use crate::lanes::Purpose;
use crate::messages::Requests;
use crate::shared::{QUESTION_BYTES_MAX, Shared};
use crate::upstream::{self, Caller, Identity, Upstream};

const KEEP_ALIVE: &str = Method::LeaseKeepAlive.path();
/// The maximum number of renewals in one call to a member.
const BATCH_MAX: usize = 4096;

/// The renewals of all clients.
pub(crate) struct Renewals {
    upstream: Upstream,
    in_flight: Shared<(Identity, i64)>,
}

impl Renewals {
    pub(crate) fn new(upstream: Upstream) -> Self {
        Self { upstream, in_flight: Shared::in_flight() }
    }

    /// Responds to the requests of a stream in order. Requests that arrive while a member is asked go into the
    /// next call together.
    pub(crate) fn serve(self: Arc<Self>, caller: &Caller, requests: Requests) -> Response<Body> {
        let identity = Identity::of(&caller.headers);
        let client = Arc::new((caller.shared(&identity), identity));
        let batches = requests.ready_chunks(BATCH_MAX).then(move |requests| {
            let renewals = self.clone();
            let client = client.clone();
            async move {
                let mut responses = Vec::new();
                let renewed = renewals.renew(&client.0, &client.1, requests, &mut responses).await;
                stream::iter(responses.into_iter().map(Ok).chain(renewed.err().map(Err)))
            }
        });
        respond(batches.flatten())
    }

    /// Adds the responses up to the first failure.
    async fn renew(
        &self,
        caller: &Caller,
        identity: &Identity,
        requests: Vec<Result<Bytes, Status>>,
        responses: &mut Vec<Bytes>,
    ) -> Result<(), Status> {
        let mut ids = Vec::new();
        let decoded = requests.into_iter().try_for_each(|request| {
            ids.push(api::decode::<LeaseKeepAliveRequest>(request?)?.id);
            Ok(())
        });
        match ids[..] {
            [] => {}
            [id] if identity.bytes() <= QUESTION_BYTES_MAX => {
                responses.push(self.renew_one(caller, identity, id).await?);
            }
            _ => {
                let lane = self.upstream.lane(caller, Purpose::Shared).await?;
                let messages = join(ids.iter().map(|id| encode(*id)));
                let response = upstream::call(&lane, caller, KEEP_ALIVE, messages).await?;
                let mut messages = self.upstream.messages(caller, response);
                while let Some(response) = messages.next().await? {
                    responses.push(response);
                }
                if responses.len() != ids.len() {
                    return Err(Status::unavailable("the member closed the stream"));
                }
            }
        }
        decoded
    }

    /// Clients that renew the same lease at the same time share the response. Most clients have one lease, so
    /// they need no lane, not even when all of them wait during an election.
    async fn renew_one(&self, caller: &Caller, identity: &Identity, id: i64) -> Result<Bytes, Status> {
        // The memory of one client must not make the renewal fail for the others.
        let caller = Caller { memory: serve::ClientMemory::default(), ..caller.clone() };
        let upstream = self.upstream.clone();
        let call =
            async move { upstream.unary(&upstream.lanes().common(), &caller, KEEP_ALIVE, encode(id)).await };
        self.in_flight.get((identity.clone(), id), call).await.0
    }
}

fn encode(id: i64) -> Bytes {
    LeaseKeepAliveRequest { id }.encode_to_vec().into()
}
