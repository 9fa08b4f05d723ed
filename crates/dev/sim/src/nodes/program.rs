//! The process around a bare node. It serves the peer port, writes and reads, and makes the operator's changes.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use host::Host;
use raftlog::{Change, ChangeError, Config, Error, Io, Node};
use serve::{Accepted, Listen, MemoryLimit, Port, Wire};
use server::Network as _;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use super::digest::Digest;
use super::id;
use crate::machine::Machine;
use crate::network::{Adapter, PEER_PORT};
use crate::system;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, timeout};

const CLUSTER_ID: u64 = 7;

/// Runs the node of a machine until it fails or is stopped.
pub(crate) async fn run_node(
    world: &'static World,
    machine: &'static Machine,
    stop: oneshot::Receiver<()>,
) -> raftlog::Result<()> {
    let mut config = config(world, machine);
    let id = id(machine);
    let digest = Digest::open(world, id, &config.dir).expect("the file is intact");
    let log = machine.state.get().disks.log.clone();
    config.application_pauses = digest.acts_as_replica();
    let node = Node::open_in_memory(Host::simulated(machine), log, config, digest).await?;
    tokio::spawn(serve_peers(world, machine, node.clone()));
    tokio::select! {
        error = node.failed() => check_failure(world, machine, &error),
        never = write_and_read(world, id, &node) => match never {},
        never = change_members(world, &node) => match never {},
        _ = stop => {}
    }
    node.shutdown().await
}

fn config(world: &'static World, machine: &Machine) -> Config {
    let scenario = &world.scenario;
    let dir = machine.state.get().config.data_dir.clone();
    Config {
        bootstrap: world.board().bootstrap.get(&id(machine)).cloned().unwrap_or_default(),
        heartbeat: Duration::from_millis(scenario.heartbeat),
        election_timeout: Duration::from_millis(scenario.election),
        pre_vote: scenario.pre_vote,
        early_election: scenario.early_election,
        immediate_failover: scenario.immediate_failover,
        snapshot_entries: scenario.snapshot_entries,
        keep_entries: scenario.kept_entries,
        dial: Arc::new(Adapter { world, machine: machine.number }),
        ..Config::new(id(machine), CLUSTER_ID, dir)
    }
}

/// The roster must stop no node that has its first log and is still a member.
fn check_failure(world: &World, machine: &Machine, error: &Error) {
    let mut board = world.board();
    let (nodes, cause) = match error {
        Error::LogReplaced { .. } => (&board.lost, "a new log"),
        Error::Removed { .. } => (&board.removed, "its removal"),
        _ => {
            return check!(machine.state.get().has_failed_disk, "{machine} stopped without a cause: {error}");
        }
    };
    check!(nodes.contains(&id(machine)), "{machine} stopped without a cause: {error}");
    if board.stopped.insert(id(machine)) {
        trace::count(&format!("node: stopped for {cause}"));
    }
}

async fn write_and_read(world: &World, id: u64, node: &Node) -> Infallible {
    loop {
        let begun = system::now();
        let command = format!("write {:x} of m{id}", world.number(0..=u64::MAX));
        let calls = async {
            node.propose(command.clone().into()).await.ok()?;
            let acknowledged = acknowledge(world, &command);
            let index = node.read_index().await.ok()?;
            check!(index >= acknowledged, "m{id} reads at {index}, but {acknowledged} was acknowledged");
            node.wait_applied(index).await.ok()?;
            world.board().served.insert(id, begun)
        };
        timeout(world.scenario.request_timeout(), calls).await;
        sleep(world.number(1..=world.scenario.think.min(600))).await;
    }
}

/// Returns the highest index that any node has acknowledged.
fn acknowledge(world: &World, command: &str) -> u64 {
    let mut board = world.board();
    let index = *board.commands.get(command).expect("an acknowledged command was applied");
    note!("{command} is entry {index}");
    board.acknowledged = board.acknowledged.max(index);
    board.acknowledged
}

async fn change_members(world: &World, node: &Node) -> Infallible {
    loop {
        sleep(world.scenario.heartbeat).await;
        let wanted = world.board().wanted.clone();
        let Some((change, command)) = wanted.filter(|_| node.status().is_leader) else { continue };
        // The newest node has joined after the last removal. No snapshot has the removed ids, so it would accept that id.
        let is_newest = world.machines().into_iter().map(id).max() == Some(node.status().id);
        if is_newest && matches!(&change, Change::AddLearner { id, .. } if world.board().removed.contains(id))
        {
            continue;
        }
        let changed = node.change_membership(change, command.clone().into());
        let changed = timeout(world.scenario.request_timeout(), changed).await;
        note!("{command}: {changed:?}");
        if let Some(Err(ChangeError::Refused(_))) = changed {
            world.board().refused.insert(command);
        }
    }
}

/// Does what `PeerService::listen` does on a real socket.
async fn serve_peers(world: &'static World, machine: &Machine, node: Node) {
    let accepted = Adapter { world, machine: machine.number }.listen(([0; 4], PEER_PORT).into());
    let listener = PeerListener(Mutex::new(accepted.expect("the port is free")));
    let respond = move |request| {
        let service = node.peer_service();
        async move { service.serve(request).await }
    };
    let (_running, stopping) = watch::channel(false);
    let port = Port::peers(512, Duration::from_secs(300), Duration::from_secs(10));
    port.serve(listener, MemoryLimit::default(), respond, stopping).await;
}

struct PeerListener(Mutex<mpsc::UnboundedReceiver<Box<dyn Io + Sync>>>);

impl Listen for PeerListener {
    type Other = Box<dyn Io + Sync>;

    fn wire(&self) -> &Wire {
        &Wire::Plain
    }

    async fn accept(&self) -> io::Result<Accepted<Self::Other>> {
        self.0.lock().await.recv().await.map(Accepted::Other).ok_or(ErrorKind::NetworkDown.into())
    }
}
