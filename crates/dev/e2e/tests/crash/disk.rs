//! Disk errors: failed syncs and corrupt files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use e2e::{Member, PowerFailures, Settings, Target, eventually, run, run_alone};
use etcd_rs_e2e as e2e;

use super::{check, load, refusal};

/// Lets one sync in a directory of the member's data fail under load. The kernel discards the unwritten data,
/// and the next sync succeeds without it. A member that continues or retries would acknowledge lost writes.
async fn stops_for_good(directory: &str) {
    // Often enough that the state is synced under load, too.
    let flags = &["--snapshot-count=10"];
    let settings = Settings { power_failures: Some(PowerFailures::default()), flags, ..Settings::default() };
    let mut member = Member::start_with(Target::Binary, settings).await;
    let directory = member.data_dir().join(directory);
    let mut acknowledged = BTreeMap::new();
    load(&mut member, "a", 100, &mut acknowledged, |member| {
        symlink(&directory, member.scratch().join("image/fault")).unwrap();
    })
    .await;
    let status = eventually("the end of a member whose disk fails", async || member.ended()).await;
    assert_eq!(status.code(), Some(1));
    let log = fs::read_to_string(member.log()).unwrap();
    let place = directory.display().to_string();
    let parts = [r#""level":"error""#, "Input/output error", &place];
    assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "no line has {parts:?}");

    member.kill();
    member.launch().await;
    check(&member, &acknowledged).await.unwrap();
}

#[test]
fn a_failed_sync_of_the_log_stops_the_member() {
    run_alone(stops_for_good("member/log"));
}

#[test]
fn a_failed_sync_of_the_state_stops_the_member() {
    run_alone(stops_for_good("member/state"));
}

/// The file in a directory that contains a text, its contents, and the offset of the text.
fn holding(directory: &Path, text: &str) -> (PathBuf, Vec<u8>, usize) {
    let look = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((path, bytes, at))
    };
    fs::read_dir(directory).unwrap().find_map(look).expect("a file that holds the text")
}

/// The end of a log may be incomplete and is truncated. A corrupt record before the end was acknowledged,
/// like all those after it, so the member must not start.
#[test]
fn a_corrupt_log_is_rejected_with_file_and_offset() {
    run(Target::Binary, async |mut member: Member| {
        member.put("a", "the middle").await;
        let long = "b".repeat(40_000);
        for key in ["b", "c", "d"] {
            member.put(key, &long).await;
        }
        member.kill();
        let (file, intact, at) = holding(&member.data_dir().join("member/log"), "the middle");
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        fs::write(&file, damaged).unwrap();
        let said = refusal(&member).await;
        assert!(said.contains(&format!("{} is corrupt at offset ", file.display())), "{said}");

        fs::write(&file, intact).unwrap();
        member.launch().await;
        assert_eq!(member.get("d").await.expect("the log was not truncated").value, long);
    });
}
