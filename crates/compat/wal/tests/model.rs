//! Compares logs of random histories with a simple model, and tests damaged logs.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

use etcd_rs_wal::fuzzing::{Writer, reader};
use etcd_rs_wal::{Entry, EntryKind, Error, HardState, Log, Reader, Record, Snapshot};
use proptest::prelude::*;

/// A change that a member of a raft cluster makes to its log.
#[derive(Clone, Debug)]
enum Step {
    /// Append this many entries.
    Append(u8),
    /// Another leader replaces up to this many uncommitted entries.
    Replace(u8),
    /// Commit up to this many more entries.
    Commit(u8),
    Snapshot,
    Cut,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..6_u8).prop_map(Step::Append),
        2 => (1..6_u8).prop_map(Step::Replace),
        4 => (1..8_u8).prop_map(Step::Commit),
        1 => Just(Step::Snapshot),
        1 => Just(Step::Cut),
    ]
}

/// The expected contents of the log.
#[derive(Default)]
struct Model {
    entries: Vec<Entry>,
    commit: usize,
    term: u64,
}

impl Model {
    fn append(&mut self, writer: &mut Writer, replaced: usize) {
        self.entries.truncate(self.entries.len() - replaced);
        let index = self.entries.len() as u64 + 1;
        let data = vec![u8::try_from(index % 251).unwrap(); usize::try_from(index * 7 % 40).unwrap()];
        let entry = Entry { kind: EntryKind::Normal.into(), term: self.term, index, data: data.into() };
        writer.add(&Record::Entry(entry.clone()));
        self.entries.push(entry);
    }

    fn state(&self) -> Record {
        Record::HardState(HardState { term: self.term, vote: 1, commit: self.commit as u64 })
    }
}

fn write(steps: &[Step]) -> (Writer, Model) {
    let mut writer = Writer::default();
    let mut model = Model::default();
    let metadata = || Record::Metadata("mine".into());
    writer.cut();
    writer.add(&metadata());
    writer.add(&Record::Snapshot(Snapshot::default()));
    for step in steps {
        match step {
            Step::Append(count) => (0..*count).for_each(|_| model.append(&mut writer, 0)),
            Step::Replace(count) => {
                model.term += 1;
                let replaced = usize::from(*count).min(model.entries.len() - model.commit);
                model.append(&mut writer, replaced);
            }
            Step::Commit(count) => {
                model.commit = (model.commit + usize::from(*count)).min(model.entries.len());
                writer.add(&model.state());
            }
            Step::Snapshot => {
                let mark = Snapshot { index: model.commit as u64, term: model.term, conf_state: None };
                writer.add(&Record::Snapshot(mark));
            }
            Step::Cut => {
                writer.cut();
                writer.add(&metadata());
                writer.add(&model.state());
            }
        }
    }
    (writer, model)
}

/// Returns the committed entries after `after`, the other entries, and whether the last record is incomplete.
fn read(segments: &[Vec<u8>], after: u64) -> Result<(Vec<Entry>, Vec<Entry>, bool), Error> {
    let mut log = Log::new(reader(segments), after);
    let mut committed = Vec::new();
    while let Some(entry) = log.next_committed()? {
        committed.push(entry);
    }
    let torn = log.torn().is_some();
    Ok((committed, log.into_uncommitted(), torn))
}

fn records(mut reader: Reader) -> Result<Vec<Record>, Error> {
    let mut records = Vec::new();
    while let Some(record) = reader.next_record()? {
        records.push(record);
    }
    Ok(records)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn reading_a_log_returns_the_entries_that_were_not_replaced(
        steps in prop::collection::vec(step(), 0..40),
        zeros in 0..3_usize,
    ) {
        let (mut writer, model) = write(&steps);
        // etcd preallocates segments with zeros.
        writer.segments.iter_mut().for_each(|segment| segment.resize(segment.len() + zeros * 1000, 0));
        for after in [0, model.commit / 2, model.commit] {
            let (committed, others, torn) = read(&writer.segments, after as u64).unwrap();
            prop_assert_eq!(&committed, &model.entries[after..model.commit]);
            prop_assert_eq!(&others, &model.entries[model.commit..]);
            prop_assert!(!torn);
        }
    }

    /// However a member is killed, its log reads as a prefix of what was written.
    #[test]
    fn a_truncated_log_reads_as_a_prefix(
        steps in prop::collection::vec(step(), 1..20),
        at in any::<prop::sample::Index>(),
    ) {
        let (writer, _) = write(&steps);
        let whole = records(reader(&writer.segments)).unwrap();
        let mut segments = writer.segments;
        let last = segments.last_mut().unwrap();
        let end = at.index(last.len());
        last.truncate(end);
        let mut cut = reader(&segments);
        let mut found = Vec::new();
        while let Some(record) = cut.next_record().unwrap() {
            found.push(record);
        }
        prop_assert!(whole.starts_with(&found));
        // A cut between two frames is not detectable.
        prop_assert!(cut.torn().is_none_or(|place| place.offset < end as u64));
    }
}

/// etcd's checksums cover a record's data but not its type, and no checksum covers the padding.
#[test]
fn every_flipped_bit_is_detected_except_in_the_type_of_a_record() {
    let (writer, _) = write(&[Step::Append(3), Step::Commit(2), Step::Cut, Step::Replace(1), Step::Snapshot]);
    let whole = records(reader(&writer.segments)).unwrap();
    for (number, segment) in writer.segments.iter().enumerate() {
        let mut kinds = Vec::new();
        let mut frame = 0;
        while frame < segment.len() {
            kinds.push(frame + 9);
            let head = u64::from_le_bytes(segment[frame..frame + 8].try_into().unwrap());
            frame += 8 + usize::try_from(head & 0xff).unwrap().next_multiple_of(8);
        }
        let others = (0..segment.len()).filter(|at| !kinds.contains(at));
        for (at, bit) in others.flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut segments = writer.segments.clone();
            segments[number][at] ^= 1 << bit;
            match records(reader(&segments)) {
                Err(Error::Corrupt { .. }) => {}
                Err(error) => panic!("{error}"),
                // A length that is too large looks like an incomplete last record.
                Ok(found) => assert!(whole.starts_with(&found), "bit {bit} of byte {at} of segment {number}"),
            }
        }
    }
}

/// Creates a segment with a large entry after a small one, and returns it with the offset of the large one's
/// frame.
fn with_large_entry() -> (Vec<u8>, usize) {
    let mut writer = Writer::default();
    writer.cut();
    writer.add(&Record::Metadata("mine".into()));
    let entry = |index, len| Entry { kind: 0, term: 1, index, data: vec![7; len].into() };
    writer.add(&Record::Entry(entry(1, 5)));
    let begin = writer.segments[0].len();
    writer.add(&Record::Entry(entry(2, 3000)));
    (writer.segments.remove(0), begin)
}

/// Some sectors of the record were written; the others still have the zeros of the preallocated file.
#[test]
fn a_last_record_with_an_unwritten_sector_is_incomplete() {
    let (segment, begin) = with_large_entry();
    for sector in (begin / 512 + 1)..(segment.len() / 512) {
        let mut torn = segment.clone();
        torn[sector * 512..(sector + 1) * 512].fill(0);
        torn.resize(torn.len() + 4096, 0);
        let mut reader = reader(&[torn.clone()]);
        assert!(matches!(reader.next_record(), Ok(Some(Record::Metadata(_)))));
        assert!(matches!(reader.next_record(), Ok(Some(Record::Entry(_)))));
        assert!(reader.next_record().unwrap().is_none());
        assert_eq!(reader.torn().unwrap().offset, begin as u64);
        // If a segment follows, the record must have been written completely.
        let error = records(etcd_rs_wal::fuzzing::reader(&[torn, Vec::new()])).unwrap_err().to_string();
        assert!(error.starts_with(&format!("0 at offset {begin}: crc mismatch")), "{error}");
    }
}

/// Regression: zeros in a value made its damaged record look incomplete, and all later entries were left out.
#[test]
fn zeros_in_a_value_do_not_hide_damage_to_a_synced_record() {
    let entry = |index| Record::Entry(Entry { kind: 0, term: 1, index, data: vec![0; 2000].into() });
    let mut writer = Writer::default();
    writer.cut();
    let state = Record::HardState(HardState { term: 1, ..HardState::default() });
    for (record, is_refused) in [(entry(1), false), (entry(2), false), (state, false), (entry(3), true)] {
        writer.add(&record);
        let mut segments = writer.segments.clone();
        segments[0][100] ^= 1;
        assert_eq!(records(reader(&segments)).is_err(), is_refused);
    }
}

#[test]
fn errors_name_the_position_and_the_damage() {
    let (segment, begin) = with_large_entry();
    let check = |change: &dyn Fn(&mut Vec<Vec<u8>>), expected: &str| {
        let mut segments = vec![segment.clone(), Vec::new()];
        change(&mut segments);
        let error = records(reader(&segments)).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    };
    check(&|segments| segments[0][begin + 100] ^= 1, &format!("0 at offset {begin}: crc mismatch"));
    check(&|segments| segments[0].truncate(begin + 100), &format!("0 at offset {begin}: unexpected EOF"));
    check(&|segments| segments[0].truncate(begin + 4), &format!("0 at offset {begin}: unexpected EOF"));
    // The record's type, and its field key in protobuf.
    check(&|segments| segments[0][begin + 9] = 9, "unexpected block type 9");
    check(&|segments| segments[0][begin + 8] = 0xff, "does not decode");
    let other = |segments: &mut Vec<Vec<u8>>, data: &'static str| {
        let mut writer = Writer::default();
        writer.cut();
        writer.add(&Record::Metadata(data.into()));
        segments[1] = writer.segments.remove(0);
    };
    // A new chain of checksums belongs to another log.
    check(&|segments| other(segments, "mine"), "1 at offset 0: crc mismatch");
    let conflict = {
        let mut writer = Writer::default();
        writer.cut();
        writer.add(&Record::Metadata("mine".into()));
        writer.cut();
        writer.add(&Record::Metadata("yours".into()));
        writer.segments
    };
    let error = records(reader(&conflict)).unwrap_err().to_string();
    assert!(error.ends_with("conflicting metadata found"), "{error}");
}

#[test]
fn missing_entries_and_replaced_committed_entries_are_errors() {
    let check = |indexes: &[u64], commit_after: usize, expected: &str| {
        let mut writer = Writer::default();
        writer.cut();
        for (at, index) in indexes.iter().enumerate() {
            writer.add(&Record::Entry(Entry { kind: 0, term: 1, index: *index, ..Entry::default() }));
            if at + 1 == commit_after {
                writer.add(&Record::HardState(HardState { term: 1, vote: 1, commit: *index }));
            }
        }
        let error = read(&writer.segments, 0).unwrap_err().to_string();
        assert!(error.ends_with(expected), "{error}");
    };
    check(&[1, 2, 4], 0, "entry 4 follows entry 2");
    check(&[2], 0, "entry 2 follows entry 0");
    check(&[1, 2, 3, 2], 3, "entry 2 is replaced although it was committed");
}

/// An entry that was already applied may be written again; this still replaces the entries after it.
#[test]
fn replacing_an_entry_also_replaces_the_entries_after_it() {
    let mut writer = Writer::default();
    writer.cut();
    let mut add =
        |term, index| writer.add(&Record::Entry(Entry { kind: 0, term, index, ..Entry::default() }));
    (1..=4).for_each(|index| add(1, index));
    add(2, 2);
    let (committed, others, _) = read(&writer.segments, 2).unwrap();
    assert_eq!((committed, others), (vec![], vec![]));
}
