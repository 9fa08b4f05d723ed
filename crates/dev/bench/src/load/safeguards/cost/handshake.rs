//! The cell `cost.handshake`: full handshakes of mutual TLS on the client port.
//!
//! Like Go's client, this one sends key shares for X25519MLKEM768 and X25519, and supports further groups.

use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::HandshakeKind;

use crate::load::safeguards::GridCell;
use crate::load::safeguards::measurement::{Measurement, Quantity};
use crate::load::safeguards::trial::Trial;
use crate::proc::cpu_clock;
use crate::server::{Product, Server, Setup, Target};

const HANDSHAKES: usize = 500;

pub(super) struct HandshakeCell;

impl GridCell for HandshakeCell {
    fn name(&self) -> String {
        "cost.handshake".to_owned()
    }

    fn is_sweep(&self) -> bool {
        true
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // The members of a trial have no TLS.
            let product = Product::new("tls", &trial.flags.server)?;
            let server = Server::start(&product, 1, &trial.flags.out, Vec::new(), Setup::Tls).await?;
            let pid = server.pid().context("the member does not run")?;
            let target = &server.targets()[0];
            let before = cpu_clock(pid)?;
            let mut second_hellos = 0;
            for _ in 0..HANDSHAKES {
                second_hellos += u64::from(needs_second_hello(target).await?);
            }
            let cpu = cpu_clock(pid)?.saturating_sub(before);
            trial.measure(Measurement::of_time("handshakes", Quantity::Cpu, cpu))?;
            trial.measure(Measurement::of_count("second-hellos", second_hellos))
        })
    }
}

/// Opens and closes a connection.
async fn needs_second_hello(target: &Target) -> Result<bool> {
    let socket = TcpStream::connect(target.address).await?;
    socket.set_nodelay(true)?;
    let mut stream = target.tls.as_ref().context("the member has no TLS")?.connect(socket).await?;
    stream.shutdown().await?;
    // The member closes the connection after its part of the handshake, with or without an alert.
    drop(stream.read_to_end(&mut Vec::new()).await);
    Ok(stream.get_ref().1.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest))
}
