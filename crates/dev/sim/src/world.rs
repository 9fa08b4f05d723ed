//! Everything in one run, and the loop that advances it.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use backend::MemBackend;
use host::Simulation as _;
use tokio::runtime::{Builder, Runtime};

use crate::faults::long;
use crate::history::History;
use crate::ids::Ids;
use crate::machine::{Machine, Process};
use crate::network::Network;
use crate::nodes::{self, Board};
use crate::rules::Rules;
use crate::scenario::Scenario;
use crate::{standby, system};

/// A value of the simulation. There is one thread; the lock only satisfies the `Sync` bounds of the members.
#[derive(Default)]
pub(crate) struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    #[track_caller]
    pub(crate) fn get(&self) -> MutexGuard<'_, T> {
        self.0.try_lock().expect("a value is not used twice at a time")
    }
}

impl<T> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shared")
    }
}

/// One run. It lives as long as its process.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) network: Shared<Network>,
    pub(crate) history: Shared<History>,
    pub(crate) ids: Shared<Ids>,
    pub(crate) rules: Shared<Rules>,
    /// The highest index that a member has applied, and its state.
    pub(crate) foremost: Shared<(u64, Arc<MemBackend>)>,
    /// The token of root, which all clients share; `None` without a valid one.
    pub(crate) token: Shared<Option<String>>,
    /// Only a run with bare nodes has one.
    board: Option<Shared<Board>>,
    machines: Shared<Vec<&'static Machine>>,
    random: Shared<fastrand::Rng>,
}

impl World {
    pub(crate) fn new(seed: u64) -> &'static Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut scenario = Scenario::draw(&mut random);
        scenario.has_audit_logs = seed.is_multiple_of(3);
        let has_nodes = seed >= nodes::FIRST_SEED;
        if has_nodes {
            nodes::adapt(&mut scenario);
        } else if seed >= standby::FIRST_SEED {
            scenario.add_standbys(&mut random);
        } else if long::SEEDS.contains(&seed) {
            scenario.add_hours(&mut random);
        } else {
            scenario.add_theme(&mut random);
        }
        Box::leak(Box::new(Self {
            network: Shared::new(Network::new(&scenario, random.fork())),
            history: Shared::new(History::new(scenario.drift)),
            ids: Shared::default(),
            rules: Shared::default(),
            foremost: Shared::default(),
            token: Shared::default(),
            board: has_nodes.then(Shared::default),
            machines: Shared::default(),
            random: Shared::new(random),
            scenario,
        }))
    }

    /// Whether the machines run bare [`nodes`] instead of servers.
    pub(crate) fn has_nodes(&self) -> bool {
        self.board.is_some()
    }

    pub(crate) fn board(&self) -> MutexGuard<'_, Board> {
        self.board.as_ref().expect("the run has bare nodes").get()
    }

    /// Adds a machine with empty disks, which does not run yet.
    pub(crate) fn add_machine(&'static self) -> &'static Machine {
        self.add_machine_to(0)
    }

    /// Like [`add_machine`](Self::add_machine), for any cluster.
    pub(crate) fn add_machine_to(&'static self, cluster: usize) -> &'static Machine {
        let number = self.machines.get().len() + 1;
        let machine = Machine::new(self, number, cluster);
        self.machines.get().push(machine);
        machine
    }

    /// The machines that clients use.
    pub(crate) fn endpoints(&self) -> Vec<&'static Machine> {
        self.machines().into_iter().filter(|machine| !machine.acts_as_etcd()).collect()
    }

    /// The machines that are not retired.
    pub(crate) fn machines(&self) -> Vec<&'static Machine> {
        self.machines.get().iter().copied().filter(|machine| !machine.is_retired()).collect()
    }

    /// The machines whose members belong to the cluster, or are joining it.
    pub(crate) fn members(&self) -> Vec<&'static Machine> {
        self.machines().into_iter().filter(|machine| !machine.is_leaving()).collect()
    }

    /// The members that have a vote, or will get one.
    pub(crate) fn voters(&self) -> Vec<&'static Machine> {
        self.members().into_iter().filter(|machine| !machine.is_observer()).collect()
    }

    pub(crate) fn observers(&self) -> Vec<&'static Machine> {
        self.members().into_iter().filter(|machine| machine.is_observer()).collect()
    }

    pub(crate) fn number(&self, range: RangeInclusive<u64>) -> u64 {
        self.random.get().u64(range)
    }

    /// A number up to `max` whose order of magnitude is uniform, so that most are small.
    pub(crate) fn skewed(&self, max: u64) -> u64 {
        let halvings = self.number(0..=u64::from(max.max(1).ilog2()));
        self.number(max >> halvings >> 1..=max >> halvings)
    }

    pub(crate) fn chance(&self, percent: u64) -> bool {
        self.number(1..=100) <= percent
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.get().usize(..choices.len())]
    }

    /// Runs the clients and faults of `plan` and all members, a millisecond at a time, until `plan` ends.
    pub(crate) fn run(&'static self, plan: impl Future<Output = ()> + Send + 'static) {
        let clients = runtime();
        let plan = clients.spawn(plan);
        let mut processes: Vec<Process> = Vec::new();
        while !plan.is_finished() {
            self.network.get().deliver();
            advance(&clients, 1);
            processes.extend(self.machines.get()[processes.len()..].iter().copied().map(Process::new));
            // Data takes at least a millisecond to another machine, so their order does not matter.
            processes.iter_mut().for_each(Process::step);
            system::tick();
        }
    }
}

/// A runtime whose clock moves only in [`advance`].
pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().expect("it needs no resources")
}

/// Runs the tasks until all wait, and then moves the clock to each of their timers within `millis`.
pub(crate) fn advance(runtime: &Runtime, millis: u64) {
    runtime.block_on(async { sleep(millis).await });
}

pub(crate) async fn sleep(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

pub(crate) async fn timeout<T>(millis: u64, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(millis), work).await.ok()
}

/// Waits until `is_true`.
pub(crate) async fn until(is_true: impl Fn() -> bool) {
    while !is_true() {
        sleep(5).await;
    }
}
