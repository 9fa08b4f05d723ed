use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt as _;
use futures_util::future::{self, BoxFuture};
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::network::headers::Greeting;
use crate::network::links::Links;
use crate::network::refusals::{COPY, is_misplaced};
use crate::node::tests::members::{Cuts, ELECTION, Members, founders};
use crate::{Config, Dial, Io};

/// Keeps the open connections, while each attempt to open one may be lost.
#[derive(Debug)]
struct LossyDial {
    dial: Arc<dyn Dial>,
    is_lossy: Arc<AtomicBool>,
}

impl Dial for LossyDial {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        if self.is_lossy.load(Ordering::Relaxed) { future::pending().boxed() } else { self.dial.dial(url) }
    }
}

/// Regression: the leader took the response of the restarted process for a response of its predecessor, and
/// compared its greeting with the entries that it had acknowledged afterwards.
#[tokio::test(start_paused = true)]
async fn a_restarted_member_serves_if_only_the_open_connections_reach_it() {
    let is_lossy = Arc::new(AtomicBool::new(false));
    let mut members = Members::open(|config| {
        config.dial = Arc::new(LossyDial { dial: Arc::clone(&config.dial), is_lossy: Arc::clone(&is_lossy) });
    })
    .await;
    let (leader, term) = members.settled().await;
    let restarted = leader % 3 + 1;
    sleep(2 * ELECTION).await;
    members.pipes.cut(Cuts::kill(restarted));
    members.stop(restarted).await;
    sleep(ELECTION / 10).await;
    // The leader connects to the new process before its first call arrives.
    members.pipes.hold(restarted, leader, true);
    members.start(restarted, &members.disks[&restarted].clone()).await;
    members.pipes.cut(Cuts::default());
    sleep(3 * ELECTION / 2).await;
    is_lossy.store(true, Ordering::Relaxed);
    members.pipes.hold(restarted, leader, false);
    let load = async {
        loop {
            members.write(leader).await;
            sleep(ELECTION / 10).await;
        }
    };
    tokio::select! {
        written = timeout(10 * ELECTION, members.write(restarted)) => written.expect("the member is refused"),
        () = load => {}
    }
    assert_eq!(members.settled().await, (leader, term));
    members.close().await;
}

#[tokio::test(start_paused = true)]
async fn a_process_is_called_a_copy_only_if_it_lacks_entries_from_before_its_greeting() {
    let mut members = Members::open(|_| {}).await;
    let (leader, _) = members.settled().await;
    let id = leader % 3 + 1;
    members.write(id).await;
    sleep(2 * ELECTION).await;
    let last = members.nodes[&id].status().last.unwrap().index;
    members.stop(id).await;
    members.pipes.cut(Cuts { deaf: Some(id), ..Cuts::default() });
    let config =
        Config { dial: members.pipes.end(id), bootstrap: founders(), ..Config::new(id, 7, "unused") };
    let links = Links::new(&config, 99, Failure::new());
    let greet = |last| links.greet(leader, Greeting { was_called: true, applied: 0, last });
    for is_copy in [false, true, true] {
        let refusal = greet(last - 1).await.unwrap_err();
        assert!(is_misplaced(&refusal) && refusal.message().contains(COPY) == is_copy, "{refusal}");
    }
    assert!(greet(last).await.unwrap().wants_tunnel);
    members.close().await;
}
