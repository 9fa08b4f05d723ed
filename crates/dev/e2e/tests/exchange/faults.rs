//! Full disks and broken connections: no incomplete snapshot or data directory may remain under its final
//! name.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use e2e::random::Source;
use e2e::{Member, Target, programs, run_alone};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::{e2e, failure, save};

/// Writes 8 MiB of incompressible values.
async fn fill(member: &Member) {
    let mut source = Source::new(1);
    for n in 0..32 {
        let value: Vec<u8> = (0..256 << 10).map(|_| u8::try_from(source.below(256)).unwrap()).collect();
        let mut request = e2e::put(&format!("k{n}"), "");
        request.value = value.into();
        member.put_with(request).await;
    }
}

/// Runs our command line with a disk of 4 MiB mounted at `dir`. Stdout has the names of the remaining files.
fn on_small_disk(dir: &Path, args: &[&str]) -> Output {
    e2e::privilege::require_namespaces();
    let script = "mount -t tmpfs -o size=4m tmpfs \"$0\" || exit 99; \"$@\" >/dev/null; code=$?; \
                  find \"$0\" -type f; exit $code";
    Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c", script])
        .arg(dir)
        .arg(&programs().ctl)
        .args(args)
        .output()
        .expect("unshare can be run")
}

#[test]
fn a_restore_on_a_full_disk_leaves_no_files() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        fill(&member).await;
        let snapshot = save(Target::Binary, &member, "snapshot");
        let disk = member.scratch().join("disk");
        fs::create_dir(&disk).unwrap();
        let data = disk.join("data");
        let line = ["snapshot", "restore", snapshot.to_str().unwrap(), "--data-dir", data.to_str().unwrap()];
        let output = on_small_disk(&disk, &line);
        let left = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{left}{}", String::from_utf8_lossy(&output.stderr));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("No space left on device"), "{error}");
        assert_eq!(left, "", "nothing is left");
    });
}

#[test]
fn a_save_on_a_full_disk_leaves_no_snapshot() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        fill(&member).await;
        let disk = member.scratch().join("disk");
        fs::create_dir(&disk).unwrap();
        let path = disk.join("snapshot");
        let endpoint = member.client_url().trim_start_matches("http://");
        let output =
            on_small_disk(&disk, &["--endpoints", endpoint, "snapshot", "save", path.to_str().unwrap()]);
        let left = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(5), "{left}{}", String::from_utf8_lossy(&output.stderr));
        assert!(left.lines().all(|file| file.ends_with(".part")), "{left}");
        let error = String::from_utf8_lossy(&output.stderr).to_lowercase();
        assert!(error.contains("no space left on device"), "{error}");
    });
}

/// Forwards connections, and cuts each one after the member has sent this number of bytes.
async fn cutting(member: &Member, after: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let to = member.client_url().trim_start_matches("http://").to_owned();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let member = TcpStream::connect(&to).await.unwrap();
            tokio::spawn(async move {
                let (mut client_in, mut client_out) = client.into_split();
                let (mut member_in, mut member_out) = member.into_split();
                let asking =
                    tokio::spawn(async move { tokio::io::copy(&mut client_in, &mut member_out).await });
                let mut sent = 0;
                let mut buffer = vec![0; 16 << 10];
                while sent < after {
                    let Ok(bytes @ 1..) = member_in.read(&mut buffer).await else { break };
                    if client_out.write_all(&buffer[..bytes]).await.is_err() {
                        break;
                    }
                    sent += bytes;
                }
                // Close both directions.
                asking.abort();
            });
        }
    });
    address
}

#[test]
fn a_save_with_a_broken_connection_keeps_the_previous_snapshot() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        fill(&member).await;
        let path: PathBuf = member.scratch().join("snapshot");
        fs::write(&path, "the last good one").unwrap();
        for after in [100 << 10, 3 << 20] {
            let endpoint = cutting(&member, after).await;
            let mut command = Command::new(&programs().ctl);
            command.args(["--endpoints", &endpoint, "snapshot", "save"]).arg(&path);
            let saving = tokio::task::spawn_blocking(move || command.output().expect("it can be run"));
            let (code, error) = failure(&saving.await.unwrap());
            assert_eq!(code, 5, "{error}");
            assert!(error.contains("Error: "), "{error}");
            assert_eq!(fs::read(&path).unwrap(), b"the last good one");
        }
    });
}
