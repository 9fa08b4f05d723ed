//! Clients that give up and disconnect while their puts are in flight.

use std::time::Duration;

use api::etcdserverpb::kv_client::KvClient;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

use super::{FaultTarget, find};
use crate::random::Source;
use crate::{Cluster, put};

/// The number of connections at a time.
const CONNECTIONS: usize = 10;
/// The number of puts in flight on each connection.
const PUTS: usize = 50;
/// The longest time for which a put is awaited, in microseconds.
const PATIENCE_MICROS: u64 = 80_000;

/// Opens connections to a member again and again. Each put is cancelled at a random moment, and its connection is
/// closed after the last one. No member may end.
pub(super) async fn disconnect(cluster: &mut Cluster, target: FaultTarget, hold: Duration) {
    let member = find(cluster, target).await;
    let endpoint = Endpoint::from_shared(cluster[member].client_url().to_owned()).expect("a well-formed URL");
    let mut source = Source::new(cluster.shape().seed);
    let value = "v".repeat(1024);
    let end = Instant::now() + hold;
    while Instant::now() < end {
        let mut puts = Vec::new();
        for _ in 0..CONNECTIONS {
            let kv = KvClient::new(endpoint.connect_lazy());
            for _ in 0..PUTS {
                let mut kv = kv.clone();
                let request = put("impatient", &value);
                let patience = Duration::from_micros(source.below(PATIENCE_MICROS));
                puts.push(timeout(patience, async move { kv.put(request).await.is_ok() }));
            }
        }
        join_all(puts).await;
    }
    for member in cluster.running() {
        assert_eq!(cluster[member].ended(), None, "member {member} has ended");
    }
}
