//! Removes, empties and cuts each file of real data directories in turn. The member has every acknowledged
//! key, or it refuses to start, changes no file and names the way back.
//!
//! The tests of `raftlog` damage each byte and each sector of a log.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use api::etcdserverpb as pb;
use e2e::{Cluster, Member, Settings, Shape, Target, eventually, run_alone};
use etcd_rs_e2e as e2e;
use server::Server;
use tonic::transport::Endpoint;

/// The contents of the files in a directory, by their relative paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The number of keys that [`write`] adds.
const KEYS: i64 = 25;

#[derive(Debug, Clone, Copy)]
enum Damage {
    Missing,
    Empty,
    /// The second half of the data is lost.
    Cut,
}

impl Damage {
    fn inflict(self, files: &mut Files, name: &Path) {
        let mut bytes = files.remove(name).unwrap();
        match self {
            Self::Missing => return,
            Self::Empty => bytes.clear(),
            Self::Cut => bytes.truncate(bytes.len() / 2),
        }
        files.insert(name.to_owned(), bytes);
    }
}

fn read(root: &Path) -> Files {
    let mut files = Files::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.is_file() {
                files.insert(path.strip_prefix(root).unwrap().to_owned(), fs::read(&path).unwrap());
            }
        }
    }
    files
}

/// Starts a member on these files. Returns its number of keys, `None` if it refuses as it
/// should, or what is wrong with its refusal.
async fn start(files: &Files) -> Result<Option<i64>, String> {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    let any_port = || vec!["http://127.0.0.1:0".to_owned()];
    let config = server::Config {
        data_dir: dir.path().to_owned(),
        listen_client_urls: any_port(),
        listen_peer_urls: any_port(),
        ..server::Config::default()
    };
    let server = match Box::pin(Server::start(config)).await {
        Ok(server) => server,
        Err(refusal) if read(dir.path()) != *files => return Err(format!("changed files: {refusal}")),
        Err(refusal) if !refusal.to_string().contains(" aside") => {
            return Err(format!("no way back: {refusal}"));
        }
        Err(_) => return Ok(None),
    };
    let url = format!("http://{}", server.client_addresses()[0]);
    let mut kv = pb::kv_client::KvClient::new(Endpoint::from_shared(url).unwrap().connect_lazy());
    let found = kv.range(e2e::range("k", "l")).await.unwrap().into_inner();
    drop(kv);
    server.shutdown().await.unwrap();
    Ok(Some(found.count))
}

/// Damages each file of a sole member that has ended with this number of keys.
async fn sweep(member: &Member, keys: i64) {
    let mut intact = read(&member.data_dir());
    for (_, wal) in intact.iter_mut().filter(|(name, _)| name.extension().is_some_and(|kind| kind == "log")) {
        // The file ends with zeros, which would take the cut.
        wal.truncate(wal.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 16));
    }
    assert_eq!(start(&intact).await, Ok(Some(keys)));
    // RocksDB writes these files for people only, so one start covers all of them.
    let (notes, needed): (Vec<_>, Vec<_>) = intact.keys().partition(|path| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name == "LOG" || name.starts_with("LOG.old") || name.starts_with("OPTIONS-")
    });
    let needed = needed.into_iter().filter(|name| !intact[*name].is_empty()).map(|name| vec![name]);
    let mut refused = 0;
    let mut wrong = Vec::new();
    for names in needed.chain([notes]) {
        for damage in [Damage::Missing, Damage::Empty, Damage::Cut] {
            let mut files = intact.clone();
            names.iter().for_each(|name| damage.inflict(&mut files, name));
            match start(&files).await {
                Ok(Some(found)) if found == keys => {}
                Ok(None) => refused += 1,
                other => wrong.push(format!("{damage:?} {names:?}: {other:?}")),
            }
        }
    }
    assert!(wrong.is_empty() && refused > 0, "{wrong:#?}");
}

async fn write(member: &Member, name: &str) {
    for number in 0..KEYS {
        member.put(&format!("k/{name}/{number}"), "value").await;
    }
}

/// Regression: without its newest write-ahead log the member started with no keys.
#[test]
fn a_killed_member_that_never_flushed_is_whole_or_refused() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        write(&member, "a").await;
        member.kill();
        sweep(&member, KEYS).await;
    });
}

#[test]
fn a_stopped_member_is_whole_or_refused() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        write(&member, "a").await;
        member.stop("TERM").await;
        sweep(&member, KEYS).await;
    });
}

/// Such a directory has no log yet that could show what the state lacks.
#[test]
fn a_restored_member_that_never_ran_is_whole_or_refused() {
    run_alone(async {
        let mut member = Member::start(Target::Binary).await;
        write(&member, "a").await;
        member.kill();
        let (restored, output) = Member::restored(Target::Binary, &member.data_dir(), &[]);
        assert!(output.status.success(), "{output:?}");
        sweep(&restored, KEYS).await;
    });
}

#[test]
fn a_killed_member_with_table_files_and_a_purged_log_is_whole_or_refused() {
    run_alone(async {
        let flags = &["--snapshot-count=20", "--snapshot-catchup-entries=1"];
        let mut member = Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await;
        write(&member, "a").await;
        member.stop("TERM").await;
        member.set_flags(&[]);
        member.launch().await;
        write(&member, "b").await;
        member.kill();
        sweep(&member, 2 * KEYS).await;
    });
}

/// Regression: without the file `GENERATION` the start deleted the state, and then refused.
#[test]
fn a_member_that_received_a_snapshot_is_whole_or_refused() {
    run_alone(async {
        let shape = Shape { members: 1, snapshot_count: Some(20), catchup_entries: Some(1), ..Shape::calm() };
        let mut cluster = Cluster::start_with(Target::Binary, shape).await;
        write(&cluster[0], "a").await;
        write(&cluster[0], "b").await;
        let new = cluster.grow().await;
        cluster.shrink(0).await;
        eventually("a put", async || cluster[new].kv().put(e2e::put("k/last", "value")).await.ok()).await;
        cluster[new].kill();
        assert!(cluster[new].data_dir().join("member/state/GENERATION").exists());
        sweep(&cluster[new], 2 * KEYS + 1).await;
    });
}
