//! Three members with [slow syncs and links](crate::conditions), and values of 1 KiB.

use std::slice;
use std::time::Duration;

use anyhow::Result;

use super::snapshot::seconds;
use super::{Bench, kv};
use crate::closed_loop::{CONNECTIONS, Numbered, Outcome, Shape, Until, run_over};
use crate::conditions;
use crate::messages::{self, PUT, RANGE, frame};
use crate::server::Target;

const VALUE_BYTES: usize = 1024;
/// The puts in flight at the leader while a get is measured beside them.
const OTHER_PUTS: usize = 16;

#[derive(Clone, Copy)]
enum Call {
    /// This number of puts in flight.
    Puts(usize),
    Get,
    GetBesidePuts,
}

/// Runs all loads.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    use Call::{Get, GetBesidePuts, Puts};
    kv::fill(bench).await?;
    let settings: [(u64, u64, &[Call]); 3] = [
        (2, 1, &[Puts(1), Puts(16), Puts(500), Get, GetBesidePuts]),
        (20, 1, &[Puts(500), GetBesidePuts]),
        (2, 20, &[Get]),
    ];
    for (sync, round_trip, calls) in settings {
        let what = format!("sync {sync} ms, round trip {round_trip} ms: ");
        let conditions = bench.server.conditions()?.clone();
        conditions.set(Duration::from_millis(sync), Duration::from_millis(round_trip));
        seconds(
            bench,
            &format!("{what}one sync"),
            conditions::sync_time(&conditions.sync, &bench.flags.data)?,
            None,
        );
        seconds(bench, &format!("{what}one round trip"), conditions::round_trip(&conditions.link)?, None);
        for call in calls {
            let [leader, follower] = bench.server.roles().await?;
            for (role, target) in [("leader", &leader), ("follower", &follower)] {
                let turn = async |until| match *call {
                    Puts(in_flight) => put(target, in_flight, until).await,
                    Get => get(target, until).await,
                    GetBesidePuts => {
                        Ok(tokio::try_join!(put(&leader, OTHER_PUTS, until), get(target, until))?.1)
                    }
                };
                let name = match call {
                    Puts(in_flight) => format!("{what}put, {in_flight} in flight, {role}"),
                    Get => format!("{what}get, {role}"),
                    GetBesidePuts => format!("{what}get beside {OTHER_PUTS} puts, {role}"),
                };
                bench.measure_in_turns(&name, bench.flags.window(), turn).await?;
            }
        }
    }
    Ok(())
}

async fn put(target: &Target, in_flight: usize, until: Until) -> Result<Outcome> {
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::hot_key(number), messages::value_of(number, VALUE_BYTES)), out);
    });
    let connections = CONNECTIONS.min(in_flight.div_ceil(4));
    run_over(slice::from_ref(target), connections, Shape { path: PUT, in_flight, until }, &load.into()).await
}

/// Makes one linearizable get after the other.
async fn get(target: &Target, until: Until) -> Result<Outcome> {
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::get(messages::hot_key(number), false), out);
    });
    run_over(slice::from_ref(target), 1, Shape { path: RANGE, in_flight: 1, until }, &load.into()).await
}
