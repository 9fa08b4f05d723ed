//! Several chains, several writers and wrong clocks; and what else a store may contain.

use super::*;
use crate::listed::{Listed, Stamp};

fn in_lineage(lineage: u16, fork: i64) -> History {
    History::new(ChainId::in_lineage(7, lineage), fork)
}

fn names(history: &History) -> impl Iterator<Item = Name> + use<> {
    history.objects().into_iter().map(|(name, _)| name)
}

fn delayed(name: Name, millis: i64) -> Name {
    Name { since: name.since + millis, until: name.until + millis, ..name }
}

/// Regression: the chain that had begun later was used, although its writer was away.
#[tokio::test]
async fn a_point_comes_from_the_writer_that_was_present() {
    // Chains of older versions have random lineages.
    for lineage in [0, 500] {
        let present = in_lineage(0, 0);
        let mut away = in_lineage(lineage, 0);
        away.records.retain(
            |record| !matches!(record, Record::Observation(seen) if (3000..12_000).contains(&seen.time)),
        );
        let saved =
            Saved::new(&[present.objects(), vec![away.snapshot(2)], away.segments(&[0, 16])].concat());
        for (target, revision) in
            [(Target::Time(observed(7)), 7), (Target::Revision(7), 7), (Target::Latest, LAST)]
        {
            assert_eq!(saved.revision(&present, target).await.unwrap(), revision);
        }
    }
}

#[tokio::test]
async fn the_observations_around_a_time_show_a_pause_however_the_catching_up_is_cut() {
    let mut paused = in_lineage(0, 0);
    paused
        .records
        .retain(|record| !matches!(record, Record::Observation(seen) if (3000..12_000).contains(&seen.time)));
    for cut in 1..16 {
        let saved = Saved::new(&[vec![paused.snapshot(1)], paused.segments(&[0, cut, 16])].concat());
        let catalog = saved.backup.catalog().await.unwrap();
        for (time, earlier, later) in
            [(2000, 1, Some(2)), (7000, 2, Some(12)), (13_000, 12, Some(13)), (14_000, 13, None)]
        {
            let found = saved.backup.observations_around(&catalog, paused.chain, time).await.unwrap();
            let point = |revision| Point { chain: paused.chain, revision, time: observed(revision) };
            assert_eq!(found, Some((point(earlier), later.map(point))), "{cut} {time}");
        }
    }
}

#[tokio::test]
async fn the_last_observation_has_the_revision_that_a_later_time_restores_wherever_the_chain_ends() {
    let history = in_lineage(0, 0);
    let time = observed(LAST) + 60_000;
    let mut untimed = 0;
    for end in 1..=25 {
        let saved = Saved::new(&[vec![history.snapshot(1)], history.segments(&[0, end])].concat());
        let catalog = saved.backup.catalog().await.unwrap();
        let found = saved.backup.observations_around(&catalog, history.chain, time).await.unwrap();
        let restored = saved.observed_revision(time).await.unwrap();
        assert_eq!(found.map(|(last, next)| (last.revision, next)), Some((restored, None)), "{end}");
        untimed += usize::from(restored < catalog.ranges()[0].to.revision);
    }
    assert!(untimed > 0);
}

#[tokio::test]
async fn chains_that_differ_need_a_choice() {
    let first = in_lineage(0, 0);
    let second = in_lineage(1, 12);
    let saved = Saved::new(&[first.objects(), second.objects()].concat());
    for target in [Target::Revision(LAST), Target::Time(observed(12)), Target::Latest] {
        let error = saved.restore(target).await.unwrap_err();
        assert!(
            matches!(&error, Error::Invalid(text) if text.contains("; choose one with --chain: ")),
            "{error}"
        );
    }
    assert_eq!(saved.revision(&first, Target::Revision(11)).await.unwrap(), 11);
}

#[tokio::test]
async fn a_time_is_refused_if_the_clocks_of_two_writers_differ() {
    let right = in_lineage(0, 0);
    for chain in [right.chain, ChainId::in_lineage(7, 0)] {
        let mut ahead = History::new(chain, 0);
        (1..=LAST).for_each(|revision| ahead.observation(revision).time += 8100);
        let objects =
            [vec![right.snapshot(1), ahead.snapshot(1)], right.segments(&[0, 25]), ahead.segments(&[0, 21])];
        let saved = Saved::new(&objects.concat());
        let error = saved.restore(Target::Time(observed(11))).await.unwrap_err().to_string();
        assert!(error.contains("a clock is or was wrong"), "{error}");
    }
}

#[test]
fn a_clock_that_is_behind_does_not_hide_the_newest_chain() {
    let newest = |lineage| {
        let mut builder = catalog::CatalogBuilder::default();
        for (lineage, last, until) in [(0, 5, 900_000), (lineage, 6, 1000)] {
            let chain = ChainId::in_lineage(7, lineage);
            let name = Name { chain, start: last, last, since: until, until, kind: Kind::Snapshot };
            builder.add(Listed::new(name.to_string(), 1, last, Stamp::default()).unwrap());
        }
        Result::<_>::Ok(choice::furthest(&builder.finish().candidates(Target::Latest)?)?.end().revision)
    };
    assert_eq!(newest(0).unwrap(), 6);
    assert!(newest(1).unwrap_err().to_string().contains("a clock is or was wrong"));
}

/// Regression: the chain that ended in the future counted as the newest, also by the times of its files.
#[tokio::test]
async fn a_clock_that_was_ahead_does_not_hide_later_revisions() {
    // By now, the first of these times has passed.
    for ahead in [600_000, times::now() + 365 * 86_400_000] {
        let mut first = in_lineage(0, 0);
        let second = in_lineage(0, 0);
        (4..=LAST).for_each(|revision| first.observation(revision).time += ahead);
        let early = [vec![first.snapshot(1)], first.segments(&[0, 5, 9])].concat();
        let saved =
            Saved::new(&[early.clone(), vec![second.snapshot(6)], second.segments(&[10, 25])].concat());
        let file = fs::File::open(saved.path(&early[2].0)).unwrap();
        file.set_modified(std::time::SystemTime::now() + std::time::Duration::from_secs(600)).unwrap();
        for target in [Target::Latest, Target::Time(observed(LAST))] {
            assert_eq!(saved.revision(&second, target).await.unwrap(), LAST, "{ahead} {target:?}");
        }
        // A time after both chains looks the same if the second clock was behind. Its last revision is then too late.
        let now = saved.observed_revision(times::now()).await;
        let is_refused = |error: Error| error.to_string().contains("a clock is or was wrong");
        assert_eq!(now.map_err(is_refused), if ahead == 600_000 { Err(true) } else { Ok(LAST) });
        assert_eq!(saved.revision(&first, Target::Time(observed(2))).await.unwrap(), 2);
    }
}

/// Regression: the chain of a wiped cluster replaced the last state with data.
#[test]
fn the_last_state_of_each_lineage_stays() {
    let old = in_lineage(0, 0);
    for (lineage, revisions, stays) in [(1, 0, true), (1, 100, true), (0, 0, true), (0, 100, false)] {
        let later = |name: Name| Name {
            start: name.start + revisions,
            last: name.last + revisions,
            ..delayed(name, 20_000)
        };
        let all = catalog(names(&old).chain(names(&in_lineage(lineage, 0)).map(later)));
        let ranges = catalog(all.retained(1_000_000)).ranges();
        assert_eq!(
            ranges.iter().any(|range| (range.to.chain, range.to.revision) == (old.chain, LAST)),
            stays
        );
    }
}

#[tokio::test]
async fn verify_accepts_each_step_of_the_retention() {
    let history = history();
    let retained = catalog(names(&history)).retained(10_000);
    let saved = Saved::new(&history.objects());
    for name in names(&history).filter(|name| !retained.contains(name)) {
        let listed = saved.backup.store.catalog().await.unwrap();
        fs::remove_file(saved.path(&name)).unwrap();
        assert_eq!(saved.backup.verify_listed(&listed).await.unwrap().problems, [""; 0], "{name}");
    }
    let listed = saved.backup.store.catalog().await.unwrap();
    fs::remove_file(saved.path(&retained[1])).unwrap();
    assert_eq!(saved.backup.verify_listed(&listed).await.unwrap().problems.len(), 1);
}

#[tokio::test]
async fn what_consoles_and_file_systems_create_is_not_foreign() {
    let markers = [String::new(), ChainId::random(7).directory(), ".keep".to_owned()];
    assert!(Catalog::new(markers.map(|name| (name, 0)).into()).strays().is_empty());
    let saved = Saved::new(&[]);
    let store = saved.backup.store.directory().unwrap();
    fs::create_dir(store.join("lost+found")).unwrap();
    fs::write(store.join("lost+found/file"), "").unwrap();
    // Not even root can read this entry.
    std::os::unix::fs::symlink("loop", store.join("loop")).unwrap();
    let folder = store.join(ChainId::random(7).directory());
    fs::create_dir(&folder).unwrap();
    std::os::unix::fs::symlink("loop", folder.join("loop")).unwrap();
    assert!(saved.backup.store.catalog().await.unwrap().strays().is_empty());
}

/// Regression: each leg kept room for all later segments.
#[test]
fn legs_and_outlines_of_a_long_chain_are_small() {
    let chain = ChainId::random(7);
    let name =
        |start: i64, last: i64, kind| Name { chain, start, last, since: start * 10, until: last * 10, kind };
    let snapshots = (1..5000).step_by(50).map(|at| name(at, at, Kind::Snapshot));
    let names: Vec<Name> = (1..=5000).map(|at| name(at, at + 1, Kind::Segment)).chain(snapshots).collect();
    let whole = catalog(names.clone());
    assert!(whole.chains[0].legs().all(|leg| leg.segments.len() == 50 && leg.segments.capacity() <= 100));
    assert_eq!((whole.ranges().len(), whole.ranges()[0].bytes), (1, 5100));
    let mut builder = catalog::CatalogBuilder::default();
    for name in &names {
        builder.add_to_outline(Listed::new(name.to_string(), 1, 0, Stamp::default()).unwrap());
    }
    let outline = &builder.finish().chains[0];
    assert!(outline.segments.len() < 100);
    assert_eq!((outline.segments[0].name, outline.end()), (names[0], whole.chains[0].end()));
}

#[tokio::test]
async fn verify_compares_a_replay_with_the_next_snapshot() {
    let history = history();
    assert_eq!(Saved::new(&history.objects()).backup.verify(None).await.unwrap().snapshots, 1);
    let snapshots = vec![history.snapshot(1), History::new(history.chain, 12).snapshot(LAST)];
    let saved = Saved::new(&[snapshots, history.segments(&[0, 24])].concat());
    let problems = saved.backup.verify(None).await.unwrap().problems;
    assert!(problems[0].ends_with("do not lead to its keys"), "{problems:?}");
}
