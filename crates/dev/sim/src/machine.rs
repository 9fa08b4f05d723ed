//! A machine with its disks and clocks, and the process of its member.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use host::{Host, Simulation, Work};
use raftlog::MemoryLog;
use server::{ClusterState, Config, Environment, Error, Server};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::disk::{Disks, StateDisk};
use crate::network::{Adapter, PEER_PORT, url};
use crate::trace::{self, check, note};
use crate::world::{self, Shared, World, until};
use crate::{audit, ids, network, nodes, system};

/// The free space of a disk that no fault has filled.
pub(crate) const DISK_BYTES: u64 = 1 << 40;

/// A machine. Faults change its state; its [`Process`] follows at the next step.
#[derive(Debug)]
pub(crate) struct Machine {
    world: &'static World,
    /// From 1. It is also the address in the network.
    pub(crate) number: usize,
    /// 0 for the first cluster. Each standby has the next number.
    pub(crate) cluster: usize,
    /// The milliseconds of its monotonic clock in a thousand true ones.
    rate: u64,
    pub(crate) state: Shared<MachineState>,
}

pub(crate) struct MachineState {
    pub(crate) config: Config,
    pub(crate) disks: Disks,
    /// Whether a supervisor starts the member whenever it does not run.
    pub(crate) is_enabled: bool,
    /// The number of faults that keep the member from starting.
    outages: usize,
    status: Status,
    end: Option<End>,
    /// How the process ends after this number of further pieces of work.
    armed: Option<(End, u64)>,
    pub(crate) pauses: usize,
    /// Whether the monotonic clock stands still during a pause, as in a suspended virtual machine.
    pub(crate) pause_stops_clock: bool,
    /// The longest delay of the disks.
    pub(crate) disk_delay: u64,
    /// Added to each sync of the log.
    pub(crate) slow_sync: u64,
    /// When the disk of the log and the disk of the state work again.
    pub(crate) hangs_until: (u64, u64),
    pub(crate) free_bytes: u64,
    /// Added to the wall clock.
    pub(crate) clock_error: u64,
    /// Whether the member was asked to leave, or may be refused. Any error may then end it.
    pub(crate) is_leaving: bool,
    /// Whether a write was made to fail, which must stop the member.
    pub(crate) has_failed_disk: bool,
    is_retired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Down { until: u64 },
    Starting,
    Serving,
}

/// How a process is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// SIGTERM.
    Stop,
    /// SIGKILL: the system closes its connections.
    Kill,
    /// Its connections stay silent until the machine is back.
    PowerLoss,
}

impl Machine {
    pub(crate) fn new(world: &'static World, number: usize, cluster: usize) -> &'static Self {
        let peer = vec![url(number, PEER_PORT)];
        let client = vec![url(number, network::CLIENT_PORT)];
        let config = Config {
            name: format!("m{number}"),
            data_dir: PathBuf::from(format!("m{number}")),
            listen_peer_urls: peer.clone(),
            initial_advertise_peer_urls: peer,
            listen_client_urls: client.clone(),
            advertise_client_urls: client,
            listen_metrics_urls: vec![url(number, network::METRICS_PORT)],
            leader_priority: if world.scenario.has_priorities { world.pick(&[0, 1, 2, 3]) } else { 0 },
            ..world.scenario.config()
        };
        let state = MachineState {
            config,
            disks: Disks { log: MemoryLog::default(), state: StateDisk::new(world, cluster) },
            is_enabled: false,
            outages: 0,
            status: Status::Down { until: 0 },
            end: None,
            armed: None,
            pauses: 0,
            pause_stops_clock: false,
            disk_delay: world.scenario.disk_delay,
            slow_sync: 0,
            hangs_until: (0, 0),
            free_bytes: DISK_BYTES,
            clock_error: 0,
            is_leaving: false,
            has_failed_disk: false,
            is_retired: false,
        };
        let drift = world.scenario.drift;
        let rate = world.number(1000 - drift..=1000 + drift);
        Box::leak(Box::new(Self { world, number, cluster, rate, state: Shared::new(state) }))
    }

    /// Lets the member start, as a founder of `cluster` or to join it.
    pub(crate) fn enable(&self, cluster: &[&Self], cluster_state: ClusterState) {
        let named = cluster.iter().map(|machine| format!("{machine}={}", machine.peer_url()));
        let mut state = self.state.get();
        state.config.initial_cluster = named.collect::<Vec<_>>().join(",");
        state.config.initial_cluster_state = cluster_state;
        state.is_enabled = true;
    }

    pub(crate) fn peer_url(&self) -> String {
        url(self.number, PEER_PORT)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.state.get().status == Status::Serving
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state.get().status, Status::Down { .. })
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.state.get().is_leaving
    }

    pub(crate) fn is_observer(&self) -> bool {
        self.state.get().config.observer
    }

    pub(crate) fn priority(&self) -> u32 {
        self.state.get().config.leader_priority
    }

    /// Whether `--initial-cluster` of this machine has the other one.
    pub(crate) fn lists(&self, other: &Self) -> bool {
        self.state.get().config.initial_cluster.contains(&other.peer_url())
    }

    /// Whether the member has stored its ids.
    pub(crate) fn has_ids(&self) -> bool {
        ids::stored(&self.state.get().config.data_dir).is_some()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.state.get().is_retired
    }

    /// Ends the member, and keeps it down until the result is dropped.
    pub(crate) async fn take_down(&'static self, end: End) -> Outage {
        self.state.get().outages += 1;
        let outage = Outage(self);
        self.state.get().end = Some(end);
        until(|| self.is_down()).await;
        outage
    }

    /// Like [`take_down`](Self::take_down), in the middle of some work if there is any soon. At most other moments
    /// the member is idle.
    pub(crate) async fn interrupt(&'static self, end: End) -> Outage {
        self.state.get().outages += 1;
        let _no_restart = Outage(self);
        self.state.get().armed = Some((end, self.world.skewed(32)));
        world::timeout(200, until(|| self.is_down())).await;
        self.state.get().armed = None;
        self.take_down(end).await
    }

    /// Ends the faults of the process and its disks. A write that hangs or will fail needs a restart.
    pub(crate) fn heal(&self) {
        let mut state = self.state.get();
        let scenario = &self.world.scenario;
        if state.has_failed_disk || state.slow_sync > scenario.request_timeout() {
            state.end = Some(End::Kill);
        }
        state.armed = None;
        state.pauses = 0;
        state.disk_delay = scenario.disk_delay;
        state.slow_sync = 0;
    }

    /// Takes the machine away for ever.
    pub(crate) async fn retire(&'static self) {
        self.state.get().is_enabled = false;
        drop(self.take_down(End::Kill).await);
        self.state.get().is_retired = true;
    }

    /// Replaces the disks of a machine that is down by empty ones.
    pub(crate) fn lose_disks(&self) {
        let volume = self.detach_disks();
        self.world.ids.get().loses(&volume.files);
        fs::remove_dir_all(volume.files).expect("the directory exists");
    }

    /// Like [`lose_disks`](Self::lose_disks), but the disks can be put back.
    pub(crate) fn detach_disks(&self) -> Volume {
        let mut state = self.state.get();
        let empty = Disks { log: MemoryLog::default(), state: StateDisk::new(self.world, self.cluster) };
        let files = PathBuf::from(format!("{self}-detached-{}", system::now()));
        // The member may not have run yet.
        fs::create_dir_all(&state.config.data_dir).expect("a directory can be created");
        fs::rename(&state.config.data_dir, &files).expect("the directory exists");
        Volume { disks: std::mem::replace(&mut state.disks, empty), files }
    }

    /// Puts the disks back into a machine that is down. Those that it had meanwhile are lost.
    pub(crate) fn attach_disks(&self, volume: Volume) {
        self.lose_disks();
        let mut state = self.state.get();
        fs::rename(volume.files, &state.config.data_dir).expect("the directory exists");
        state.disks = volume.disks;
    }

    /// Starts a new machine on a copy of the disks. It advertises its own peer URL, or that of this machine. Clients,
    /// faults and the operator do not know it.
    pub(crate) fn start_copy(&self, tells_its_url: bool) -> &'static Self {
        let copy = self.world.add_machine_to(self.cluster);
        let original = self.state.get();
        let mut state = copy.state.get();
        let from = original.config.data_dir.join("member");
        let to = state.config.data_dir.join("member");
        fs::create_dir_all(&to).expect("a directory can be created");
        for file in
            fs::read_dir(from).expect("the member has run").flatten().filter(|file| file.path().is_file())
        {
            fs::copy(file.path(), to.join(file.file_name())).expect("a file can be copied");
        }
        let url = if tells_its_url { copy.peer_url() } else { self.peer_url() };
        state.config.name.clone_from(&original.config.name);
        state.config.observer = original.config.observer;
        state.config.initial_cluster = original.config.initial_cluster.replace(&self.peer_url(), &url);
        state.config.initial_advertise_peer_urls = vec![url];
        state.disks = original.disks.after_crash();
        state.is_enabled = true;
        state.is_retired = true;
        copy
    }

    /// Runs the member as the program does.
    async fn run_member(&'static self, mut stop: oneshot::Receiver<()>) -> server::Result<()> {
        if self.world.has_nodes() {
            return Ok(Box::pin(nodes::run_node(self.world, self, stop)).await?);
        }
        let (mut config, disks) = {
            let state = self.state.get();
            (state.config.clone(), state.disks.clone())
        };
        let environment = Environment::default()
            .with_host(Host::simulated(self))
            .with_network(Arc::new(Adapter { world: self.world, machine: self.number }))
            .with_disks(Arc::new(disks.state), disks.log);
        config.peer_skip_url_verification = self.world.scenario.skips_url_verification;
        config.audit_log = audit::path(self.world, self);
        let before = self.world.rules.get().applied();
        let mut server = tokio::select! {
            started = Box::pin(Server::start_in(config, environment)) => started?,
            _ = &mut stop => return Ok(()),
        };
        self.world.rules.get().serves(self, before);
        if self.cluster == 0 {
            self.world.ids.get().serves(&self.state.get().config.data_dir);
        }
        self.state.get().status = Status::Serving;
        self.state.get().config.force_new_cluster = false;
        let failed = tokio::select! {
            error = server.failed() => Err(error),
            _ = stop => Ok(()),
        };
        failed.and(server.shutdown().await)
    }

    fn draw_delay(&self, work: Work) -> Duration {
        let mut state = self.state.get();
        match &mut state.armed {
            Some((end, 0)) => {
                state.end = Some(*end);
                return Duration::from_millis(3);
            }
            Some((_, left)) => *left -= 1,
            None => {}
        }
        Duration::from_millis(match work {
            Work::Disk => self.world.number(0..=state.disk_delay),
            _ if self.world.chance(self.world.scenario.busy) => self.world.number(1..=2),
            _ => 0,
        })
    }

    /// The time until a moment of the simulation, by the clock of this machine.
    fn time_until(&self, moment: u64) -> Duration {
        Duration::from_millis(moment.saturating_sub(system::now()) * self.rate / 1000)
    }

    /// Only a cause that the simulation has given may end a member.
    fn check_exit(&self, error: &Error) {
        let state = self.state.get();
        let text = error.to_string();
        // A new member gives up if it cannot ask the cluster, as in etcd.
        let is_joining = state.config.initial_cluster_state == ClusterState::Existing
            && [
                "cannot fetch cluster info",
                "incompatible with current",
                "member count is unequal",
                "no match found",
            ]
            .iter()
            .any(|cause| text.contains(cause));
        let has_cause =
            (state.is_leaving && !matches!(error, Error::Diverged(_))) || state.has_failed_disk || is_joining;
        drop(state);
        check!(has_cause, "{self} stopped without a cause: {text}");
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "m{}", self.number)
    }
}

impl Simulation for Machine {
    fn delay(&self, work: Work) -> Duration {
        let until = if matches!(work, Work::Disk) { self.state.get().hangs_until.1 } else { 0 };
        self.draw_delay(work) + self.time_until(until)
    }

    fn sync_delay(&self) -> Duration {
        let delay = self.draw_delay(Work::Disk);
        let state = self.state.get();
        delay + Duration::from_millis(state.slow_sync) + self.time_until(state.hangs_until.0)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.state.get().free_bytes)
    }

    fn unix_time(&self) -> Duration {
        Duration::from_millis(system::EPOCH + system::now() + self.state.get().clock_error)
    }

    fn random(&self) -> u64 {
        self.world.number(0..=u64::MAX)
    }

    fn acts_as_etcd(&self) -> bool {
        self.world.scenario.has_etcd && self.cluster == 0
    }

    fn limit(&self, name: &'static str, real: usize) -> usize {
        let seed = self.world.scenario.limits;
        let mut random = fastrand::Rng::with_seed(xxh3_64_with_seed(name.as_bytes(), seed));
        if seed == 0 || random.u8(..3) == 0 { real } else { real.min(1 << random.u32(..13)) }
    }
}

/// The disks of a machine while they are detached.
pub(crate) struct Volume {
    disks: Disks,
    /// The small files of the data directory.
    files: PathBuf,
}

/// Keeps a member from starting.
pub(crate) struct Outage(&'static Machine);

impl Drop for Outage {
    fn drop(&mut self) {
        self.0.state.get().outages -= 1;
    }
}

/// Steps the member of a machine. It has a runtime of its own, so that its clock can drift and a crash drops all
/// its tasks.
pub(crate) struct Process {
    machine: &'static Machine,
    running: Option<Running>,
    /// The thousandths of a millisecond by which the clock of the runtime lags.
    lag: u64,
}

struct Running {
    runtime: Runtime,
    stop: Option<oneshot::Sender<()>>,
    exit: oneshot::Receiver<server::Result<()>>,
}

impl Process {
    pub(crate) fn new(machine: &'static Machine) -> Self {
        Self { machine, running: None, lag: 0 }
    }

    pub(crate) fn step(&mut self) {
        trace::enter(self.machine.number);
        if self.running.is_some() {
            self.run();
            self.machine.world.rules.get().stepped(self.machine);
        } else {
            self.start_if_due();
        }
        trace::enter(0);
    }

    fn start_if_due(&mut self) {
        let machine = self.machine;
        let mut state = machine.state.get();
        if state.outages > 0 {
            return;
        }
        machine.world.network.get().power_on(machine.number);
        if !state.is_enabled || !matches!(state.status, Status::Down { until } if until <= system::now()) {
            return;
        }
        state.status = Status::Starting;
        state.end = None;
        state.has_failed_disk = false;
        // A fault that was armed while the member was down is over.
        state.disks = state.disks.after_crash();
        drop(state);
        note!("the process starts");
        let runtime = world::runtime();
        let (stop, stopped) = oneshot::channel();
        let (exited, exit) = oneshot::channel();
        runtime.spawn(async move { drop(exited.send(machine.run_member(stopped).await)) });
        self.running = Some(Running { runtime, stop: Some(stop), exit });
    }

    fn run(&mut self) {
        let (machine, Some(running)) = (self.machine, &mut self.running) else { return };
        let mut state = machine.state.get();
        let end = state.end.take();
        let is_paused = state.pauses > 0;
        self.lag += if is_paused && state.pause_stops_clock { 0 } else { machine.rate };
        drop(state);
        match end {
            Some(End::Stop) => running.stop = None,
            Some(end) => return self.end(end, 0),
            None => {}
        }
        if is_paused {
            return;
        }
        let millis = self.lag / 1000;
        self.lag %= 1000;
        if millis > 2 {
            // After a pause the tasks find that the time has passed.
            running.runtime.block_on(tokio::time::advance(Duration::from_millis(millis)));
        } else if millis > 0 {
            world::advance(&running.runtime, millis);
        }
        if let Ok(exit) = running.exit.try_recv() {
            note!("the process exits: {}", exit.as_ref().err().map_or("ok".to_owned(), Error::to_string));
            exit.err().inspect(|error| machine.check_exit(error));
            self.end(End::Kill, machine.world.number(50..=500));
        }
    }

    fn end(&mut self, end: End, restart_delay: u64) {
        let machine = self.machine;
        if end == End::PowerLoss {
            machine.world.network.get().power_off(machine.number);
        }
        // The destructors of the tasks must not reach the disks.
        let mut state = machine.state.get();
        state.disks = state.disks.after_crash();
        state.status = Status::Down { until: system::now() + restart_delay };
        drop(state);
        self.running = None;
        self.lag = 0;
    }
}
