//! The namespaces, the cgroup and the directory that contain a whole run.
//!
//! The sandbox's root is an unprivileged user of the machine, so the kernel refuses it any change to the machine. Its
//! network has no route out. When its first process ends, the kernel ends all others and drops their mounts and links.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::cgroup::Cgroup;
use super::commands::{POLL_INTERVAL, command, run};
use crate::dist::write;

/// The machine's id for the sandbox's root. It lies above the ranges of `useradd` and of systemd's containers.
const ROOT: u32 = 1_900_000_000;
/// Every user can enter this directory, and it is not in memory.
const PARENT: &str = "/var/tmp";
const DISK_GIB: u64 = 5;

/// Lists what the machine lacks for a sandbox.
pub(super) fn missing() -> Vec<String> {
    let free = run(&format!("df --output=avail --block-size=1G {PARENT}")).unwrap_or_default();
    let free = free.split_whitespace().last().and_then(|number| number.parse().ok());
    let needs = [
        (run("id --user").is_ok_and(|id| id == "0"), "root"),
        (run("unshare --user --net true").is_ok(), "user namespaces, and `unshare` of util-linux"),
        (run("ip -Version").is_ok(), "`ip` of iproute2"),
        (
            ["systemd", "unified"].iter().all(|name| Path::new("/sys/fs/cgroup").join(name).is_dir()),
            "hybrid cgroups: boot with systemd.unified_cgroup_hierarchy=0",
        ),
        (free >= Some(DISK_GIB), &format!("{DISK_GIB} GiB of free space in {PARENT}")),
    ];
    needs.iter().filter(|(met, _)| !met).map(|&(_, need)| need.to_owned()).collect()
}

pub(super) struct Sandbox {
    directory: PathBuf,
    cgroup: Cgroup,
    interrupted: Arc<AtomicBool>,
}

impl Sandbox {
    pub(super) fn create() -> Result<Self, String> {
        let interrupted = Arc::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&interrupted))
                .map_err(|error| error.to_string())?;
        }
        let name = format!("etcd-rs-test-hosts-{}", std::process::id());
        let cgroup = Cgroup::named(&name)?;
        run(&format!("mkdir --mode=700 {PARENT}/{name}"))?;
        let sandbox = Self { directory: Path::new(PARENT).join(name), cgroup, interrupted };
        sandbox.cgroup.create(ROOT)?;
        Ok(sandbox)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Runs a command as the first process, until it ends or a signal arrives.
    pub(super) fn run(&self, words: &[&str]) -> Result<(), String> {
        let failed = |error| format!("the sandbox: {error}");
        run(&format!("chown --recursive {ROOT}:{ROOT} {}", self.directory.display()))?;
        let users = user_namespace()?;
        let mut first = command(&format!(
            "nsenter --user --target {} unshare --net --ipc --pid --mount-proc --kill-child",
            users.id()
        ));
        // The caller's variables could name a cluster, a proxy or an account in a cloud.
        first.args(words).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        let mut first = self.cgroup.spawn(first.current_dir(&self.directory).stdin(Stdio::null()))?;
        loop {
            if self.interrupted.load(Ordering::Relaxed) {
                first.kill().and_then(|()| first.wait()).map_err(failed)?;
                return Err("interrupted".to_owned());
            }
            match first.try_wait().map_err(failed)? {
                Some(status) if status.success() => return Ok(()),
                Some(_) => return Err("the test failed; KEEP=1 keeps its hosts running".to_owned()),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if let Err(error) = self.cgroup.remove() {
            eprintln!("cannot remove {error}");
        }
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            eprintln!("cannot remove {}: {error}", self.directory.display());
        }
    }
}

/// Returns a process in a new user namespace. Dropping the process closes its input, which ends it.
fn user_namespace() -> Result<Child, String> {
    let failed = |error| format!("a new user namespace: {error}");
    let mut cat = command("unshare --user cat /proc/version -");
    let mut cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    // The first output shows that the namespace exists.
    cat.stdout.as_mut().ok_or("cat has no output")?.read_exact(&mut [0]).map_err(failed)?;
    for map in ["uid_map", "gid_map"] {
        write(Path::new(&format!("/proc/{}/{map}", cat.id())), format!("0 {ROOT} 65536").as_bytes())?;
    }
    Ok(cat)
}
