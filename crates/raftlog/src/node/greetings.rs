//! Greets each other member once per election timeout, and opens the [tunnels](crate::network::tunnels) that it wants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::network::callers::Callers;
use crate::network::links::Purpose;
use crate::service::PeerService;
use crate::ticks::Ticks;
use crate::types::membership::Membership;

/// Ends with openraft.
pub(super) async fn run(
    callers: Arc<Callers>,
    peers: PeerService,
    mut membership: watch::Receiver<Membership>,
    ticks: Ticks,
    interval: Duration,
) {
    let (opened, tunnels) = mpsc::unbounded_channel();
    let greeting = async {
        // Each member has its own tasks, so that a silent one delays no other. Dropping the set ends them.
        let mut tasks = BTreeMap::new();
        while membership.changed().await.is_ok() {
            let others = callers.links.others();
            tasks.retain(|member, _| others.contains(member));
            for member in others {
                tasks.entry(member).or_insert_with(|| {
                    let probe = |purpose| probe(Arc::clone(&callers), member, purpose, ticks, interval);
                    let mut tasks = JoinSet::from_iter([Purpose::Entries, Purpose::Bulk].map(probe));
                    tasks.spawn(greet(
                        Arc::clone(&callers),
                        member,
                        membership.clone(),
                        opened.clone(),
                        ticks,
                        interval,
                    ));
                    tasks
                });
            }
        }
    };
    tokio::select! {
        biased;
        () = greeting => {}
        () = peers.serve_tunnels(tunnels) => {}
    }
    callers.links.close_tunnels();
}

async fn probe(callers: Arc<Callers>, member: u64, purpose: Purpose, ticks: Ticks, interval: Duration) {
    loop {
        ticks.wait(interval).await;
        callers.probe(member, purpose).await;
    }
}

async fn greet(
    callers: Arc<Callers>,
    member: u64,
    mut membership: watch::Receiver<Membership>,
    opened: mpsc::UnboundedSender<DuplexStream>,
    ticks: Ticks,
    interval: Duration,
) {
    let mut offers = JoinSet::new();
    loop {
        let next = ticks.next(interval);
        if callers.greet(member).await {
            let links = Arc::clone(&callers.links);
            let opened = opened.clone();
            // The other member keeps one spare tunnel, so a newer task ends this one.
            offers.spawn(async move {
                while let Some(tunnel) = links.offer_tunnel(member).await
                    && opened.send(tunnel).is_ok()
                {}
            });
        }
        while offers.try_join_next().is_some() {}
        if let Ok(Err(_)) = tokio::time::timeout_at(next, membership.changed()).await {
            return;
        }
    }
}
