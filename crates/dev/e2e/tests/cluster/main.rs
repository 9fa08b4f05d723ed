//! Tests of clusters, mostly of three member processes, with injected faults. Each test puts a load on a
//! cluster, injects a fault, lets the cluster recover, and checks all recorded responses: no acknowledged
//! write is lost, the responses are linearizable, watches receive every event once and in order, leases do
//! not expire early, and all members have the same history.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

mod auth;
mod compaction_key;
mod diagnosis;
mod disks;
mod endpoints;
mod frozen;
mod headers;
mod leaderless_watches;
mod leases;
mod locks;
mod lost_responses;
mod membership;
mod network;
mod processes;
mod recovery;
mod reserve;
mod sizes;
mod standby;
mod upgrade;

use std::time::Duration;

use etcd_rs_e2e as e2e;

use e2e::load::{Load, Plan};
use e2e::{Cluster, Shape};

/// The number of acknowledged writes before, during and after a fault.
const SOME: u64 = 60;

/// How long to hold a fault whose duration does not matter.
const HOLD_TIME: Duration = Duration::from_millis(100);

/// Puts a load on a cluster, injects a fault and checks the result. Afterwards all members must run.
async fn under_load(cluster: &mut Cluster, fault: impl AsyncFnOnce(&mut Cluster, &Load)) {
    let mut load = Load::start(cluster, &Plan::default());
    load.goes_on(SOME).await;
    fault(cluster, &load).await;
    load.goes_on(SOME).await;
    load.end(cluster).await.holds(cluster).await;
}

/// Creates tests from bodies that get a new cluster, with the default configuration or the given one. `both;`
/// runs them with etcd-rs and a real etcd, `ours;` with etcd-rs only, for behaviour that is stricter than
/// etcd's.
macro_rules! faults {
    (both; $($tests:tt)+) => { $crate::faults!(@each [binary Binary, real_etcd Real]; $($tests)+); };
    (ours; $($tests:tt)+) => { $crate::faults!(@each [binary Binary]; $($tests)+); };
    (@each $targets:tt;
        $($(#[$doc:meta])+ async fn $name:ident($cluster:ident $(, $shape:expr)?) $body:block)+
    ) => {$(
        $(#[$doc])+
        mod $name {
            #[allow(unused_imports, reason = "not every body needs what its file imports")]
            use super::*;

            async fn body($cluster: &mut $crate::Cluster) $body

            fn shape() -> $crate::Shape {
                let [shape, ..] = [$($shape,)? $crate::Shape::default()];
                shape
            }

            $crate::faults!(@tests $targets);
        }
    )+};
    (@tests [$($test:ident $target:ident),+]) => {$(
        #[test]
        fn $test() {
            $crate::run($crate::e2e::Target::$target, shape(), body);
        }
    )+};
}
use faults;

fn run(target: e2e::Target, shape: Shape, body: impl AsyncFnOnce(&mut Cluster)) {
    e2e::run_alone(async {
        let mut cluster = Box::pin(Cluster::start_with(target, shape)).await;
        Box::pin(body(&mut cluster)).await;
    });
}
