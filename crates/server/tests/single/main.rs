//! Tests of a single member that runs in the test process. The tests of clusters are in `members/`.

#[path = "../common/mod.rs"]
mod common;

mod bad_input;
mod browsers;
mod downgrade;
mod limits;
mod memory;
mod metrics_urls;
mod pings;
mod quota;
mod reflection;
mod stop;
mod turns;
mod txn;
