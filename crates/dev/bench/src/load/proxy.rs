//! The gRPC proxy of each product in front of its own member: the cost of many watches through it.

use std::cell::Cell;
use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Bench;
use super::watch::Audience;
use crate::closed_loop::{Numbered, Shape, Until, run};
use crate::messages::{self, PUT, frame, framed};
use crate::proc::Usage;
use crate::reserved_port::ReservedPort;
use crate::results::{Figure, Unit};
use crate::server::{Target, answers_healthy, now};

const WATCHES: usize = 10_000;
const STREAMS: usize = 100;
const START_LIMIT: Duration = Duration::from_secs(60);

/// A proxy that is killed when this is dropped.
struct Proxy {
    child: Child,
    address: SocketAddr,
}

impl Proxy {
    async fn start(bench: &Bench<'_>) -> Result<Self> {
        let port = ReservedPort::new()?;
        let (program, address) = (bench.server.program(), port.address);
        let log = File::create(bench.flags.data.join("proxy-log"))?;
        let child = Command::new(program)
            .args(["grpc-proxy", "start", "--listen-addr", &address.to_string()])
            .args(["--endpoints", &bench.server.address().to_string()])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {} grpc-proxy", program.display()))?;
        let proxy = Self { child, address };
        let begun = now();
        while !answers_healthy(address) {
            ensure!(begun.elapsed() < START_LIMIT, "the proxy does not become healthy");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(proxy)
    }

    fn usage(&self) -> Result<Usage> {
        Usage::of(self.child.id())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // This fails only if the proxy has already ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Measures watches of one key, and watches of as many keys.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    let rounds = u64::try_from(bench.flags.scaled(100))?;
    watches(bench, "one key", |_| "/proxy/key".to_owned(), (rounds, 1)).await?;
    let keys = u64::try_from(WATCHES)?;
    watches(bench, "different keys", |number| format!("/proxy/{number:05}"), (rounds.div_ceil(10), keys))
        .await
}

/// Puts all of the `keys` in each round, and waits until the watches have got the events.
#[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
async fn watches(
    bench: &Bench<'_>,
    what: &str,
    key: impl Fn(u64) -> String + Copy,
    (rounds, keys): (u64, u64),
) -> Result<()> {
    let proxy = Proxy::start(bench).await?;
    let message = |number: usize| framed(&messages::watch(&key(number as u64), false));
    let mut audience = Audience::open_each(&Target::plain(proxy.address), WATCHES, STREAMS, message).await?;
    let targets = bench.server.targets();
    let expected = Cell::new(Some(WATCHES as u64));
    let (before, begun) = (proxy.usage()?, now());
    for _ in 0..rounds {
        let load = Numbered::new(0, move |number, out: &mut Vec<u8>| {
            frame(&messages::put(key(number).into(), messages::value(number)), out);
        });
        let shape = Shape { path: PUT, in_flight: 50, until: Until::Requests(keys) };
        let load = load.into();
        tokio::try_join!(run(&targets, shape, &load), audience.receive(&expected))?;
    }
    let (after, events) = (proxy.usage()?, (rounds * WATCHES as u64) as f64);
    let cpu = after.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e6 / events;
    let rate =
        Figure { value: events / begun.elapsed().as_secs_f64(), cpu_micros: Some(cpu), ..Figure::default() };
    bench.add(&format!("gRPC proxy: events to {WATCHES} watches of {what}"), Unit::PerSecond, rate);
    let memory = Figure { value: after.resident as f64, ..Figure::default() };
    bench.add(&format!("gRPC proxy: memory with {WATCHES} watches of {what}"), Unit::Bytes, memory);
    drop(audience);
    drop(proxy);
    bench.server.settle().await
}
