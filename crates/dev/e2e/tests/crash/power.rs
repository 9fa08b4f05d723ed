//! Simulated power failures: unsynced data is lost, though parts of it may survive.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use api::etcdserverpb as pb;
use e2e::random::Source;
use e2e::{Member, PowerFailures, Settings, Target, run_alone};
use etcd_rs_e2e as e2e;

use super::round;

/// The seed of the test; `ETCD_RS_SEED` sets another one.
fn seed() -> u64 {
    std::env::var("ETCD_RS_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

async fn member(power_failures: PowerFailures) -> Member {
    Member::start_with(
        Target::Binary,
        Settings { power_failures: Some(power_failures), ..Settings::default() },
    )
    .await
}

/// Simulates this number of power failures at random times, between compactions and defragmentations. `early`
/// is the percentage of unsynced writes that survive.
async fn survives(early: u64, rounds: u64) {
    let mut source = Source::new(seed() + early);
    let mut member = member(PowerFailures { early, seed: seed(), lies: false }).await;
    let mut acknowledged = BTreeMap::new();
    for number in 0..rounds {
        let enough = usize::try_from(20 + source.below(500)).unwrap();
        let name = format!("{number:02}");
        if let Err(lost) = round(&mut member, &name, enough, &mut acknowledged).await {
            panic!("seed {}: {lost}", seed());
        }
        match source.below(3) {
            // The compaction may be unfinished when the power fails.
            0 => {
                let newest = acknowledged.values().max().copied().unwrap();
                let compact = pb::CompactionRequest { revision: newest, physical: false };
                member.kv().compact(compact).await.unwrap();
            }
            // Writes everything in memory to files.
            1 => drop(member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap()),
            _ => {}
        }
    }
}

/// Only synced data survives, and only synced file names.
#[test]
fn acknowledged_writes_survive_a_power_failure() {
    run_alone(survives(0, 6));
}

/// Much unsynced data survives: sectors without the ones before them, and names without their files.
#[test]
fn acknowledged_writes_survive_a_power_failure_that_keeps_parts_of_unsynced_data() {
    run_alone(survives(40, 6));
}

/// A control test: a disk that ignores syncs must be detected.
#[test]
fn a_disk_that_ignores_syncs_loses_acknowledged_writes() {
    run_alone(async {
        let mut member = member(PowerFailures { lies: true, ..PowerFailures::default() }).await;
        let lost = round(&mut member, "lies", 50, &mut BTreeMap::new()).await;
        assert!(lost.as_ref().is_err_and(|why| why.contains("was acknowledged")), "{lost:?}");
    });
}

/// Runs a program on the simulated disk for `data`, then simulates a power failure, and returns the names and
/// contents of the remaining files.
fn on_disk(place: &Path, program: &[&str]) -> Vec<(String, String)> {
    let data = place.join("data");
    let image = place.join("image");
    let run = |program: &[&str]| {
        let words = PowerFailures::default().inside(&data, &image);
        let status = Command::new(&words[0]).args(&words[1..]).args(program).current_dir(place).status();
        assert!(status.unwrap().success(), "{program:?}");
    };
    run(program);
    // Starting any program restores the synced state.
    run(&["true"]);
    let read = |entry: fs::DirEntry| {
        (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
    };
    let mut found: Vec<_> = fs::read_dir(&data).unwrap().map(|entry| read(entry.unwrap())).collect();
    found.sort();
    found
}

/// Tests the simulated disk itself with another program.
#[test]
fn the_simulated_disk_keeps_exactly_the_synced_files() {
    let place = tempfile::TempDir::new().unwrap();
    fs::write(place.path().join("text"), "new").unwrap();
    let copy = |to: &str, how: &str| {
        let to = format!("of=data/{to}");
        let how = format!("conv=notrunc{how}");
        on_disk(place.path(), &["dd", "if=text", &to, &how, "status=none"])
    };
    assert_eq!(copy("a", ",fsync"), [], "the name was not synced");
    // A name and its contents that were synced earlier.
    fs::write(place.path().join("image/names/0"), "f 1 a\n").unwrap();
    fs::write(place.path().join("image/files/1"), "old text").unwrap();
    let a = |text: &str| [("a".to_owned(), text.to_owned())];
    assert_eq!(copy("a", ""), a("old text"));
    assert_eq!(copy("a", ",fdatasync"), a("new text"));
}
