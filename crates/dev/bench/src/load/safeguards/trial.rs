//! The cluster of a trial: what a cell can do with it, and the record of what it did then.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use api::etcdserverpb as pb;
use futures_util::future::{join_all, select_ok};
use prost::Message;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::measurement::Measurement;
use super::outcome::{CellOutcome, Observation};
use super::probe;
use crate::cgroup;
use crate::conditions::{Delay, with_slow_reads};
use crate::flags::Flags;
use crate::load::faults::members::{call, command, id, peer_url, retry, status};
use crate::load::faults::network::Network;
use crate::load::faults::output_of;
use crate::messages::unframed;

/// A size of a disk that no cell fills.
pub(super) const ROOMY: u64 = 8 << 30;
/// How long a cluster may take to write again after a step. etcd needs 5 s to give up a silent connection.
const PATIENCE: Duration = Duration::from_secs(15);
/// The same at the start, and after the cause has ended.
const LONG_PATIENCE: Duration = Duration::from_secs(40);
/// The time from SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of etcdctl.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct TrialMember {
    id: u64,
    host: u8,
    has_joined: bool,
    is_learner: bool,
    /// A learner is observed from the first attempt to promote it.
    is_observed: bool,
    /// `None` if the cell has stopped the member. A process that has exited by itself stays here.
    process: Option<Child>,
}

impl TrialMember {
    fn runs(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None)))
    }

    async fn writes(&mut self, deadline: Instant) -> Result<()> {
        let writes =
            probe::writes(self.host, || self.is_learner || !self.runs() || Instant::now() > deadline).await;
        if self.runs() { writes } else { bail!("the process has exited") }
    }
}

/// A cluster under observation. A member has the number of its first host, and a tmpfs as its disk.
/// A trial with a memory limit uses the real disk, because the files of a tmpfs count as memory.
#[derive(Debug)]
pub(super) struct Trial<'a> {
    pub(super) flags: &'a Flags,
    pub(super) network: Network,
    /// The environment of each member, as `NAME=VALUE`.
    pub(super) variables: Vec<&'static str>,
    /// The delay of each disk read, for the members that start from now on.
    pub(super) read_delay: Option<Delay>,
    /// The size of each disk, for the members that are added from now on.
    pub(super) disk_bytes: u64,
    members: Vec<TrialMember>,
    steps: Vec<Observation>,
    measurements: Vec<Measurement>,
    log: File,
}

impl<'a> Trial<'a> {
    /// Creates the hosts.
    pub(super) async fn new(flags: &'a Flags) -> Result<Self> {
        let network = Network::create(&flags.data).await?;
        fs::create_dir_all(&flags.out)?;
        let log = File::create(flags.out.join("steps.log"))?;
        let (members, steps, measurements) = Default::default();
        Ok(Self {
            flags,
            network,
            variables: Vec::new(),
            read_delay: None,
            disk_bytes: ROOMY,
            members,
            steps,
            measurements,
            log,
        })
    }

    /// Starts a cluster, and waits until all members take writes.
    pub(super) async fn found(&mut self, count: u8) -> Result<()> {
        for _ in 0..count {
            self.push(TrialMember { is_observed: true, ..TrialMember::default() }).await?;
        }
        (0..count).try_for_each(|member| self.start(member))?;
        let deadline = Instant::now() + LONG_PATIENCE;
        let starts = self.members.iter_mut().map(async |member| {
            member.writes(deadline).await.context("start the cluster")?;
            member.id = id(member.host).await?;
            Ok(())
        });
        join_all(starts).await.into_iter().collect()
    }

    async fn push(&mut self, member: TrialMember) -> Result<u8> {
        let host = u8::try_from(self.members.len())?;
        self.members.push(TrialMember { host, ..member });
        fs::create_dir_all(self.disk(host))?;
        if self.flags.cell_group.is_none() {
            self.mount(host, &format!("mode=700,size={}", self.disk_bytes)).await?;
        }
        Ok(host)
    }

    fn member(&mut self, member: u8) -> &mut TrialMember {
        &mut self.members[usize::from(member)]
    }

    /// The data directory of a member.
    pub(super) fn disk(&self, member: u8) -> PathBuf {
        self.flags.data.join(format!("m{member}"))
    }

    /// Sets the size of a member's disk.
    pub(super) async fn resize(&self, member: u8, bytes: u64) -> Result<()> {
        self.note(&format!("the disk of m{member} gets a size of {} MiB", bytes >> 20))?;
        self.mount(member, &format!("remount,size={bytes}")).await
    }

    async fn mount(&self, member: u8, options: &str) -> Result<()> {
        let mut mount = Command::new("mount");
        output_of(mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(self.disk(member))).await.map(drop)
    }

    /// The leader and the next two members. In a smaller cluster, they repeat. All members must run.
    pub(super) async fn roles(&self) -> Result<[u8; 3]> {
        let leader = retry("find the leader", async || {
            let leader = status(self.members[0].host).await?.leader;
            self.members.iter().position(|member| member.id == leader).context("there is no leader")
        });
        let leader = u8::try_from(leader.await?)?;
        let count = u8::try_from(self.members.len())?;
        self.note(&format!("m{leader} leads"))?;
        Ok([0, 1, 2].map(|step| (leader + step) % count))
    }

    /// Starts a member, and does not wait for it.
    pub(super) fn start(&mut self, member: u8) -> Result<()> {
        let hosts: Vec<u8> = self.members.iter().map(|member| member.host).collect();
        self.note(&format!("m{member} starts on host {}", hosts[usize::from(member)]))?;
        let log =
            File::options().create(true).append(true).open(self.flags.out.join(format!("m{member}.log")))?;
        let state = if self.member(member).has_joined { "existing" } else { "new" };
        let mut command = command(self.flags, member, &hosts, state, &self.variables);
        if let (0, Some(group)) = (member, &self.flags.cell_group) {
            cgroup::confine(&mut command, group)?;
        }
        command.stdout(log.try_clone()?).stderr(log);
        let process = match &self.read_delay {
            Some(delay) => with_slow_reads(delay, || command.spawn())?,
            None => command.spawn()?,
        };
        self.member(member).process = Some(process);
        Ok(())
    }

    /// Starts a stopped member on another host, with its disk.
    pub(super) fn start_on(&mut self, member: u8, host: u8) -> Result<()> {
        self.member(member).host = host;
        self.start(member)
    }

    /// Stops a member as a service manager does.
    pub(super) async fn stop(&mut self, member: u8) -> Result<()> {
        self.note(&format!("m{member} stops"))?;
        let mut process = self.member(member).process.take().context("the member is stopped already")?;
        if process.try_wait()?.is_none() {
            kill_process(Pid::from_child(&process), Signal::TERM)?;
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while process.try_wait()?.is_none() {
            if Instant::now() > deadline {
                process.kill()?;
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Kills a member, unless it has exited.
    pub(super) fn kill(&mut self, member: u8) -> Result<()> {
        let mut process = self.member(member).process.take().context("the member is stopped already")?;
        if let Some(status) = process.try_wait()? {
            return self.note(&format!("m{member} HAS EXITED with {status}"));
        }
        process.kill()?;
        process.wait()?;
        self.note(&format!("the trial has killed m{member}"))
    }

    /// The process id of a member.
    pub(super) fn pid(&self, member: u8) -> Result<u32> {
        Ok(self.process(member)?.id())
    }

    /// Sends a signal to a member.
    pub(super) fn signal(&self, member: u8, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.process(member)?), signal)?)
    }

    fn process(&self, member: u8) -> Result<&Child> {
        self.members[usize::from(member)].process.as_ref().context("the member is stopped")
    }

    /// Restarts a member. Observes the cluster afterwards, and also meanwhile if the others are a majority.
    pub(super) async fn restart(&mut self, member: u8, role: &str) -> Result<()> {
        self.stop(member).await?;
        if self.members.len() > 2 {
            self.observe(&format!("{role}-down")).await?;
        }
        self.start(member)?;
        self.observe(&format!("{role}-back")).await
    }

    /// Starts the members that have exited by themselves.
    pub(super) fn revive(&mut self) -> Result<()> {
        for member in 0..u8::try_from(self.members.len())? {
            if !self.member(member).runs() {
                self.start(member)?;
            }
        }
        Ok(())
    }

    /// Adds a learner to the list of members, and returns its number. It does not run yet.
    pub(super) async fn add_learner(&mut self) -> Result<u8> {
        let learner =
            self.push(TrialMember { has_joined: true, is_learner: true, ..TrialMember::default() }).await?;
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(learner)], is_learner: true };
        let response = self.operate(&[0], "/etcdserverpb.Cluster/MemberAdd", &request).await?;
        let response: pb::MemberAddResponse = unframed(&response.context("add a learner")?)?;
        self.member(learner).id = response.member.context("a response without the member")?.id;
        Ok(learner)
    }

    /// Tries to make a member a voter, unless it is one or has exited.
    pub(super) async fn promote(&mut self, member: u8) -> Result<()> {
        self.member(member).is_observed = true;
        if self.member(member).is_learner && self.member(member).runs() {
            let request = pb::MemberPromoteRequest { id: self.member(member).id };
            let response = self.operate(&[0], "/etcdserverpb.Cluster/MemberPromote", &request).await?;
            self.member(member).is_learner = response.is_none();
        }
        Ok(())
    }

    /// Tries to give a member the peer URL of a host, through any of the members in `through`.
    pub(super) async fn update(&mut self, member: u8, host: u8, through: &[u8]) -> Result<bool> {
        let request =
            pb::MemberUpdateRequest { id: self.member(member).id, peer_ur_ls: vec![peer_url(host)] };
        Ok(self.operate(through, "/etcdserverpb.Cluster/MemberUpdate", &request).await?.is_some())
    }

    /// Repeats an operator's call for [`PATIENCE`]. A refusal is an outcome of the cell, and so no error.
    async fn operate(
        &self,
        through: &[u8],
        path: &'static str,
        request: &impl Message,
    ) -> Result<Option<Vec<u8>>> {
        let attempts = through.iter().zip(0..).map(|(member, position)| {
            let host = self.members[usize::from(*member)].host;
            Box::pin(timeout(PATIENCE, async move {
                sleep(Duration::from_secs(position)).await;
                loop {
                    if let Ok(Ok(response)) = timeout(CALL_TIMEOUT, call(host, path, request)).await {
                        return response;
                    }
                    sleep(2 * POLL).await;
                }
            }))
        });
        let response = select_ok(attempts).await.ok().map(|(response, _)| response);
        self.note(&format!("{path} {}", if response.is_some() { "succeeds" } else { "FAILS" }))?;
        Ok(response)
    }

    /// Records which members take writes after a step, and whether their health says so.
    pub(super) async fn observe(&mut self, step: &str) -> Result<()> {
        let observation = self.observation(step, PATIENCE).await?;
        self.steps.push(observation);
        Ok(())
    }

    /// Records whether a write of the cell itself has succeeded.
    pub(super) fn record(&mut self, step: &str, has_succeeded: bool) -> Result<()> {
        let writing = has_succeeded.into();
        self.steps.push(Observation { step: step.to_owned(), started: 1, writing, is_health_true: true });
        self.note(&format!("{step}: {}", if has_succeeded { "succeeded" } else { "FAILED" }))
    }

    /// Records a figure of a sweep.
    pub(super) fn measure(&mut self, measurement: Measurement) -> Result<()> {
        self.note(&measurement.to_string())?;
        self.measurements.push(measurement);
        Ok(())
    }

    /// Observes whether the cluster recovers. The trial disarms no alarm.
    pub(super) async fn finish(mut self) -> Result<CellOutcome> {
        self.revive()?;
        let end = self.observation("recovery", LONG_PATIENCE).await?;
        Ok(CellOutcome { steps: self.steps, end, measurements: self.measurements })
    }

    async fn observation(&mut self, step: &str, patience: Duration) -> Result<Observation> {
        let deadline = Instant::now() + patience;
        let started = self
            .members
            .iter_mut()
            .enumerate()
            .filter(|(_, member)| member.is_observed && member.process.is_some());
        let probes = join_all(started.map(async |(number, member)| {
            let writes = member.writes(deadline).await;
            // A healthy learner takes no writes.
            let health =
                if member.is_learner { None } else { probe::false_health(member.host, writes.is_ok()).await };
            (number, writes, health)
        }))
        .await;
        let mut seen =
            Observation { step: step.to_owned(), started: probes.len(), writing: 0, is_health_true: true };
        for (number, writes, health) in probes {
            seen.writing += usize::from(writes.is_ok());
            seen.is_health_true &= health.is_none();
            let writes = writes.map_or_else(|error| format!("FAILS: {error:#}"), |()| "writes".to_owned());
            let health = health.map(|says| format!("; FALSE HEALTH: {says}")).unwrap_or_default();
            self.note(&format!("{step}: m{number} {writes}{health}"))?;
        }
        Ok(seen)
    }

    /// Adds a line to `steps.log`, with the time of day in UTC.
    pub(super) fn note(&self, text: &str) -> Result<()> {
        let time = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        Ok(writeln!(&self.log, "{:02}:{:02}:{:02} {text}", time / 3600 % 24, time / 60 % 60, time % 60)?)
    }
}
