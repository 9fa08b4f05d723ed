//! Runs the background work of a replica, and stops the replica in the right order.

use std::sync::Arc;

use host::Host;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::handover::hand_over;
use super::machine::Machine;
use super::saver::{SaveMetrics, Saver};
use super::shared_machine::SharedMachine;
use super::{cluster_version, initial_state};
use crate::config::Config;
use crate::error::Result;
use crate::node::Node;

const SAVING: &str = "saving the machine";

/// Returns when the directory and the port are free. `listening` ends when the port is closed.
pub(super) async fn run<M: Machine>(
    node: Node,
    config: Config,
    shared: Arc<SharedMachine<M>>,
    metrics: watch::Sender<SaveMetrics>,
    listening: Option<JoinHandle<()>>,
) -> Result<()> {
    let saver = Saver { node: &node, config: &config, shared: &shared, metrics: &metrics };
    let agreeing = async {
        Box::pin(agree(&node, &config, &shared)).await;
        std::future::pending::<()>().await;
    };
    let asked = async { drop(shared.standing.subscribe().wait_for(|now| now.is_stopping).await) };
    tokio::select! {
        biased;
        _ = node.failed() => {}
        () = asked => hand_over(&node, &config).await,
        error = saver.run() => node.fail(SAVING, error),
        () = agreeing => {}
    }
    shared.standing.send_modify(|now| now.is_stopping = true);
    let stopped = node.shutdown().await;
    if let Some(listening) = listening {
        listening.await.ok();
    }
    // The save comes last, so that the other members find the port closed at once.
    if stopped.is_ok()
        && let Err(error) = saver.save().await
    {
        node.fail(SAVING, error);
    }
    Host::REAL.blocking(move || shared.dir.close()).await.ok();
    node.shutdown().await
}

/// Opens the [gate](super::gate), and returns when the cluster has the version of this member.
async fn agree<M: Machine>(node: &Node, config: &Config, shared: &SharedMachine<M>) -> Option<()> {
    node.catch_up().await?;
    initial_state::agree(node, config, shared.standing.subscribe(), &shared.dir.path()).await?;
    loop {
        let outdated = cluster_version::raise(node, config, &shared.standing, M::VERSION).await;
        shared.standing.send_modify(|now| {
            now.is_founded = true;
            now.outdated = Some(outdated);
        });
        if shared.standing.borrow().cluster_version >= M::VERSION {
            return Some(());
        }
        sleep(config.election_timeout).await;
    }
}
