//! The clients of a run. Each checks its responses against the [`History`](crate::history::History).

pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod many_keys;
pub(crate) mod users;
pub(crate) mod watches;

use api::etcdserverpb::ResponseHeader;
use prost::Message;
use tokio::task::JoinSet;

use crate::grpc::{CallError, Client};
use crate::machine::Machine;
use crate::network::CLIENTS;
use crate::trace::{self, note};
use crate::world::{World, sleep, timeout};

/// A client that moves between members, and is sometimes impatient.
pub(crate) struct Caller {
    pub(crate) world: &'static World,
    name: String,
    client: Client,
    /// How long a patient caller waits.
    patience: Option<u64>,
}

impl Caller {
    pub(crate) fn new(world: &'static World, name: String) -> Self {
        Self { world, name, client: Client::of_any(world, CLIENTS), patience: None }
    }

    /// A caller that stays with the member of `client`, and waits for each response.
    pub(crate) fn patient(world: &'static World, name: &str, client: Client) -> Self {
        Self { world, name: name.to_owned(), client, patience: Some(2 * world.scenario.election) }
    }

    pub(crate) fn waiting(self, millis: u64) -> Self {
        Self { patience: Some(millis), ..self }
    }

    /// Makes a call. `what` describes it in the trace.
    async fn call<R: Message + Default>(
        &mut self,
        what: &str,
        method: &str,
        request: &impl Message,
    ) -> Result<R, CallError> {
        let world = self.world;
        let name = &self.name;
        let machine = self.client.machine;
        let patience = match self.patience {
            Some(patience) => patience,
            None if world.chance(world.scenario.impatience) => 1 + world.skewed(30),
            None => world.pick(&[1, 2, 2, 4, 8]) * world.scenario.election / 2,
        };
        note!("{name} asks {machine}: {what}");
        let response = self.client.call(method, request, patience).await;
        match &response {
            Ok(_) => trace::count("calls answered"),
            Err(error) => {
                note!("{name} fails: {error}");
                trace::count(if error.says("quota") { "calls refused by a quota" } else { "calls failed" });
            }
        }
        if self.patience.is_none() && world.chance(if response.is_ok() { 5 } else { 50 }) {
            self.client = Client::of_any(world, CLIENTS);
        }
        response
    }

    async fn think(&self) {
        sleep(self.world.skewed(self.world.scenario.think)).await;
    }
}

/// Makes changes through other members, and asks `suspect` for each at once. A leader that was replaced without
/// knowing it must not respond from its old state.
pub(crate) async fn witness(world: &'static World, suspect: &'static Machine) {
    let (suspects, others): (Vec<_>, Vec<_>) =
        world.endpoints().into_iter().partition(|machine| machine.number == suspect.number);
    let caller = |machine| Caller::patient(world, "witness", Client::new(world, CLIENTS, machine));
    let uses_leases = world.chance(50);
    let mut questions = JoinSet::new();
    while !others.is_empty() && !suspects.is_empty() {
        sleep(world.number(1..=world.scenario.heartbeat)).await;
        let mut writer = caller(world.pick(&others));
        let mut asker = caller(suspect);
        let change = async {
            if uses_leases {
                writer.grant(1).await.map(|(id, _)| id)
            } else {
                writer.put("k1".into(), 0).await.map(|()| 0)
            }
        };
        if let Some(Ok(lease)) = timeout(world.scenario.heartbeat + 8 * world.scenario.latency, change).await
        {
            questions.spawn(async move {
                drop(if uses_leases {
                    asker.ask_for(lease).await.map(drop)
                } else {
                    asker.read(keys::all_keys()).await
                });
            });
            sleep(world.scenario.election / 4).await;
        }
    }
}

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.expect("a response has a header").revision
}
