//! Simulated disk problems.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::{privilege, send_signal};

/// A small in-memory disk for a single member, which can be filled.
///
/// It is a tmpfs in a mount namespace of its own. This needs no privileges where unprivileged user namespaces
/// are allowed. The disk disappears with the process that holds the namespace, which ends with the test in
/// any case.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    directory: PathBuf,
}

impl SmallDisk {
    /// Creates a disk of this size, which is mounted at `directory` for programs that are started with
    /// `inside`.
    ///
    /// # Panics
    /// To skip the test, if mounting is not permitted.
    pub fn new(directory: &Path, bytes: u64) -> Self {
        privilege::require_namespaces();
        let script = format!("mount -t tmpfs -o size={bytes} tmpfs \"$1\" && echo mounted && exec cat");
        let mut holder = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"])
            .arg(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare can be run");
        let mut said = String::new();
        let stdout = holder.stdout.as_mut().expect("a pipe");
        BufReader::new(stdout).read_line(&mut said).expect("a pipe can be read");
        assert_eq!(said.trim(), "mounted");
        Self { holder, directory: directory.to_owned() }
    }

    /// The command prefix that runs a program in the namespace of the disk.
    pub fn inside(&self) -> Vec<String> {
        let holder = self.holder.id().to_string();
        let words = ["nsenter", "--target", &holder, "--user", "--preserve-credentials", "--mount", "--"];
        words.map(str::to_owned).to_vec()
    }

    /// Fills the disk completely.
    ///
    /// # Panics
    /// On any other error than a full disk.
    pub fn fill(&self) {
        let mut ballast =
            File::options().append(true).create(true).open(self.ballast()).expect("the disk is there");
        for piece in [1 << 20, 4096, 1] {
            let bytes = vec![0; piece];
            let full = loop {
                if let Err(error) = ballast.write_all(&bytes) {
                    break error;
                }
            };
            assert_eq!(full.kind(), io::ErrorKind::StorageFull, "{full}");
        }
    }

    /// Fills the disk except for this number of bytes.
    ///
    /// # Panics
    /// If less space is free.
    pub fn fill_but(&self, bytes: u64) {
        let ballast = File::create(self.ballast()).expect("the disk is there");
        let disk = rustix::fs::fstatvfs(&ballast).expect("a disk says how large it is");
        let taken = (disk.f_bavail * disk.f_frsize).checked_sub(bytes).expect("there is more");
        rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, taken)
            .expect("there is room");
    }

    /// Frees the space again.
    ///
    /// # Panics
    /// If the disk was not filled.
    pub fn make_room(&self) {
        fs::remove_file(self.ballast()).expect("it was filled");
    }

    fn ballast(&self) -> PathBuf {
        self.path().join("ballast")
    }

    /// The path of the disk as seen from outside the namespace.
    pub fn path(&self) -> PathBuf {
        let directory = self.directory.strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.holder.id())).join(directory)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}

/// Delays each sync of a process, until this is dropped.
///
/// It uses strace, which needs permission to trace the process.
#[derive(Debug)]
pub struct SlowSyncs {
    tracer: Child,
    /// The output file of strace.
    told: NamedTempFile,
}

impl SlowSyncs {
    /// Starts delaying the syncs of a process by a second.
    ///
    /// # Panics
    /// To skip the test, if tracing is not permitted.
    pub fn of(process: u32) -> Self {
        Self::by(process, Duration::from_secs(1))
    }

    /// Like [`of`](Self::of), with this delay.
    pub fn by(process: u32, delay: Duration) -> Self {
        let told = NamedTempFile::new().expect("a temporary file can be made");
        let mut tracer = Command::new("strace")
            .args(["--follow-forks", "--trace=fsync,fdatasync", "--output"])
            .arg(told.path())
            .args([&format!("--inject=fsync,fdatasync:delay_enter={}", delay.as_micros()), "--attach"])
            .arg(process.to_string())
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("strace can be run");
        let mut said = String::new();
        let stderr = tracer.stderr.as_mut().expect("a pipe");
        BufReader::new(stderr).read_line(&mut said).expect("a pipe can be read");
        if said.contains("Operation not permitted") || said.contains("ptrace_scope") {
            privilege::skip("permission to trace another process", &said);
        }
        assert!(said.contains("attached"), "{said}");
        Self { tracer, told }
    }

    /// The number of delayed syncs.
    ///
    /// # Panics
    /// If the output of strace cannot be read.
    pub fn count(&self) -> usize {
        let told = fs::read_to_string(self.told.path()).expect("our file");
        told.lines().filter(|line| line.ends_with("(DELAYED)")).count()
    }
}

impl Drop for SlowSyncs {
    fn drop(&mut self) {
        // On SIGTERM strace detaches from the process; SIGKILL might leave it stopped.
        send_signal(&self.tracer, "TERM");
        drop(self.tracer.wait());
    }
}

/// Random letters, which take their full size on a disk: LZ4 finds no repetition in them.
pub fn incompressible(bytes: usize) -> String {
    let mut hasher = DefaultHasher::new();
    let letter = |at| {
        hasher.write_usize(at);
        char::from(b'a' + hasher.finish().to_le_bytes()[0] % 26)
    };
    (0..bytes).map(letter).collect()
}
