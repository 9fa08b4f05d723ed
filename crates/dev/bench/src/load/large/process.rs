//! Starts members and tools, and measures them while they work.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::sleep;

use super::LargeRun;
use crate::cgroup::{self, ChildGroup};
use crate::proc::{self, Usage};
use crate::results::Unit;
use crate::server::{Member, now};

pub(super) const POLL: Duration = Duration::from_millis(20);
/// Work fails after this time without progress.
pub(super) const STALL: Duration = Duration::from_secs(300);
/// Processes make progress if they use this CPU time within [`STALL`].
const PROGRESS_CPU: Duration = Duration::from_secs(6);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);
const QUOTA: u64 = 1 << 38;

/// A member or a tool, which is killed when this is dropped.
pub(super) struct MeteredProcess {
    role: &'static str,
    child: RefCell<Child>,
    /// The CPU time at the last sample.
    cpu: Cell<Duration>,
    /// The most anonymous memory in the current measurement.
    pub(super) peak: Cell<u64>,
    _group: Option<ChildGroup>,
}

impl MeteredProcess {
    pub(super) fn pid(&self) -> u32 {
        self.child.borrow().id()
    }

    /// Takes a sample, and returns whether the process runs. An exit without success is an error.
    pub(super) fn sample(&self) -> Result<bool> {
        if let Some(status) = self.child.borrow_mut().try_wait()? {
            ensure!(status.success(), "the {} has ended with {status}", self.role);
            return Ok(false);
        }
        // The process may be ending.
        if let (Ok(usage), Ok(memory)) = (Usage::of(self.pid()), proc::anonymous(self.pid())) {
            self.cpu.set(usage.cpu);
            self.peak.update(|peak| peak.max(memory));
        }
        Ok(true)
    }

    /// Waits until the process has ended.
    pub(super) async fn finish(&self) -> Result<()> {
        while self.sample()? {
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits until the process has finished its work in the background.
    pub(super) async fn settle(&self) -> Result<()> {
        loop {
            let before = self.cpu.get();
            sleep(SETTLE_INTERVAL).await;
            if !self.sample()? || self.cpu.get() - before < SETTLE_INTERVAL / 20 {
                return Ok(());
            }
        }
    }

    pub(super) fn kill(&self) {
        // The process may have ended already.
        drop(self.child.borrow_mut().kill());
        drop(self.child.borrow_mut().wait());
    }
}

impl Drop for MeteredProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

impl LargeRun<'_> {
    /// Starts a process with a memory limit in MiB.
    pub(super) fn spawn(
        &self,
        role: &'static str,
        command: &mut Command,
        limit: Option<u64>,
    ) -> Result<MeteredProcess> {
        let name = format!("large/{}-{}.log", self.product.name, role.replace(' ', "-"));
        let log = File::options().create(true).append(true).open(self.flags.out.join(name))?;
        let group = self.groups.zip(limit).map(|(groups, limit)| groups.limited(limit)).transpose()?;
        if let Some(group) = &group {
            cgroup::confine(command, &group.path)?;
        }
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let child = child.with_context(|| format!("start {command:?}"))?.into();
        Ok(MeteredProcess { role, child, cpu: Cell::default(), peak: Cell::default(), _group: group })
    }

    /// Starts the first member of `cluster`, with its data below `directory`.
    pub(super) fn spawn_member(
        &self,
        role: &'static str,
        cluster: &[&Member],
        directory: &Path,
        flags: &[&str],
    ) -> Result<MeteredProcess> {
        let peers: Vec<String> = cluster.iter().map(|member| member.cluster_entry()).collect();
        let mut command = cluster[0].command(self.product, directory, &peers.join(","))?;
        command.arg(format!("--quota-backend-bytes={QUOTA}")).args(flags);
        self.spawn(role, &mut command, self.flags.large.member_memory)
    }

    /// Waits for work. Fails if one of the processes fails, or if they are all idle for [`STALL`].
    #[expect(clippy::print_stderr, reason = "progress messages go to the terminal")]
    pub(super) async fn supervise<T>(
        &self,
        step: &str,
        processes: &[&MeteredProcess],
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let sample = || {
            processes
                .iter()
                .map(|process| process.sample().map(|_| process.cpu.get()))
                .sum::<Result<Duration>>()
        };
        let mut work = Box::pin(work);
        let mut progress = (now(), sample()?);
        let mut reported = now();
        loop {
            tokio::select! {
                result = &mut work => {
                    if result.is_err() {
                        // The exit of a process explains more than the broken connection, but comes later.
                        sleep(2 * SETTLE_INTERVAL).await;
                    }
                    return sample().and(result);
                }
                () = sleep(POLL) => {}
            }
            let cpu = sample()?;
            if cpu > progress.1 + PROGRESS_CPU {
                progress = (now(), cpu);
            } else if progress.0.elapsed() > STALL {
                bail!("{step}: the processes have been idle for {STALL:?}");
            }
            if reported.elapsed() > REPORT_INTERVAL {
                reported = now();
                for process in processes {
                    let role = process.role;
                    let pid = process.pid();
                    let peak = process.peak.get() >> 20;
                    eprintln!(
                        "{:<9} {step} goes on; the {role} (process {pid}) has reached {peak} MiB",
                        self.product.name
                    );
                }
            }
        }
    }

    /// Like [`supervise`](Self::supervise), and adds the duration and each process's CPU time and peak memory.
    pub(super) async fn measure<T>(
        &self,
        step: &str,
        processes: &[&MeteredProcess],
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let begun = now();
        let mut before = Vec::new();
        for process in processes {
            process.peak.set(0);
            process.sample()?;
            before.push(process.cpu.get());
        }
        let result = self.supervise(step, processes, Box::pin(work)).await;
        let output = result.with_context(|| format!("{step}, after {:.0?}", begun.elapsed()))?;
        self.add(step, "time", Unit::Seconds, begun.elapsed().as_secs_f64());
        for (MeteredProcess { role, cpu, peak, .. }, before) in processes.iter().zip(before) {
            self.add(step, &format!("CPU, {role}"), Unit::Seconds, (cpu.get() - before).as_secs_f64());
            self.bytes(step, &format!("peak memory, {role}"), peak.get());
        }
        Ok(output)
    }
}

/// The disk space of the files below `path`. Files may be deleted meanwhile.
pub(super) fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}
