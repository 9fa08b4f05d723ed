//! Restores from backups that are written here from a known history, with every fault of every object.

mod chains;
mod proofs;

use std::fs;
use std::path::PathBuf;

use api::LeaseId;
use api::internal::{HistoryQuota, PrefixQuota};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use backend::{Backend as _, MemBackend, Table};
use boltdb::Writer;
use changes::{HistoryHash, Observation, Position, QuotaList, Record, Revision};
use tempfile::TempDir;

use super::*;
use crate::name::{Kind, Name};
use crate::seal::Sealer;
use crate::segment::SegmentHeader;

const LAST: i64 = 13;

/// A history in which revision R is made at second R and observed half a second later.
struct History {
    chain: ChainId,
    records: Vec<Record>,
    /// The snapshot and the `HashKV` of each revision, from revision 1 on.
    states: Vec<(Vec<u8>, u32)>,
}

fn observed(revision: i64) -> i64 {
    revision * 1000 + 500
}

fn index(revision: i64) -> usize {
    usize::try_from(revision - 1).unwrap()
}

impl History {
    /// The value of the revision `fork` differs from that in other histories.
    fn new(chain: ChainId, fork: i64) -> Self {
        let backend = Arc::new(MemBackend::new());
        let mut store = mvcc::Store::open(backend.clone()).unwrap();
        let reader = store.reader();
        let mut history = Self { chain, records: Vec::new(), states: Vec::new() };
        for revision in 1..=LAST {
            if revision > 1 {
                let mut txn = store.write();
                let key = bytes::Bytes::from(format!("k{}", revision % 3));
                let kind = if revision % 5 == 0 { EventType::Delete } else { EventType::Put };
                match kind {
                    EventType::Delete => drop(txn.delete_range(&key, &bytes::Bytes::new()).unwrap()),
                    EventType::Put => {
                        txn.put(key.clone(), (revision == fork).to_string().into(), LeaseId::NONE).unwrap();
                    }
                }
                txn.end_request();
                txn.commit().unwrap();
                let deleted = KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
                let kv = Some(reader.get(key).unwrap().unwrap_or(deleted));
                let event = Event { r#type: kind.into(), kv, prev_kv: None };
                history.records.push(Record::Revision(Revision::new(revision, vec![event])));
            }
            history.records.push(Record::Observation(Observation::at(observed(revision)).into()));
            let view = backend.read().unwrap();
            let (_, shape) = datadir::write_snapshot(&*view, Writer::measure()).unwrap();
            let (file, _) =
                datadir::write_snapshot(&*view, Writer::with_shape(Vec::new(), shape).unwrap()).unwrap();
            history.states.push((file, reader.hash_kv(0).unwrap().hash));
        }
        history
    }

    fn observation(&mut self, revision: i64) -> &mut Observation {
        let Record::Observation(observation) = &mut self.records[index(revision) * 2] else { unreachable!() };
        observation
    }

    fn snapshot(&self, revision: i64) -> (Name, Vec<u8>) {
        let since = revision * 1000 + 100;
        let until = revision * 1000 + 200;
        let name =
            Name { chain: self.chain, start: revision, since, last: revision, until, kind: Kind::Snapshot };
        (name, self.states[index(revision)].0.clone())
    }

    /// The segments between these numbers of records. Revision R is the record 2R - 3, counted from 0.
    fn segments(&self, cuts: &[usize]) -> Vec<(Name, Vec<u8>)> {
        let after = |count: usize| {
            let mut position = Position::new(self.chain.cluster, 1, 1000);
            assert!(self.records[..count].iter().all(|record| position.advance(record)));
            position
        };
        let segment = |cut: &[usize]| {
            let start = after(cut[0]);
            let end = after(cut[1]);
            let mut records = Vec::new();
            self.records[cut[0]..cut[1]].iter().for_each(|record| record.write(&mut records));
            let last = end.revision;
            let until = end.time;
            let kind = Kind::Segment;
            let name =
                Name { chain: self.chain, start: start.revision, since: start.time, last, until, kind };
            (name, SegmentHeader { start, users: None, retention: None, hold_millis: None }.with(&records))
        };
        cuts.windows(2).map(segment).collect()
    }

    /// Two snapshots, and segments of which one has only an observation and one only a revision.
    fn objects(&self) -> Vec<(Name, Vec<u8>)> {
        [vec![self.snapshot(1), self.snapshot(9)], self.segments(&[0, 6, 7, 8, 19, 22, 25])].concat()
    }
}

/// A backup in a directory.
struct Saved {
    directory: TempDir,
    backup: Backup,
}

impl Saved {
    fn new(objects: &[(Name, Vec<u8>)]) -> Self {
        let directory = TempDir::new().unwrap();
        let store = Store::create(directory.path().join("store").to_str().unwrap()).unwrap();
        let keys = Keys::parse(Keys::new_line().as_bytes()).unwrap();
        let saved = Self { backup: Backup::new(store, keys, directory.path().to_owned()), directory };
        for (name, contents) in objects {
            fs::create_dir_all(saved.path(name).parent().unwrap()).unwrap();
            fs::write(saved.path(name), seal(&saved.backup.keys, name, contents)).unwrap();
        }
        saved
    }

    fn path(&self, name: &Name) -> PathBuf {
        self.directory.path().join("store").join(name.to_string())
    }

    async fn restore(&self, target: Target) -> Result<Restored> {
        self.backup.restore(&RestoreOptions { target, ..RestoreOptions::default() }).await
    }

    /// The revision that was last observed before a time.
    async fn observed_revision(&self, time: i64) -> Result<i64> {
        let options = RestoreOptions {
            target: Target::Time(time),
            accept_older_state: true,
            ..RestoreOptions::default()
        };
        Ok(self.backup.restore(&options).await?.point().revision)
    }

    /// Restores a target, checks that the state matches the history, and returns its revision.
    async fn revision(&self, history: &History, target: Target) -> Result<i64> {
        let restored = self.restore(target).await?;
        let revision = restored.point().revision;
        assert_eq!(restored.replay.reader().hash_kv(0).unwrap().hash, history.states[index(revision)].1);
        Ok(revision)
    }
}

fn seal(keys: &Keys, name: &Name, contents: &[u8]) -> Vec<u8> {
    Sealer::new(keys, &name.to_string()).push(contents, true)
}

fn history() -> History {
    History::new(ChainId::random(7), 0)
}

fn catalog(names: impl IntoIterator<Item = Name>) -> Catalog {
    Catalog::new(names.into_iter().map(|name| (name.to_string(), 1)).collect())
}

#[tokio::test]
async fn every_revision_and_time_is_restored_also_from_two_writers() {
    let history = history();
    let both = [history.objects(), history.segments(&[6, 9, 10, 21])].concat();
    for saved in [Saved::new(&history.objects()), Saved::new(&both)] {
        for revision in 1..=LAST {
            assert_eq!(saved.revision(&history, Target::Revision(revision)).await.unwrap(), revision);
            // Just before its observation, a revision may not have existed. Only a snapshot shows that it did.
            let before = if [1, 9].contains(&revision) { revision } else { revision - 1 };
            assert_eq!(saved.revision(&history, Target::Time(observed(revision) - 1)).await.unwrap(), before);
        }
        assert_eq!(saved.revision(&history, Target::Time(observed(4))).await.unwrap(), 4);
        assert_eq!(saved.revision(&history, Target::Latest).await.unwrap(), LAST);
        for target in [Target::Revision(LAST + 1), Target::Time(1199)] {
            assert!(matches!(saved.restore(target).await, Err(Error::Invalid(_))), "{target:?}");
        }
        let ranges = saved.backup.store.catalog().await.unwrap().ranges();
        let ranges: Vec<_> =
            ranges.iter().map(|range| (range.from.revision, range.to.revision, range.snapshots)).collect();
        assert_eq!(ranges, [(1, LAST, 2)]);
        assert_eq!(saved.backup.verify(None).await.unwrap().problems, [""; 0]);
    }
}

/// Applies a fault to each object in turn. A restore must then be right, or name the object and a point that works.
async fn sweep(fault: impl Fn(&Saved, &[(Name, Vec<u8>)], usize)) {
    let history = history();
    let objects = history.objects();
    for (number, (name, _)) in objects.iter().enumerate() {
        let saved = Saved::new(&objects);
        fault(&saved, &objects, number);
        let is_missing = !saved.path(name).exists();
        let problems = saved.backup.verify(None).await.unwrap().problems;
        // Nothing shows that the last segment or a later snapshot has ever existed.
        if is_missing && [1, objects.len() - 1].contains(&number) {
            assert_eq!(problems, [""; 0]);
            assert_eq!(
                saved.revision(&history, Target::Latest).await.unwrap(),
                if number == 1 { LAST } else { 12 }
            );
            continue;
        }
        let named = if is_missing { objects[(number + 1).max(2)].0 } else { *name }.to_string();
        assert!(
            !problems.is_empty() && problems.iter().all(|problem| problem.contains(&named)),
            "{name}: {problems:?}"
        );
        let mut refused = 0;
        for (target, revision) in
            [(Target::Revision(7), 7), (Target::Time(observed(4)), 4), (Target::Latest, LAST)]
        {
            match saved.revision(&history, target).await {
                Ok(found) => assert_eq!(found, revision, "{name}: {target:?}"),
                Err(Error::Broken { problem, restorable }) => {
                    assert!(problem.contains(&named), "{name}: {problem}");
                    let expected = match name.kind {
                        Kind::Snapshot => (name.last > 1).then_some(name.last - 1),
                        Kind::Segment => {
                            Some(if target == Target::Latest { name.start.max(9) } else { name.start })
                        }
                    };
                    assert_eq!(restorable.map(|point| point.revision), expected, "{problem}");
                    if let Some(last) = expected {
                        assert_eq!(saved.revision(&history, Target::Revision(last)).await.unwrap(), last);
                    }
                    refused += 1;
                }
                Err(error) => panic!("{name}: {target:?}: {error}"),
            }
        }
        assert!(refused > 0, "{name}");
    }
}

#[tokio::test]
async fn a_missing_object_never_yields_a_wrong_state() {
    sweep(|saved, objects, number| fs::remove_file(saved.path(&objects[number].0)).unwrap()).await;
}

/// `seal` tests that each fault is noticed, so here the objects take turns with them.
#[tokio::test]
async fn a_damaged_swapped_or_foreign_object_never_yields_a_wrong_state() {
    sweep(|saved, objects, number| {
        let (name, contents) = &objects[number];
        let object = fs::read(saved.path(name)).unwrap();
        let replacement = match number % 5 {
            0 => seal(&Keys::parse(Keys::new_line().as_bytes()).unwrap(), name, contents),
            1 => object[..object.len() - 1].to_vec(),
            2 => fs::read(saved.path(&objects[number - 1].0)).unwrap(),
            3 => seal(&Keys::none(), name, contents),
            _ => Vec::new(),
        };
        fs::write(saved.path(name), replacement).unwrap();
    })
    .await;
}

#[tokio::test]
async fn two_histories_in_one_chain_are_not_mixed() {
    let first = history();
    let second = History::new(first.chain, 7);
    // In the second history only one value differs, so the versions of all later puts fit.
    for objects in [
        [vec![first.snapshot(1)], first.segments(&[0, 15]), second.segments(&[15, 25])].concat(),
        [vec![first.snapshot(1)], first.segments(&[0, 15]), second.segments(&[5, 25])].concat(),
        [vec![first.snapshot(9)], second.segments(&[15, 25])].concat(),
    ] {
        let error = Saved::new(&objects).restore(Target::Latest).await.unwrap_err().to_string();
        assert!(error.contains("belongs to another history: revision 7 differs"), "{error}");
    }
}

#[tokio::test]
async fn a_history_without_the_hash_of_the_source_is_refused() {
    let mut history = history();
    for (revision, error) in [(10, 0), (12, 1)] {
        let hash = HistoryHash { revision, compacted: -1, hash: history.states[index(revision)].1 ^ error };
        history.observation(revision).hash = Some(hash);
    }
    let saved = Saved::new(&history.objects());
    let error = saved.restore(Target::Latest).await.unwrap_err().to_string();
    assert!(error.contains("at revision 12") && error.contains("can be restored is revision 10 "), "{error}");
    assert_eq!(saved.backup.verify(None).await.unwrap().problems, [error]);
    let options = RestoreOptions { skip_hash_check: true, ..RestoreOptions::default() };
    assert_eq!(saved.backup.restore(&options).await.unwrap().point().revision, LAST);
}

#[tokio::test]
async fn compactions_quotas_and_changed_users_count_from_their_observation_on() {
    let mut history = history();
    let quota = Some(PrefixQuota { prefix: "k".into(), bytes: 0, keys: 5 });
    let mut quotas = QuotaList::default();
    let mut users = changes::UsersVersion::default();
    quotas.quotas.push(HistoryQuota { quota, history_bytes: 0 });
    users.revision = 2;
    let observation = history.observation(11);
    observation.compacted = Some(10);
    observation.quotas = Some(quotas);
    observation.users = Some(users);
    let saved = Saved::new(&history.objects());
    for (time, expected) in [(observed(11) - 1, (-1, false, None)), (observed(11), (10, true, Some(9200)))] {
        let restored = saved.restore(Target::Time(time)).await.unwrap();
        let compacted = restored.replay.reader().compact_revision();
        let stale_users = restored.stale_users();
        let path = saved.directory.path().join("out.db");
        restored.write(fs::File::create(&path).unwrap()).await.unwrap();
        assert!(datadir::verify_snapshot(&path).unwrap());
        let tables = TempDir::new().unwrap();
        let backend = datadir::import_snapshot(tables.path(), &boltdb::Reader::open(&path).unwrap()).unwrap();
        let has_quota = backend.scan(Table::Cluster, &[], None).unwrap().next().unwrap().is_some();
        assert_eq!((compacted, has_quota, stale_users), expected);
    }
}

#[test]
fn a_time_that_two_clusters_have_needs_a_choice() {
    let names =
        |cluster| History::new(ChainId::random(cluster), 0).objects().into_iter().map(|(name, _)| name);
    let is_ambiguous =
        |catalog: &Catalog, target| matches!(catalog.route_to(target), Err(Error::Ambiguous { .. }));
    let one_cluster = catalog(names(7).chain(names(7)));
    let mut two = catalog(names(7).chain(names(8)));
    assert!(one_cluster.route_to(Target::Latest).is_ok());
    assert!(is_ambiguous(&two, Target::Latest) && is_ambiguous(&two, Target::Time(5000)));
    let chosen = two.chains[0].id;
    two.select(&chosen.to_string()).unwrap();
    assert_eq!(two.route_to(Target::Revision(5)).unwrap().end.chain, chosen);
}

#[test]
fn the_retention_keeps_what_every_later_time_needs() {
    let old: Vec<Name> = history().objects().into_iter().map(|(name, _)| name).collect();
    let chain = ChainId::in_lineage(7, old[0].chain.lineage());
    let later = |name: &Name| Name {
        chain,
        start: name.start + LAST,
        last: name.last + LAST,
        since: name.since + 20_000,
        until: name.until + 20_000,
        ..*name
    };
    let all: Vec<Name> = old.iter().copied().chain(old.iter().map(later)).collect();
    let whole = catalog(all);
    let mut counts = Vec::new();
    for cutoff in (1250..40_000).step_by(250) {
        let rest = catalog(whole.retained(cutoff));
        assert!(rest.problems().is_empty(), "{cutoff}");
        for time in (cutoff..40_000).step_by(250) {
            let [before, after] =
                [&whole, &rest].map(|catalog| catalog.route_to(Target::Time(time)).unwrap());
            assert_eq!(
                (before.snapshot, before.segments),
                (after.snapshot, after.segments),
                "{cutoff} {time}"
            );
        }
        counts.push(rest.objects().count());
    }
    counts.dedup();
    assert_eq!(counts, [16, 12, 8, 4]);
}

/// A catalog with one snapshot at each of these times, in chains of their own.
fn snapshots_at(times: &[i64]) -> Catalog {
    let name = |&until: &i64| Name {
        chain: ChainId::random(7),
        start: 1,
        since: until,
        last: 1,
        until,
        kind: Kind::Snapshot,
    };
    Catalog::new(times.iter().map(|time| (name(time).to_string(), 1)).collect())
}

/// Regression: the jump counted as two intervals, so two snapshots expired early.
#[test]
fn a_clock_that_jumps_ahead_does_not_move_the_window() {
    let daily: Vec<i64> = (1..=10).map(|day| day * 1000).collect();
    assert_eq!(snapshots_at(&daily).cutoff(10_500, 7000, 2000), 3500);
    for now in [13_000, 20_000, 365_000] {
        assert_eq!(snapshots_at(&daily).cutoff(now, 7000, 2000), 3000, "{now}");
        let with_new_snapshot = snapshots_at(&[&daily[..], &[now]].concat());
        assert_eq!(with_new_snapshot.cutoff(now, 7000, 2000), 3000, "{now}");
    }
    // A backup that runs only now and then still expires.
    assert_eq!(snapshots_at(&daily).cutoff(10_000, 250, 100), 6950);
}

/// Regression: a jump of less than two snapshot intervals counted in full.
#[test]
fn a_running_backup_follows_a_jump_ahead_only_after_the_window() {
    for jump in [-5000, 0, 300, 1_000_000] {
        let mut clock = retention::SteadyClock::default();
        for elapsed in (0..3000).step_by(100) {
            let wall = 10_000 + elapsed + if elapsed >= 500 { jump } else { 0 };
            let expected = if elapsed > 1500 { wall } else { wall.min(10_000 + elapsed) };
            assert_eq!(clock.now(elapsed, wall, 1000), expected, "{jump} at {elapsed}");
        }
    }
}

#[test]
fn a_chain_from_the_future_is_not_taken_for_the_newest() {
    let now = times::now();
    let hour = 3_600_000;
    let error = snapshots_at(&[now - hour, now + hour]).route_to(Target::Latest).unwrap_err();
    assert!(error.to_string().contains("a chain ends in the future"), "{error}");
    let route = snapshots_at(&[now - hour, now + hour]).route_to(Target::Time(now)).unwrap();
    assert_eq!(route.end.time, now - hour);
}

#[test]
fn a_saved_time_from_the_future_does_not_keep_the_age_low() {
    let monitor = Monitor::new(|_, _| {});
    let age = || {
        let page = monitor.metrics();
        let line = page.lines().find_map(|line| line.strip_prefix("etcd_rs_backup_age_seconds "));
        line.unwrap().parse::<f64>().unwrap()
    };
    monitor.saved(2, times::now() + 86_400_000);
    assert!(age() > 80_000.0);
    monitor.saved(3, times::now());
    assert!(age() < 80_000.0);
}

#[tokio::test]
async fn a_backup_of_7c17a6f_is_restored() {
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/7c17a6f");
    let temporary = TempDir::new().unwrap();
    let keys = Keys::read(format!("{files}/key").as_ref()).unwrap();
    let backup =
        Backup::new(Store::open(&format!("{files}/store")).unwrap(), keys, temporary.path().to_owned());
    let restored = backup.restore(&RestoreOptions::default()).await.unwrap();
    assert_eq!(restored.replay.reader().hash_kv(4).unwrap().hash, 1_562_576_432);
    let verified = backup.verify(None).await.unwrap();
    assert_eq!((verified.hashes, verified.problems), (1, Vec::new()));
}
