//! The faults of a run. Several are active at a time. Each ends by itself, unless it is made [`lasting`].

mod addresses;
pub(crate) mod auto_join;
mod copies;
mod give_up;
mod lasting;
pub(crate) mod links;
pub(crate) mod long;
mod members;
mod observers;
mod restore;
pub(crate) mod scenes;

use api::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse};
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::clients;
use crate::disk::Disks;
use crate::machine::{DISK_BYTES, End, Machine};
use crate::operator::Operator;
use crate::scenario::RESERVE_BYTES;
use crate::system;
use crate::trace::{self, note};
use crate::world::{World, sleep};

macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Fault {
            $($(#[$doc])* $name,)*
        }

        impl Fault {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

faults! {
    /// The links of a member hold their data in one direction or both, and deliver it late.
    Isolate,
    /// The links between two groups of members do the same.
    Partition,
    SlowLinks,
    /// Single directions of single connections hold their data.
    HoldConnections,
    ResetConnections,
    /// A member refuses connections, as behind a proxy that restarts. Responses to it arrive late.
    LookDead,
    Stop,
    Kill,
    PowerLoss,
    /// All machines lose their power at once.
    Blackout,
    Pause,
    SlowDisk,
    /// A sync of the log or a flush of the state fails.
    FailingSync,
    /// The wall clock of a machine jumps.
    SetClock,
    MoveLeader,
    /// Other files fill the disks of some machines, or nearly so.
    FillDisks,
    /// Clients give up their writes at a member that is cut off. No such write may take effect.
    GiveUp,
    AddMember,
    RemoveMember,
    /// A member loses its disks, tries to start without them, and is replaced. With `--auto-join` it replaces itself.
    LoseDisks,
    /// Voters with `--auto-join` lose their disks until no quorum is left. They must wait for the disks.
    LoseMajority,
    /// All observers of a healthy cluster lose their power, which must delay nothing.
    LoseObservers,
    /// A follower returns with an older copy of its disks.
    RollBack,
    /// Copies of the disks of members run at other addresses, and must take no part in the cluster.
    CloneDisks,
    /// A member runs at another address without `member update`. It must serve if the others skip the verification.
    Move,
    /// A member cannot open connections while members restart. All must serve nevertheless.
    OneWay,
    /// All members are lost but one, which forces a new cluster.
    ForceNewCluster,
    /// All members are restored from a snapshot.
    Restore,
    /// The leader of a healthy cluster is killed, and must be replaced before an election timeout.
    TimedFailover,
}

impl Fault {
    /// Whether this is a fault of links, processes or disks, which [`disturb`] injects.
    pub(crate) fn is_disturbance(self) -> bool {
        self as u8 <= Self::MoveLeader as u8
    }
}

/// Draws the duration of a disturbance.
pub(crate) fn duration(world: &World) -> u64 {
    let election = world.scenario.election;
    match world.number(1..=10) {
        1..=2 => world.skewed(election),
        3..=5 => world.number(election / 4..=election),
        _ => world.number(election..=4 * election),
    }
}

/// Injects the faults of a scenario.
pub(crate) struct Injector {
    world: &'static World,
    /// The active faults of links, processes and disks.
    active: JoinSet<()>,
    /// The change of the membership in progress, which needs the other faults to end some time.
    change: JoinSet<()>,
    /// An older copy of the disks of a member, from the current membership.
    backup: Option<(&'static Machine, Disks)>,
}

impl Injector {
    pub(crate) fn new(world: &'static World) -> Self {
        Self { world, active: JoinSet::new(), change: JoinSet::new(), backup: None }
    }

    /// Returns when the last fault has ended and all members serve.
    pub(crate) async fn run(mut self) {
        let world = self.world;
        self.change.spawn(members::add_initial(world));
        let end = system::now() + world.scenario.duration;
        while system::now() < end {
            sleep(world.number(1..=world.scenario.fault_interval)).await;
            while self.active.try_join_next().or_else(|| self.change.try_join_next()).is_some() {}
            if self.change.is_empty() {
                world.rules.get().learn_voters(world);
            }
            if self.active.len() < 3 {
                self.inject(world.pick(&world.scenario.faults)).await;
            }
        }
        if let Some(scene) = world.scenario.scene {
            self.play(scene).await;
        } else if world.chance(30) && !world.scenario.has_users && self.time_failover().await {
            // What the faults have left behind must not slow down a failover.
            trace::count("fault: TimedFailover");
        }
        self.calm().await;
        Operator(world).wait_for_highest_priority().await;
    }

    /// Waits until no fault is active and all members serve.
    async fn calm(&mut self) {
        while self.active.join_next().await.is_some() {}
        note!("no fault is active");
        self.finish_change().await;
        Operator(self.world).settle().await;
    }

    async fn finish_change(&mut self) {
        let operator = Operator(self.world);
        // A change has several steps.
        for _ in 0..2 {
            crate::world::timeout(operator.recovery_time(), self.change.join_next()).await;
        }
        operator.in_time("a change of the membership", self.change.join_next()).await;
    }

    async fn inject(&mut self, fault: Fault) {
        let world = self.world;
        let leader = if world.chance(60) { Operator(world).leader().await } else { None };
        let target = leader.unwrap_or_else(|| world.pick(&world.machines()));
        let is_injected = match fault {
            Fault::AddMember
            | Fault::RemoveMember
            | Fault::LoseDisks
            | Fault::LoseMajority
            | Fault::ForceNewCluster
            | Fault::Restore => self.change_members(fault, target).await,
            Fault::LoseObservers => self.lose_observers().await,
            Fault::CloneDisks => self.clone_disks(target).await,
            Fault::Move | Fault::OneWay => self.break_address(fault, target).await,
            Fault::GiveUp => self.give_up().await,
            Fault::RollBack => self.roll_back().await,
            Fault::TimedFailover => self.time_failover().await,
            _ => {
                let millis = duration(world);
                note!("FAULT {fault:?} of {target} for {millis} ms");
                let may_depose =
                    matches!(fault, Fault::Isolate | Fault::Partition | Fault::LookDead | Fault::Pause);
                self.active.spawn(async move {
                    let mut witness = JoinSet::new();
                    if may_depose && world.chance(60) {
                        witness.spawn(clients::witness(world, target));
                    }
                    disturb(world, fault, target, millis).await;
                    // Late responses arrive now.
                    sleep(5 * world.scenario.latency + 5).await;
                });
                true
            }
        };
        if is_injected {
            trace::count(&format!("fault: {fault:?}"));
        }
    }
}

/// Injects a fault of links, processes or disks, and returns when it has ended.
pub(crate) async fn disturb(world: &'static World, fault: Fault, target: &'static Machine, millis: u64) {
    let outage = async |machine: &'static Machine, end| {
        let outage = machine.interrupt(end).await;
        sleep(millis).await;
        drop(outage);
        // It goes down again while it recovers.
        while world.chance(30) {
            sleep(world.number(1..=world.scenario.heartbeat * 2)).await;
            drop(machine.interrupt(end).await);
        }
    };
    match fault {
        Fault::Stop => outage(target, End::Stop).await,
        Fault::Kill => outage(target, End::Kill).await,
        Fault::PowerLoss => outage(target, End::PowerLoss).await,
        Fault::Blackout => {
            drop(join_all(world.machines().into_iter().map(|one| outage(one, End::PowerLoss))).await);
        }
        Fault::Pause => {
            target.state.get().pause_stops_clock = world.chance(30);
            target.state.get().pauses += 1;
            sleep(millis).await;
            target.state.get().pauses -= 1;
        }
        Fault::SlowDisk => {
            target.state.get().disk_delay = world.skewed(2 * world.scenario.election);
            sleep(millis).await;
            target.state.get().disk_delay = world.scenario.disk_delay;
            // The last slow write must end, too.
            sleep(2 * world.scenario.election).await;
        }
        Fault::FailingSync => {
            {
                let mut state = target.state.get();
                state.has_failed_disk = true;
                if world.chance(70) {
                    state.disks.log.fail_next_write(world.chance(50));
                } else {
                    state.disks.state.fail_next_flush();
                }
            }
            sleep(millis).await;
            // A failure that has not happened yet must not outlast the fault.
            if target.state.get().has_failed_disk {
                outage(target, End::Kill).await;
            }
        }
        Fault::FillDisks => {
            let mut filled = world.machines();
            filled.retain(|machine| machine.number == target.number || world.chance(70));
            for machine in &filled {
                machine.state.get().free_bytes = world.number(0..=RESERVE_BYTES * 3 / 2);
            }
            // A member checks its disk once a second.
            sleep(1000 + millis).await;
            filled.iter().for_each(|machine| machine.state.get().free_bytes = DISK_BYTES);
        }
        Fault::SetClock => target.state.get().clock_error = world.skewed(1 << 32),
        Fault::MoveLeader => {
            let operator = Operator(world);
            let status = operator.status(world.pick(&world.machines())).await;
            if let Some(header) = status.and_then(|status| status.header) {
                let request = MoveLeaderRequest { target_id: header.member_id };
                drop(operator.call::<MoveLeaderResponse>(target, "Maintenance/MoveLeader", &request).await);
            }
        }
        _ => links::disturb(world, fault, target.number, millis).await,
    }
}
