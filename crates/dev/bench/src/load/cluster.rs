//! The table of etcd's page on performance: three members, keys of 8 bytes and values of 256 bytes, with one client and
//! with 1000 clients on 100 connections. The CPU time and disk writes are those of all members.

use anyhow::Result;
use bytes::Bytes;

use super::Bench;
use crate::closed_loop::{Numbered, Shape, run_over};
use crate::messages::{self, PUT, RANGE, frame};

const CONNECTIONS: usize = 100;

/// Runs all loads.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let window = bench.flags.window();
    let all = bench.server.targets();
    let leader = [all[bench.server.leader().await?].clone()];
    let key = |number: u64| Bytes::copy_from_slice(&number.to_be_bytes());
    let puts = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(key(number), messages::value(number)), out);
    });
    let puts = puts.into();
    for (in_flight, members, targets) in
        [(1, "the leader", &leader[..]), (1000, "the leader", &leader), (1000, "all", &all)]
    {
        let turn =
            async |until| run_over(targets, CONNECTIONS, Shape { path: PUT, in_flight, until }, &puts).await;
        bench
            .measure_in_turns(
                &format!("three members: put to {members}, {in_flight} in flight"),
                window,
                turn,
            )
            .await?;
    }
    for in_flight in [1, 1000] {
        for (word, serializable) in [("linearizable", false), ("serializable", true)] {
            let gets =
                Numbered::new(0, |_, out: &mut Vec<u8>| frame(&messages::get(key(0), serializable), out))
                    .into();
            let turn = async |until| {
                run_over(&all, CONNECTIONS, Shape { path: RANGE, in_flight, until }, &gets).await
            };
            bench
                .measure_in_turns(&format!("three members: get {word}, {in_flight} in flight"), window, turn)
                .await?;
        }
    }
    Ok(())
}
