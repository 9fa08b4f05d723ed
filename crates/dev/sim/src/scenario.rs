use fastrand::Rng;
use server::Config;

use crate::faults::Fault;
use crate::faults::scenes::Scene;

pub(crate) const OBSERVERS_MAX: usize = 2;
pub(crate) const RESERVE_BYTES: u64 = 1 << 20;

/// What a seed draws before its run. Times are in milliseconds.
///
/// Each seed has only some kinds of faults and clients. With all of them the cluster would rarely make progress,
/// and rare states would hide each other.
#[derive(Debug)]
pub(crate) struct Scenario {
    pub(crate) founders: usize,
    pub(crate) heartbeat: u64,
    pub(crate) election: u64,
    /// How long faults are injected.
    pub(crate) duration: u64,
    pub(crate) faults: Vec<Fault>,
    /// The longest pause between the starts of two faults.
    pub(crate) fault_interval: u64,
    /// The longest delay on a healthy link, and of a healthy disk.
    pub(crate) latency: u64,
    pub(crate) disk_delay: u64,
    /// How often a thread is not scheduled at once, in percent.
    pub(crate) busy: u64,
    /// By how many thousandths the clock of a machine may run fast or slow.
    pub(crate) drift: u64,
    /// The bytes that one direction of a connection holds before its writer must wait.
    pub(crate) socket_bytes: usize,
    /// Selects the limits of the members that are lowered; 0 for none.
    pub(crate) limits: u64,
    pub(crate) snapshot_entries: u64,
    pub(crate) kept_entries: u64,
    pub(crate) request_bytes: usize,
    pub(crate) pre_vote: bool,
    pub(crate) early_election: bool,
    pub(crate) immediate_failover: bool,
    pub(crate) key_clients: u64,
    pub(crate) lease_holders: u64,
    pub(crate) watchers: u64,
    /// The longest pause of a client between two calls.
    pub(crate) think: u64,
    pub(crate) value_bytes: u64,
    /// How often a client gives up early or disconnects, in percent.
    pub(crate) impatience: u64,
    pub(crate) compacts: bool,
    pub(crate) compaction_batch: usize,
    /// The interval of progress notifications, each of which also wakes the watch hub.
    pub(crate) progress_interval: u64,
    pub(crate) sets_quotas: bool,
    /// Whether all members have `--auto-join`.
    pub(crate) auto_join: bool,
    /// Whether `--initial-cluster` then lists all voters instead of the founders.
    pub(crate) lists_all: bool,
    /// The number of observers that join at the beginning.
    pub(crate) observers: usize,
    /// Whether the members have different values of `--leader-priority`.
    pub(crate) has_priorities: bool,
    /// Whether all members have `--peer-skip-url-verification`.
    pub(crate) skips_url_verification: bool,
    /// Whether authentication is enabled, and users and permissions change.
    pub(crate) has_users: bool,
    pub(crate) has_audit_logs: bool,
    /// How the lasting faults begin, if the run has any.
    pub(crate) scene: Option<Scene>,
    /// What a sync may then take within the majority.
    pub(crate) slow_sync: u64,
    /// The duration of [`Scene::LongFault`].
    pub(crate) long_fault: u64,
    /// Whether a client writes more keys than a leaf of the index holds.
    pub(crate) has_many_keys: bool,
    /// The number of members of each standby.
    pub(crate) standbys: Vec<usize>,
    /// Whether the first cluster stands in for an etcd. Clients then use only its standby.
    pub(crate) has_etcd: bool,
}

fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

impl Scenario {
    pub(crate) fn draw(random: &mut Rng) -> Self {
        let (heartbeat, election) = pick(random, &[(50, 250), (50, 500), (100, 500), (100, 1000)]);
        let mut faults = vec![pick(random, Fault::ALL)];
        // Most consensus bugs need a leader that was replaced without knowing it.
        faults.extend((random.u8(..4) == 0).then_some(Fault::LookDead));
        let share = pick(random, &[10, 25, 50]);
        faults.extend(Fault::ALL.iter().filter(|_| random.u32(..100) < share));
        let request_bytes = pick(random, &[300, 1 << 20, 1 << 20, 1 << 20]);
        let mut scenario = Self {
            founders: pick(random, &[1, 1, 2, 3, 3, 3, 3, 3, 3, 4, 5]),
            heartbeat,
            election,
            duration: random.u64(4000..=12_000),
            faults,
            fault_interval: pick(random, &[400, 1000, 2500]),
            latency: pick(random, &[1, 2, 3, election / 50]),
            disk_delay: pick(random, &[0, 1, 3, election / 50]),
            busy: pick(random, &[0, 5, 30]),
            drift: pick(random, &[0, 0, 50]),
            socket_bytes: pick(random, &[2048, 65_536, 1 << 20]),
            limits: if random.u8(..4) == 0 { 0 } else { random.u64(1..) },
            snapshot_entries: pick(random, &[3, 10, 40, 100_000]),
            kept_entries: pick(random, &[0, 2, 10, 5000]),
            request_bytes,
            pre_vote: random.u8(..5) > 0,
            early_election: random.bool(),
            immediate_failover: random.u8(..8) > 0,
            key_clients: random.u64(2..=5),
            lease_holders: random.u64(0..=3),
            watchers: random.u64(0..=2),
            think: pick(random, &[150, 600, 600, 1500]),
            value_bytes: if request_bytes < 1000 { 16 } else { pick(random, &[16, 16, 600]) },
            impatience: pick(random, &[0, 5, 30]),
            compacts: random.bool(),
            compaction_batch: pick(random, &[5, 20]),
            progress_interval: pick(random, &[500, 600_000]),
            sets_quotas: random.u8(..3) == 0,
            auto_join: random.u8(..5) < 2,
            lists_all: random.bool(),
            observers: pick(random, &[0, 0, 0, 0, 1, OBSERVERS_MAX]),
            has_priorities: random.u8(..4) == 0,
            skips_url_verification: random.u8(..4) == 0,
            has_users: false,
            has_audit_logs: false,
            scene: None,
            slow_sync: 0,
            long_fault: random.u64(8000..=20_000),
            has_many_keys: request_bytes > 1000 && random.u8(..5) == 0,
            standbys: Vec::new(),
            has_etcd: false,
        };
        if scenario.auto_join && scenario.founders == 1 {
            scenario.faults.push(Fault::LoseDisks);
        }
        if scenario.auto_join {
            scenario.faults.push(pick(random, &[Fault::LoseDisks, Fault::LoseMajority, Fault::AddMember]));
        }
        scenario.faults.extend((scenario.observers > 0).then_some(Fault::LoseObservers));
        scenario.faults.extend(scenario.skips_url_verification.then_some(Fault::Move));
        scenario
    }

    /// Adds users to some runs of one cluster, and lasting faults to others.
    pub(crate) fn add_theme(&mut self, random: &mut Rng) {
        match random.u8(..10) {
            0 => {
                self.has_users = true;
                self.request_bytes = 1 << 20;
                self.auto_join = false;
                self.observers = 0;
                self.has_priorities = false;
                self.faults.retain(|fault| fault.is_disturbance());
                self.faults.push(pick(random, &[Fault::Isolate, Fault::SlowLinks, Fault::Kill]));
            }
            1..5 => self.add_scene(pick(random, Scene::CHOICES), random),
            _ => {}
        }
    }

    /// Adds a fault of one to three hours. The clients call rarely.
    pub(crate) fn add_hours(&mut self, random: &mut Rng) {
        self.add_scene(Scene::LongFault, random);
        self.long_fault = random.u64(3_600_000..=10_800_000);
        self.think = 120_000;
        self.progress_interval = 600_000;
        self.lease_holders = 0;
        self.observers = 0;
        self.has_many_keys = false;
    }

    fn add_scene(&mut self, scene: Scene, random: &mut Rng) {
        self.scene = Some(scene);
        self.duration = random.u64(..self.duration / 2);
        // As in etcd, the alarm of a member that never returns needs an operator.
        self.faults.retain(|fault| {
            *fault != Fault::FillDisks && (scene == Scene::AnyMoment || fault.is_disturbance())
        });
        self.faults.push(pick(random, &[Fault::Isolate, Fault::Partition, Fault::Kill, Fault::MoveLeader]));
        self.founders = pick(random, scene.founders());
        match scene {
            Scene::Snapshot => {
                self.snapshot_entries = 3;
                self.kept_entries = 0;
                // A snapshot that fits into the socket is sent at once, so no fault could interrupt it.
                self.socket_bytes = 2048;
                self.value_bytes = 600;
                self.request_bytes = 1 << 20;
            }
            Scene::Replacement => {
                self.auto_join = false;
                self.observers = 0;
            }
            Scene::TransferAndRemoval => {
                self.auto_join = false;
                self.observers = 0;
                self.busy = 90;
            }
            _ => {}
        }
        if scene == Scene::SlowDisks || scene == Scene::AnyMoment && random.u8(..3) == 0 {
            // With tiny batches, a slow disk could not keep up with any load.
            self.limits = 0;
            self.has_priorities = false;
            self.slow_sync = random.u64(self.election * 2 / 3..=2 * self.election);
        }
    }

    /// Adds one or two standbys. The members of each cluster then stay the same.
    pub(crate) fn add_standbys(&mut self, random: &mut Rng) {
        self.founders = pick(random, &[1, 3]);
        self.standbys = pick(random, &[&[1][..], &[3], &[3], &[1, 1]]).to_vec();
        self.has_etcd = self.standbys.len() == 1 && random.bool();
        self.auto_join = false;
        self.observers = 0;
        self.has_priorities = false;
        self.faults.retain(|fault| fault.is_disturbance());
        self.faults.push(pick(random, &[Fault::Isolate, Fault::HoldConnections, Fault::Kill, Fault::Pause]));
        self.fault_interval = pick(random, &[1000, 2500, 8000]);
        self.lease_holders = self.lease_holders.max(1);
        self.think = self.think.min(600);
    }

    /// The settings that all members share.
    pub(crate) fn config(&self) -> Config {
        let millis = std::time::Duration::from_millis;
        Config {
            heartbeat_interval: millis(self.heartbeat),
            election_timeout: millis(self.election),
            snapshot_count: self.snapshot_entries,
            snapshot_catchup_entries: self.kept_entries,
            max_request_bytes: self.request_bytes,
            pre_vote: self.pre_vote,
            initial_election_tick_advance: self.early_election,
            immediate_failover: self.immediate_failover,
            watch_progress_notify_interval: millis(self.progress_interval),
            auto_join: self.auto_join,
            // A new voter may begin as a learner.
            max_learners: OBSERVERS_MAX + 1,
            compaction_batch_limit: self.compaction_batch,
            disk_reserve_bytes: if self.faults.contains(&Fault::FillDisks) { RESERVE_BYTES } else { 0 },
            bcrypt_cost: 4,
            ..Config::default()
        }
    }

    /// The time after which a member gives up a request.
    pub(crate) fn request_timeout(&self) -> u64 {
        5000 + 2 * self.election
    }
}
