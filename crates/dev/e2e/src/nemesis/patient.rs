//! A rolling restart during which clients with failover must see no failed request.

use std::time::{Duration, Instant};

use api::etcdserverpb::kv_client::KvClient;
use tokio::sync::watch;
use tonic::transport::Channel;

use super::RECOVERY_WRITES;
use crate::load::Load;
use crate::{Cluster, put};

/// The number of clients.
const CLIENTS: usize = 4;
/// The timeout of a single attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a request with all its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Restarts every member in turn, while clients put keys with failover.
pub(super) async fn restart_all(cluster: &mut Cluster, load: &Load) {
    let members = cluster.running();
    let (stop, stopped) = watch::channel(false);
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let mut ways: Vec<_> = members.iter().map(|member| cluster[*member].kv()).collect();
            ways.rotate_left(number % members.len());
            tokio::spawn(puts(ways, format!("patient/{number}"), stopped.clone()))
        })
        .collect();
    for &member in &members {
        cluster[member].stop("TERM").await;
        load.goes_on(RECOVERY_WRITES).await;
        cluster.launch(member).await;
    }
    stop.send(true).expect("the clients go on until then");
    for client in clients {
        let done = client.await.expect("a request failed for good");
        assert!(
            done >= members.len() as u64,
            "a client made only {done} puts during {} restarts",
            members.len()
        );
    }
}

/// Puts a key repeatedly until the restarts are done, and returns the number of puts.
async fn puts(mut ways: Vec<KvClient<Channel>>, key: String, stopped: watch::Receiver<bool>) -> u64 {
    let mut done = 0;
    while !*stopped.borrow() {
        put_with_failover(&mut ways, &key).await;
        done += 1;
    }
    done
}

/// Puts a key, trying one member after another until the timeout.
async fn put_with_failover(ways: &mut [KvClient<Channel>], key: &str) {
    let begun = Instant::now();
    let members = ways.len();
    for failures in 0.. {
        let asked = ways[failures % members].put(put(key, "retried"));
        if let Ok(Ok(_)) = tokio::time::timeout(ATTEMPT_TIMEOUT, asked).await {
            return;
        }
        assert!(begun.elapsed() < REQUEST_TIMEOUT, "a request failed for good, after {failures} tries");
        tokio::time::sleep(Duration::from_millis(10)).await; // before the next try, as a poll would
    }
}
