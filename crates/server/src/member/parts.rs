//! The components of a member before it runs: its state, loaded from the backend.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backend::Backend;
use config::Config;
use config::flags;
use config::memory_budget::MemoryBudget;
use host::Host;
use state::StateMachine;
use tokio::sync::{Notify, watch};

use crate::clock::Clock;
use crate::error::{Error, Result};
use crate::member::Identity;
use crate::member::access_sampler::AccessSampler;
use crate::member::authenticator::{self, Authenticator};
use crate::member::compactor::{self, Worker};
use crate::member::counters::Counters;
use crate::member::damage::Damage;
use crate::member::disk::Disk;
use crate::member::memory::{self, Memory};
use crate::member::refusals::Refusals;
use crate::member::signals::Signals;
use crate::member::{AppliedPosition, CurrentBackend, MemberState};
use crate::propose::Proposals;
use crate::watch_hub::Watches;

/// How often the leader replicates the remaining TTL of a long lease, as in etcd.
const CHECKPOINT_MILLIS: usize = 5 * 60 * 1000;

/// The components of a member before it runs.
pub(crate) struct Parts {
    pub(crate) machine: StateMachine,
    pub(crate) member: Arc<MemberState>,
    pub(crate) compactor: Worker,
}

impl Parts {
    /// Loads the state from `backend`.
    ///
    /// # Errors
    /// Fails if the state cannot be read or is invalid.
    pub(crate) fn open(
        host: Host,
        config: &Config,
        backend: Arc<dyn Backend>,
        identity: Identity,
        mut budget: MemoryBudget,
    ) -> Result<Self> {
        let mut options = state::Options::new(identity.member_id, identity.cluster_id);
        options.lease.min_ttl = Duration::from_secs(config.min_lease_ttl().unsigned_abs());
        options.lease.revoke_retry = config.request_timeout();
        // A checkpoint interval of a few milliseconds would only flood a simulation.
        let millis = host.limit("lease checkpoint millis", CHECKPOINT_MILLIS).max(CHECKPOINT_MILLIS / 1000);
        options.lease.checkpoint_interval = Some(Duration::from_millis(millis as u64));
        options.tokens = authenticator::tokens(config)?;
        options.quota_bytes = config.quota_backend_bytes;
        if host.is_simulated() {
            // A simulation needs room for a few values, not for a few bytes.
            budget.value_cache = Some(host.limit("value cache bytes", 1 << 20) * 256);
            budget.apply = host.limit("apply batch bytes", budget.apply / 32) * 32;
        }
        options.key_bytes_max = budget.loaded_keys_max();
        options.batch_bytes_max = budget.apply;
        let machine = StateMachine::open(Arc::clone(&backend), options)
            .map_err(|fatal| memory::explain(&fatal, &budget).map_or_else(|| fatal.into(), Error::config))?;
        let clock = Clock::start(host);
        let (compactions, compactor) = compactor::channel(config, clock);
        if let Some(interrupted) = machine.interrupted_compaction() {
            compactions.start(interrupted);
        }
        let proposals = Arc::new(
            Proposals::new(
                identity.member_id.get(),
                clock,
                config.max_request_bytes,
                config.request_timeout(),
            )
            .with_room_for(budget.requests),
        );
        let member = Arc::new(MemberState {
            replicated: Arc::clone(machine.state()),
            signals: Signals::new(machine.state().members.role()),
            host,
            clock,
            lease_clock: super::LeaseClock::new(clock),
            checkpointing: watch::Sender::default(),
            authenticator: Authenticator::new(config, clock)?,
            refused_cost: tokio::sync::Mutex::new(0),
            hashes: Arc::new(tokio::sync::Semaphore::new(super::HASHES_MAX)),
            disk: Disk::new(host, config),
            memory: Memory::new(budget),
            wants_flush: false.into(),
            proposals,
            watches: Watches::new(host, budget.watch_inbox),
            compactions,
            applied: AppliedPosition::new(machine.meta()),
            suspected: Notify::new(),
            diverged: watch::Sender::default(),
            data_dir: config.data_dir.clone(),
            damage: Damage::default(),
            counters: Counters::default(),
            access_sampler: AccessSampler::new(clock),
            client_sampler: AccessSampler::new(clock),
            refusals: Refusals::new(clock),
            audit: OnceLock::new(),
            features: flags::features(config),
            is_observer: config.observer,
            leader_priority: config.leader_priority,
            backend: CurrentBackend::new(backend),
        });
        member.divide_memory(true);
        Ok(Self { machine, member, compactor })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;
    use std::sync::atomic::Ordering;
    use std::thread;

    use api::etcdserverpb::{LeaseGrantRequest, PutRequest};
    use api::internal::request::Command;
    use api::internal::{Batch, Request};
    use api::{ClusterId, LeaseId, MemberId};
    use backend::{MemBackend, Table};
    use prost::Message as _;
    use raftlog::{Application as _, Entry};

    use super::*;
    use crate::apply::Applier;

    fn parts(backend: &Arc<MemBackend>) -> Parts {
        parts_on(Arc::clone(backend) as Arc<dyn Backend>)
    }

    fn parts_on(backend: Arc<dyn Backend>) -> Parts {
        let config = Config::default();
        let identity = Identity::new(MemberId::new(1), ClusterId::new(2));
        Parts::open(Host::REAL, &config, backend, identity, crate::apply::testing::budget()).unwrap()
    }

    fn applier(parts: Parts) -> Applier {
        Applier::new(parts.machine, parts.member)
    }

    /// Entry 0 is empty, like the log's own entries. Every third entry grants a lease; the others put a key
    /// twice.
    fn entry(index: u64) -> Entry {
        let put = |value: u64| {
            let request =
                PutRequest { key: "k".into(), value: value.to_string().into(), ..Default::default() };
            Command::Put(request.encode_to_vec().into())
        };
        let commands = match index {
            0 => Vec::new(),
            index if index % 3 == 0 => {
                let id = i64::try_from(index).unwrap();
                vec![Command::LeaseGrant(LeaseGrantRequest { ttl: 100, id })]
            }
            index => vec![put(index), put(index + 1000)],
        };
        let requests = commands
            .into_iter()
            .map(|command| Request { id: index, command: Some(command), ..Default::default() })
            .collect();
        let data = Batch { requests, proposer: 1 }.encode_to_vec().into();
        Entry { term: 1, index, data, membership: None }
    }

    /// A summary of the state: applied index, rolling hash, revision, number of leases.
    fn summary(parts: &Parts) -> (u64, u64, i64, usize) {
        let member = &parts.member;
        (member.applied.index(), member.applied.hash(), member.reader.revision(), member.lessor.len())
    }

    /// etcd #13766: a member of etcd 3.5 could persist the applied index of an entry before the entry's data,
    /// so a crash in between lost the data for good. Here the index and the data on disk always belong to the
    /// same entry, and replaying the rest of the log leads to the state of an uninterrupted member.
    #[test]
    fn applied_index_and_data_match_after_a_crash() {
        let entries: Vec<Entry> = (0..40).map(entry).collect();
        let straight = Arc::new(MemBackend::new());
        let mut reached = Vec::new();
        for entry in &entries {
            applier(parts(&straight)).apply(std::slice::from_ref(entry)).unwrap();
            reached.push(summary(&parts(&straight)));
        }
        for flushed in 0..entries.len() {
            let disk = Arc::new(MemBackend::forgetful());
            let mut member = applier(parts(&disk));
            for (at, entry) in entries.iter().enumerate() {
                member.apply(std::slice::from_ref(entry)).unwrap();
                if at == flushed {
                    member.flush().unwrap();
                }
            }
            let disk = Arc::new(disk.crash());
            let found = parts(&disk);
            assert_eq!(summary(&found), reached[flushed], "flushed after entry {flushed}");
            let mut member = applier(found);
            assert_eq!(member.applied().last.map(|last| last.index), Some(flushed as u64));
            if flushed + 1 < entries.len() {
                member.apply(&entries[flushed + 1..]).unwrap();
            }
            drop(member);
            assert_eq!(summary(&parts(&disk)), reached[entries.len() - 1], "replayed from entry {flushed}");
        }
    }

    /// The state as visible to clients and other members.
    fn state(
        member: &MemberState,
    ) -> (u64, u64, i64, usize, mvcc::KvHash, Vec<api::etcdserverpb::AlarmMember>) {
        let reader = &member.reader;
        let hash = reader.hash_kv(0).unwrap();
        let alarms = member.alarms.list(api::etcdserverpb::AlarmType::None);
        (member.applied.index(), member.applied.hash(), reader.revision(), member.lessor.len(), hash, alarms)
    }

    /// Like [`entry`], but also with alarms, keys attached to leases, and compactions.
    fn entry_of_many_kinds(index: u64) -> Entry {
        let command = match index % 7 {
            1 => Command::Alarm(api::etcdserverpb::AlarmRequest {
                action: api::etcdserverpb::alarm_request::AlarmAction::Activate.into(),
                member_id: index,
                // An unknown type of alarm, which rejects nothing.
                alarm: 7,
            }),
            4 => Command::Put(
                PutRequest { key: format!("leased-{index}").into(), lease: 3, ..Default::default() }
                    .encode_to_vec()
                    .into(),
            ),
            5 if index.is_multiple_of(2) => Command::Compaction(api::etcdserverpb::CompactionRequest {
                revision: i64::try_from(index).unwrap(),
                physical: false,
            }),
            _ => return entry(index),
        };
        let requests = vec![Request { id: index, command: Some(command), ..Default::default() }];
        Entry { data: Batch { requests, proposer: 1 }.encode_to_vec().into(), ..entry(index) }
    }

    #[test]
    fn a_key_whose_lease_is_missing_is_served() {
        let backend = Arc::new(MemBackend::new());
        let entries: Vec<Entry> = (0..5).map(entry_of_many_kinds).collect();
        applier(parts(&backend)).apply(&entries).unwrap();
        assert_eq!(parts(&backend).member.lessor.keys(LeaseId::new(3)).unwrap(), ["leased-4"]);
        let mut tx = backend.begin();
        tx.delete(Table::Lease, &3_i64.to_be_bytes());
        backend.commit(tx).unwrap();
        let member = parts(&backend).member;
        assert!(member.lessor.is_empty());
        let found = member.reader.read().range(&mvcc::RangeOptions::new("leased-4", "")).unwrap();
        assert_eq!(found.kvs.len(), 1);
    }

    /// A member repeatedly installs snapshots of one that is ahead, and then applies the entries that follow.
    fn installs(open: impl Fn(&str) -> Arc<dyn Backend>, dir: &std::path::Path) {
        let entries: Vec<Entry> = (0..120).map(entry_of_many_kinds).collect();
        let ahead = parts_on(open("ahead"));
        let behind = parts_on(open("behind"));
        let member = [Arc::clone(&ahead.member), Arc::clone(&behind.member)];
        let mut ahead = applier(ahead);
        let mut behind = applier(behind);
        let mut to = 0;
        let mut reached = 0;
        for (round, step) in [30, 1, 20, 33].into_iter().enumerate() {
            ahead.apply(&entries[to..to + step]).unwrap();
            to += step;
            if round == 1 {
                // The member that is behind has its own, older state.
                behind.apply(&entries[reached..reached + 1]).unwrap();
            }
            let snapshot = dir.join(format!("snapshot-{round}"));
            fs::create_dir(&snapshot).unwrap();
            ahead.snapshot(&snapshot).unwrap();
            let held = member[1].reader.read();
            let before = held.range(&mvcc::RangeOptions::new("", "\0"));
            let applied = behind.install(&snapshot).unwrap();
            assert_eq!(applied, ahead.applied());
            assert_eq!(behind.flush().unwrap(), applied, "it is durable");
            assert_eq!(state(&member[1]), state(&member[0]), "installed at {to}");
            assert_eq!(held.range(&mvcc::RangeOptions::new("", "\0")).ok(), before.ok());
            // Applying the next entry keeps both equal.
            behind.apply(&entries[to..=to]).unwrap();
            ahead.apply(&entries[to..=to]).unwrap();
            to += 1;
            reached = to;
            assert_eq!(state(&member[1]), state(&member[0]), "applied up to {to}");
        }
        let lease = LeaseId::new(3);
        assert_eq!(member[1].lessor.keys(lease), member[0].lessor.keys(lease));
        assert!(member[0].lessor.keys(lease).unwrap().len() > 3, "keys are attached");
        assert!(member[0].reader.compact_revision() > 0, "there are compactions");
    }

    #[test]
    fn a_member_continues_from_an_installed_snapshot_in_memory() {
        let dir = tempfile::tempdir().unwrap();
        installs(|_| Arc::new(MemBackend::forgetful()), dir.path());
    }

    #[test]
    fn a_member_continues_from_an_installed_snapshot_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| -> Arc<dyn Backend> {
            let options = backend::Options::default();
            Arc::new(backend::DiskBackend::open(dir.path().join(name), options).unwrap())
        };
        installs(open, dir.path());
        let found = ["ahead", "behind"].map(|name| state(&parts_on(open(name)).member));
        assert_eq!(found[0], found[1], "a restart loads the same state");
    }

    #[test]
    fn the_installing_flag_is_set_while_a_snapshot_is_installed() {
        let dir = tempfile::tempdir().unwrap();
        let [ahead, behind] = [(); 2].map(|()| parts(&Arc::new(MemBackend::new())));
        let member = Arc::clone(&behind.member);
        let mut ahead = applier(ahead);
        let mut behind = applier(behind);
        ahead.apply(&[entry(0), entry(1)]).unwrap();
        let snapshot = dir.path().join("snapshot");
        fs::create_dir(&snapshot).unwrap();
        ahead.snapshot(&snapshot).unwrap();
        // Replaces the snapshot's only file with a pipe, so that the test controls when it can be read.
        let file = fs::read_dir(&snapshot).unwrap().next().unwrap().unwrap().path();
        let bytes = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());

        let installing = || member.counters.installing.load(Ordering::Relaxed);
        assert!(!installing());
        thread::scope(|scope| {
            let installed = scope.spawn(|| behind.install(&snapshot).unwrap());
            // Opening the pipe blocks until the other thread reads it.
            let mut pipe = fs::File::options().write(true).open(&file).unwrap();
            assert!(installing());
            pipe.write_all(&bytes).unwrap();
            drop(pipe);
            assert_eq!(installed.join().unwrap(), ahead.applied());
        });
        assert!(!installing());
    }
}
