//! The cost of the audit log: small puts at two servers, one with it and one without, in short turns.

use anyhow::Result;

use super::{Bench, kv};
use crate::server::{Server, Setup};

const IN_FLIGHT: [usize; 2] = [1, 200];
const TURNS: u32 = 5;

/// Runs all loads. etcd has no audit log, so it runs only those without one.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let mut audited = None;
    if bench.server.name() == "etcd-rs" {
        let data = bench.flags.data.join("audited");
        let flag = format!("--audit-log={}", data.join("audit.log").display());
        audited = Some(Server::start(bench.server.product(), 1, &data, vec![flag], Setup::Plain).await?);
    }
    let window = bench.flags.window() / TURNS;
    for in_flight in IN_FLIGHT {
        for _ in 0..TURNS {
            kv::put(bench, "audit off: ", in_flight, window).await?;
            if let Some(audited) = &mut audited {
                std::mem::swap(bench.server, audited);
                kv::put(bench, "audit on: ", in_flight, window).await?;
                std::mem::swap(bench.server, audited);
            }
        }
    }
    Ok(())
}
