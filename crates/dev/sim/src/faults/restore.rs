//! The restore of a whole cluster from a snapshot, on the same machines and so with the same ids.

use std::fs::{self, File};
use std::thread;

use backend::{Backend as _, DiskBackend};
use boltdb::Writer;
use futures_util::future::join_all;
use server::{ClusterState, Restore};

use crate::ids::Ids;
use crate::machine::{End, Machine};
use crate::trace::{check, note};
use crate::world::{self, World, sleep, until};

const SNAPSHOT: &str = "snapshot.db";

/// The snapshot has all that was applied, so the history continues.
pub(super) async fn restore_cluster(world: &'static World) {
    // A restored cluster has only voters.
    join_all(world.observers().into_iter().map(Machine::retire)).await;
    let machines = world.members();
    let outages = join_all(machines.iter().map(|machine| machine.take_down(End::PowerLoss))).await;
    save(world);
    machines.iter().for_each(|machine| machine.enable(&machines, ClusterState::New));

    // A minority may start with its old data, or with none, before it is restored, too.
    let (forgotten, others) = machines.split_at(usize::from(machines.len() >= 3 && world.chance(50)));
    others.iter().for_each(|machine| restore(world, machine));
    for machine in forgotten {
        if world.chance(50) {
            note!("{machine} keeps its old data");
            machine.state.get().disks.state.leave_history();
        } else {
            note!("{machine} starts empty");
            machine.lose_disks();
        }
    }
    drop(outages);
    for machine in forgotten {
        if world.scenario.auto_join && !machine.has_ids() {
            // It replaces the member that was never restored.
            continue;
        }
        sleep(world.number(1..=4 * world.scenario.election)).await;
        check!(!machine.is_serving(), "{machine} serves although it was not restored");
        let _outage = machine.take_down(End::Kill).await;
        restore(world, machine);
    }
    until(|| machines.iter().all(|machine| machine.is_serving())).await;
}

/// Writes the newest state that any member had to the snapshot.
fn save(world: &World) {
    let newest = world.history.get().newest_state();
    let view = newest.read().expect("the state is in memory");
    let (_, shape) = datadir::write_snapshot(&*view, Writer::measure()).expect("the state is valid");
    let writer = Writer::with_shape(File::create(SNAPSHOT).expect("a file can be created"), shape);
    datadir::write_snapshot(&*view, writer.expect("the file can be written"))
        .expect("the file can be written");
}

/// Runs `snapshot restore` for a machine that is down.
fn restore(world: &'static World, machine: &Machine) {
    note!("{machine} is restored");
    machine.lose_disks();
    *world.ids.get() = Ids::default();
    let config = machine.state.get().config.clone();
    let state = machine.state.get().disks.state.clone();
    let restore = Restore {
        snapshot: SNAPSHOT.into(),
        data_dir: config.data_dir.clone(),
        wal_dir: None,
        name: config.name,
        initial_cluster: config.initial_cluster,
        initial_cluster_token: config.initial_cluster_token,
        initial_advertise_peer_urls: config.initial_advertise_peer_urls,
        skip_hash_check: true,
        bump_revision: None,
    };
    let seed = world.number(0..=u64::MAX);
    // The tool writes RocksDB, which needs the clock of the system. Its result depends only on the seed.
    let tool = thread::spawn(move || {
        fastrand::seed(seed);
        world::runtime().block_on(restore.restore()).expect("the snapshot can be restored");
        let directory = restore.data_dir.join("member/state");
        state
            .fill_from(&DiskBackend::open(&directory, backend::Options::default()).expect("the state opens"));
        fs::remove_dir_all(directory).expect("the directory exists");
    });
    tool.join().expect("a panic ends the process");
}
