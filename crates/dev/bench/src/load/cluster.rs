//! Puts and reads through all members of a three-member cluster. The CPU time and disk writes are those of
//! all members.

use anyhow::Result;

use super::{Bench, kv};

/// The prefix of these loads in the tables.
const WHAT: &str = "three members: ";

/// Runs all loads.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    kv::fill(bench).await?;
    let window = bench.flags.window();
    for in_flight in [1, 200, 1000] {
        kv::put(bench, WHAT, in_flight, window).await?;
    }
    for serializable in [false, true] {
        for in_flight in [1, 200] {
            kv::get(bench, WHAT, in_flight, serializable, window).await?;
        }
    }
    Ok(())
}
