//! Faults that do not end. A majority that can talk must serve and expire leases nevertheless, even on slow disks.

use futures_util::future::{join_all, select_all};
use tokio::task::JoinSet;

use super::{Injector, links};
use crate::clients::{Caller, keys};
use crate::grpc::CallError;
use crate::machine::{End, Machine, Outage};
use crate::operator::Operator;
use crate::system;
use crate::trace::{self, check, fail, note};
use crate::world::{World, sleep, timeout, until};

/// A sync that does not end within a run.
pub(super) const HANGING: u64 = 3_600_000;

/// What happens to a machine outside the majority, besides the faults that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Spared,
    Down(End),
    Paused,
    HangingDisk,
    Isolated,
    /// Some of its links hold their data, in one direction or both.
    BrokenLinks,
    /// It calls the others, but they cannot call it.
    Firewalled,
}

impl Fate {
    pub(super) const SILENT: &[Self] = &[Self::Down(End::PowerLoss), Self::Paused, Self::Isolated];
    const OTHERS: &[Self] =
        &[Self::Spared, Self::Down(End::Kill), Self::HangingDisk, Self::BrokenLinks, Self::Firewalled];

    pub(super) fn draw(world: &World) -> Self {
        world.pick(&[Self::SILENT, Self::OTHERS].concat())
    }

    pub(super) async fn strike(self, world: &World, machine: &'static Machine) -> Option<Outage> {
        note!("FAULT for good: {machine} is {self:?}");
        let mut routes = links::routes_of(world, machine);
        match self {
            Self::Spared => {}
            Self::Down(end) => return Some(machine.take_down(end).await),
            Self::Paused => machine.state.get().pauses = 1,
            Self::HangingDisk => machine.state.get().slow_sync = HANGING,
            Self::Isolated | Self::BrokenLinks => {
                routes.retain(|_| self == Self::Isolated || world.chance(40));
                links::hold(world, &routes, u64::MAX);
            }
            Self::Firewalled => {
                routes.retain(|(_, to)| *to == machine.number);
                let mut network = world.network.get();
                routes.iter().for_each(|route| network.link(*route).refused_until = u64::MAX);
                for (pipe, _) in network.pipes().into_iter().filter(|(_, route)| routes.contains(route)) {
                    network.reset(pipe);
                }
            }
        }
        None
    }
}

impl Injector {
    /// Chooses a majority of the voters, without `victim` if that is possible. Ends its faults, makes all others
    /// permanent, and demands progress.
    pub(super) async fn outlast(&mut self, victim: &'static Machine, fate: Fate) {
        let world = self.world;
        let mut core = self.world.voters();
        world.rules.get().learn_voters(world);
        core.sort_by_cached_key(|voter| (voter.number == victim.number, world.number(0..=u64::MAX)));
        core.truncate(core.len() / 2 + 1);
        let mut outsiders = world.machines();
        outsiders.retain(|machine| core.iter().all(|member| member.number != machine.number));
        self.active.shutdown().await;
        let is_outside = |number| outsiders.iter().any(|outsider| outsider.number == number);
        world.network.get().keep_faults(|(from, to)| is_outside(from) || is_outside(to));
        for member in &core {
            member.heal();
            member.state.get().slow_sync = if world.chance(70) { world.scenario.slow_sync } else { 0 };
            note!("{member} is in the majority, with syncs of {} ms", member.state.get().slow_sync);
        }
        let fate_of = |machine: &Machine| match () {
            () if machine.is_down() => Fate::Down(End::Kill),
            () if machine.number == victim.number => fate,
            () => Fate::draw(world),
        };
        let fates: Vec<_> = outsiders.into_iter().map(|machine| (machine, fate_of(machine))).collect();
        let outages = join_all(fates.iter().map(|(machine, fate)| fate.strike(world, machine))).await;
        demand_progress(world, &core).await;
        for (machine, _) in
            fates.iter().filter(|(_, fate)| matches!(fate, Fate::HangingDisk | Fate::Isolated))
        {
            check!(!Operator(world).is_ready(machine).await, "{machine} is ready, but does not catch up");
        }
        drop(outages);
        heal(world).await;
    }
}

pub(super) async fn heal(world: &World) {
    note!("the lasting faults end");
    world.network.get().keep_faults(|_| false);
    world.machines().into_iter().for_each(Machine::heal);
    // The last slow write must end, too.
    sleep(world.scenario.slow_sync).await;
}

/// Demands that the majority serves and ends a lease. Each step has the time of a few elections.
pub(super) async fn demand_progress(world: &'static World, core: &[&'static Machine]) {
    let serve = |machine| {
        repeat(world, machine, async |mut caller: Caller| {
            caller.put("k0".into(), 0).await?;
            caller.read(keys::all_keys()).await
        })
    };
    in_time(world, "a write and a read", select_all(core.iter().map(|one| Box::pin(serve(*one))))).await;
    let grant = |machine| Box::pin(repeat(world, machine, async |mut caller: Caller| caller.grant(1).await));
    let ((lease, ttl), ..) = in_time(world, "a grant", select_all(core.iter().copied().map(grant))).await;
    sleep(1000 * ttl).await;
    in_time(world, "an expiry", until(|| !world.history.get().live_leases().contains(&lease))).await;
    // A leader outside the majority may reach only a part of it. Raft keeps such a leader, as etcd does.
    let is_led_from_outside = async {
        while Operator(world)
            .leader()
            .await
            .is_none_or(|leader| core.iter().any(|one| one.number == leader.number))
        {
            sleep(world.scenario.election).await;
        }
    };
    tokio::select! {
        biased;
        _ = in_time(world, "the service at each member", join_all(core.iter().copied().map(serve))) => {}
        () = is_led_from_outside => {}
    }
}

async fn in_time<T>(world: &World, what: &str, work: impl Future<Output = T>) -> T {
    // A leader outside the majority may keep a slow disk or slow links, as long as it commits.
    let disk = world.machines().iter().map(|machine| machine.state.get().disk_delay).max().unwrap_or(0);
    let sync = world.scenario.slow_sync + disk;
    let round_trip = 2 * world.network.get().latency_max();
    // The constant is for a restart, and for one call to a silent leader.
    let limit = 12 * (world.scenario.election + sync + round_trip) + 3000;
    let begun = system::now();
    let Some(done) = timeout(limit, work).await else {
        fail(format_args!("no progress: {what} takes more than {limit} ms under lasting faults"))
    };
    trace::count(&format!(
        "lasting faults: steps within {}/4 of their limit",
        1 + 4 * (system::now() - begun) / limit
    ));
    done
}

/// Starts one attempt after the other without waiting for their ends, until one succeeds.
async fn repeat<T: Send + 'static, F: Future<Output = Result<T, CallError>> + Send + 'static>(
    world: &'static World,
    machine: &'static Machine,
    attempt: impl Fn(Caller) -> F,
) -> T {
    let scenario = &world.scenario;
    let mut attempts = JoinSet::new();
    loop {
        attempts.spawn(attempt(Operator(world).caller(machine).waiting(scenario.request_timeout())));
        let success = async {
            while let Some(ended) = attempts.join_next().await {
                if let Ok(Ok(done)) = ended {
                    return done;
                }
            }
            std::future::pending().await
        };
        if let Some(done) = timeout(scenario.election / 2 + scenario.slow_sync, success).await {
            return done;
        }
    }
}
