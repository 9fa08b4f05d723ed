//! A restore to a time needs a proof of that time's revision.

use super::*;

async fn refusal(saved: &Saved, time: i64) -> String {
    saved.restore(Target::Time(time)).await.unwrap_err().to_string()
}

/// Regression: a time at which the backup was down gave the state from before the outage.
#[tokio::test]
async fn a_time_in_an_outage_with_writes_is_refused() {
    let mut history = history();
    history
        .records
        .retain(|record| !matches!(record, Record::Observation(seen) if (3000..12_000).contains(&seen.time)));
    for cut in [3, 8, 13] {
        let saved = Saved::new(&[vec![history.snapshot(1)], history.segments(&[0, cut, 16])].concat());
        for time in [observed(2) + 1, 7000, observed(12) - 1] {
            let error = refusal(&saved, time).await;
            assert!(error.contains("from revision 2 to 12") && error.contains("--to-revision 2 "), "{error}");
        }
        for (time, revision) in [(observed(2), 2), (observed(12), 12), (observed(12) + 999, 12)] {
            assert_eq!(saved.revision(&history, Target::Time(time)).await.unwrap(), revision);
        }
        let error = refusal(&saved, observed(LAST) + 1).await;
        assert!(error.contains("the backup ends at") && error.contains("--to-revision 13 "), "{error}");
    }
}

#[tokio::test]
async fn a_time_in_an_outage_without_writes_is_restored() {
    let mut history = history();
    let time = 50_000;
    history.records.push(Record::Observation(Observation::at(100_000).into()));
    let before = [vec![history.snapshot(1)], history.segments(&[0, 25])].concat();
    let resumed = Saved::new(&[before.clone(), history.segments(&[25, 26])].concat());
    assert_eq!(resumed.revision(&history, Target::Time(time)).await.unwrap(), LAST);

    // A new chain proves the same only if it continues the history.
    let (name, contents) = history.snapshot(LAST);
    let lineage = history.chain.lineage();
    for (lineage, is_proof) in [(lineage, true), (lineage.wrapping_add(1), false)] {
        let name = Name { chain: ChainId::in_lineage(7, lineage), since: 100_000, until: 100_000, ..name };
        let saved = Saved::new(&[before.clone(), vec![(name, contents.clone())]].concat());
        let found = saved.revision(&history, Target::Time(time)).await;
        let found = found.map_err(|error| error.to_string().contains("has a gap"));
        assert_eq!(found, if is_proof { Ok(LAST) } else { Err(true) });
    }
}
