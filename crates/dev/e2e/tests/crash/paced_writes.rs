//! How table files reach the disk, as strace and `/proc` show it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use api::etcdserverpb as pb;
use e2e::{Member, Target, incompressible, programs, run_alone};
use etcd_rs_e2e as e2e;
use futures_util::future::join_all;

/// The most calls with this text that one table file gets. The values have 800 kB, which is within the last mebibyte that
/// RocksDB would not pace without our patch.
async fn most_calls(strace_flags: &str, texts: [&str; 2]) -> [usize; 2] {
    let mut member = Member::stopped(Target::Binary);
    let trace = member.scratch().join("trace");
    let wrapper = member.scratch().join("etcd-rs");
    let script = format!(
        "#!/bin/sh\nexec strace --daemonize --follow-forks --seccomp-bpf --decode-fds --output='{}' \
         --trace=sync_file_range,fdatasync,fsync {strace_flags} '{}' \"$@\"\n",
        trace.display(),
        programs().server.display()
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    member.set_program(&wrapper);
    member.launch().await;
    let keys = Vec::from_iter((0..100).map(|key| key.to_string()));
    let value = incompressible(8000);
    join_all(keys.iter().map(|key| member.put(key, &value))).await;
    member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
    let trace = fs::read_to_string(trace).unwrap();
    texts.map(|text| {
        let mut calls = BTreeMap::<_, usize>::new();
        let files =
            trace.lines().filter(|line| line.contains(text)).filter_map(|line| line.split_once(".sst>"));
        files.for_each(|(start, _)| *calls.entry(start.rsplit('<').next()).or_default() += 1);
        calls.into_values().max().unwrap_or(0)
    })
}

const PIECES_AND_SYNCS: [&str; 2] = ["SYNC_FILE_RANGE_WRITE", "sync("];

#[test]
fn a_table_file_is_written_in_small_pieces_and_synced_once() {
    run_alone(async {
        let [pieces, syncs] = most_calls("", PIECES_AND_SYNCS).await;
        assert!(pieces >= 5 && syncs == 1, "{pieces} pieces, {syncs} syncs");
    });
}

/// With one thread, the log's buffers fill behind a flush of the state, and RocksDB stops all writes.
#[test]
fn the_log_and_the_state_have_a_flush_thread_each() {
    run_alone(async {
        let mut member = Member::stopped(Target::Binary);
        member.launch().await;
        let threads = fs::read_dir(format!("/proc/{}/task", member.process().unwrap())).unwrap().flatten();
        let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        assert!(names.filter(|name| name == "rocksdb:high\n").count() >= 2);
    });
}

/// Regression: on ZFS and macOS each piece cost a sync.
#[test]
fn without_sync_file_range_a_small_table_file_is_synced_once() {
    run_alone(async {
        assert_eq!(most_calls("--inject=sync_file_range:error=ENOSYS", PIECES_AND_SYNCS).await, [0, 1]);
    });
}
