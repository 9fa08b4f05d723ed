//! Waits until members serve and the backup follows them. A service that ends meanwhile is an error, with its log.

use std::thread;
use std::time::{Duration, Instant};

use ctl::failure::{Failure, Result};
use ctl::output::err_line;
use ctl::progress::Progress;
use diagnosis::{BackupFacts, SavedEnd};

use super::backup::saved_ends;
use super::census::{Census, MemberState, MemberStatus, is_member_empty};
use super::cluster_host::ClusterHost;
use super::report;
use super::service::{BACKUP, MEMBER, Service};

const MEMBER_ENDED: &str = "the member has ended, and stays down. Correct the cause, and repeat the command";
const PAUSE: Duration = Duration::from_millis(250);
/// A member ends NOSPACE within this time after its quota has grown.
const ALARM_WAIT: Duration = Duration::from_secs(15);
const BACKUP_WATCH: Duration = Duration::from_secs(1);
const LOCATION: &str = "BACKUP_LOCATION";
/// A member logs these texts when it cannot continue without the operator.
const NEEDS_RESTORE: &str = "the backup has data";
const CANNOT_LIST: &str = "cannot list the backup";
const CANNOT_RESTORE: &str = "cannot restore the backup";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits<'a> {
    /// The longest time for one wait.
    pub(crate) limit: Duration,
    /// The cluster's directory, as a word of a shell.
    pub(crate) directory: &'a str,
}

impl Waits<'_> {
    /// Repeats `attempt` until its inner result is `Ok`, or returns the last reason.
    pub(crate) fn poll<T>(
        self,
        what: &str,
        mut attempt: impl FnMut() -> Result<Result<T, String>>,
    ) -> Result<Result<T, String>> {
        let start = Instant::now();
        let mut progress = Progress::logged("waiting");
        let result = loop {
            let tried = Instant::now();
            match attempt() {
                Ok(Err(_)) if start.elapsed() < self.limit => {}
                result => break result,
            }
            progress.show(None, || format!("waiting for {what}, {} s", start.elapsed().as_secs()));
            // A slow attempt gets a longer pause, so that the polls leave the host's CPU to the starting service.
            thread::sleep(tried.elapsed().clamp(PAUSE, 8 * PAUSE));
        };
        progress.hide();
        result
    }

    fn timed_out(self, service: Service, host: &ClusterHost, what: &str, reason: &str) -> Failure {
        let noun = service.noun;
        let limit = ctl::go::Duration::from(self.limit);
        service.failure(host, &format!("{noun} {what} after {limit}, which --wait can extend: {reason}"))
    }

    /// Waits until a member serves. It watches `others`, too, because the member may need them.
    pub(crate) fn serving(self, host: &ClusterHost, others: &[&ClusterHost]) -> Result<MemberStatus> {
        self.try_serving(host, others)?
            .map_err(|reason| self.timed_out(MEMBER, host, "does not serve", &reason))
    }

    /// The inner error is the reason for a timeout.
    fn try_serving(
        self,
        host: &ClusterHost,
        others: &[&ClusterHost],
    ) -> Result<Result<MemberStatus, String>> {
        let hosts: Vec<&ClusterHost> =
            others.iter().copied().filter(|other| other.name() != host.name()).chain([host]).collect();
        // Remember the last log lines, so that a restore that failed before this command does not end the wait.
        let last_line = |host: &&ClusterHost| MEMBER.last_line(host, &MEMBER.process(host)?);
        let earlier = hosts.iter().map(last_line).collect::<Result<Vec<_>>>()?;
        self.poll(host.name(), || {
            let state = MemberState::of(host)?;
            if state.serving().is_err() {
                hosts
                    .iter()
                    .zip(&earlier)
                    .try_for_each(|(host, earlier)| self.expect_progress(host, earlier))?;
            }
            Ok(state.serving().cloned())
        })
    }

    /// The error for a member that does not serve in time. Without a quorum, that member may be the only healthy one.
    fn not_serving(self, hosts: &[ClusterHost], host: &ClusterHost, reason: &str) -> Result<Failure> {
        let census = Census::take(hosts)?;
        if census.has_quorum() || census.looks_ready() {
            return Ok(self.timed_out(MEMBER, host, "does not serve", reason));
        }
        let mut states = Vec::new();
        let mut empty = Vec::new();
        let mut kept = Vec::new();
        for (host, member) in hosts.iter().zip(&census.members) {
            let mut state = member.serving().err().unwrap_or_default();
            match host.attempt(is_member_empty)? {
                Some(true) => {
                    "it has no data".clone_into(&mut state);
                    empty.push(host);
                }
                Some(false) => kept.push(host.name()),
                None => {}
            }
            states.push(format!("\n  {}: {state}", host.name()));
        }
        let limit = ctl::go::Duration::from(self.limit);
        let states = states.concat();
        let mut text = format!("the cluster has no quorum after {limit}, which --wait can extend:{states}");
        if !empty.is_empty() && !kept.is_empty() {
            text += &format!(
                "\nKeep the data of {}. If the other data is lost, see \"Recover from quorum loss\" in recovery.md.",
                kept.join(", ")
            );
        }
        // The log of an empty member says what it waits for.
        Ok(Failure { message: Some(text), ..MEMBER.failure(empty.first().unwrap_or(&host), "") })
    }

    fn expect_progress(self, host: &ClusterHost, earlier: &str) -> Result {
        let process = MEMBER.process(host)?;
        if process.is_down() {
            return Err(MEMBER.failure(host, MEMBER_ENDED));
        }
        let line = if process.is_ready() { String::new() } else { MEMBER.last_line(host, &process)? };
        if line.contains(NEEDS_RESTORE) {
            let directory = self.directory;
            let text = format!(
                "no member has data, but the backup has. To restore its newest point, run `etcd-rs-utl restore {directory}`"
            );
            return Err(MEMBER.failure(host, &text));
        } else if line.contains(CANNOT_RESTORE) && line != earlier {
            return Err(MEMBER.failure(host, "the member cannot restore the backup"));
        } else if line.contains(CANNOT_LIST) && line != earlier {
            let text = "the member cannot list the backup. Check the location, the credentials and the package ca-certificates";
            return Err(MEMBER.failure(host, text));
        }
        Ok(())
    }

    /// Watches a member that cannot become ready alone, long enough to see a failure. Returns early if it is ready.
    pub(crate) fn started(self, host: &ClusterHost, watched: Duration) -> Result {
        let mut since = None;
        let started = self.poll(host.name(), || {
            let process = MEMBER.process(host)?;
            if process.is_down() {
                return Err(MEMBER.failure(host, MEMBER_ENDED));
            }
            let has_lasted =
                process.is_started() && since.get_or_insert_with(Instant::now).elapsed() >= watched;
            Ok((process.is_ready() || has_lasted).then_some(()).ok_or_else(|| "it is starting".to_owned()))
        })?;
        // A member that still runs has not failed.
        started.or_else(|reason| {
            since.map(drop).ok_or_else(|| self.timed_out(MEMBER, host, "has not started", &reason))
        })
    }

    /// Waits until the `required` members serve as one cluster without an alarm. Returns the status of one of them.
    pub(crate) fn cluster(self, hosts: &[ClusterHost], required: &[&ClusterHost]) -> Result<MemberStatus> {
        for host in required {
            if let Err(reason) = self.try_serving(host, required)? {
                return Err(self.not_serving(hosts, host, &reason)?);
            }
        }
        let checked = Self { limit: self.limit.min(ALARM_WAIT), ..self }.poll("the cluster", || {
            let census = Census::take(hosts)?;
            let Some(status) = census.serving().cloned() else {
                return Ok(Err("it has no quorum".to_owned()));
            };
            for (host, member) in hosts.iter().zip(&census.members) {
                let is_required = required.iter().any(|other| other.name() == host.name());
                let problem = match member.serving() {
                    Ok(own) if own.cluster != status.cluster => "belongs to another cluster".to_owned(),
                    Ok(own) if own.leader != status.leader => "has another leader".to_owned(),
                    Ok(own) if !own.errors.is_empty() => format!("reports {}", own.errors.join(", ")),
                    Err(reason) if is_required => format!("does not serve: {reason}"),
                    _ => continue,
                };
                return Ok(Err(format!("{} {problem}", host.name())));
            }
            Ok(Ok((census, status)))
        })?;
        let (census, status) = checked.map_err(|reason| {
            Failure::error(format!("the cluster does not work: {}", ctl::go::printable(reason.as_bytes())))
                .with_hint("`etcd-rs-ctl check cluster` says what to do.")
        })?;
        let hosts = hosts.iter().zip(&census.members).filter(|(host, _)| host.is_reached());
        for (host, _) in hosts.clone().filter(|(_, member)| member.serving().is_err()) {
            err_line(format!("Warning: {} does not serve", host.name()));
        }
        for name in census.voters.iter().filter(|name| hosts.clone().all(|(host, _)| host.name() != *name)) {
            err_line(format!("Warning: the voter {} was not checked", ctl::go::printable(name.as_bytes())));
        }
        Ok(status)
    }

    /// Waits until the backup on this host follows the cluster, by the rule of `check cluster`.
    pub(crate) fn backup(self, host: &ClusterHost, status: &MemberStatus) -> Result {
        let settings = BACKUP.settings(host)?;
        let start = Instant::now();
        let followed = self.poll("the backup", || {
            let process = BACKUP.process(host)?;
            if process.is_down() {
                return Err(BACKUP.failure(host, "the backup has ended"));
            }
            // The process also has the variables of drop-ins.
            let settings =
                if process.variable(LOCATION).is_empty() { &settings } else { &process.environment };
            let location = settings.get(LOCATION).cloned().unwrap_or_default();
            let ends = match saved_ends(host, settings, &location)? {
                Ok(ends) => ends,
                Err(error) => return Ok(Err(error)),
            };
            let now = host.now()?;
            let live = MemberState::of(host)?.status;
            let ends = ends.iter().filter(|end| end.cluster == status.cluster);
            let facts = BackupFacts {
                location,
                first_revision: status.revision,
                last_revision: live.map_or(i64::MAX, |live| live.revision),
                ends: ends
                    .map(|end| SavedEnd { revision: end.revision, age: (now - end.time) as f64 / 1000.0 })
                    .collect(),
            };
            // A backup that rejects its settings ends at once.
            let has_lasted = start.elapsed() > BACKUP_WATCH && BACKUP.process(host)?.is_ready();
            let starting = (!has_lasted).then(|| "it is starting".to_owned());
            Ok(facts.finding().map(|finding| finding.text).or(starting).map_or(Ok(()), Err))
        })?;
        followed.map_err(|reason| self.timed_out(BACKUP, host, "does not follow the cluster", &reason))?;
        report(format!("{}: the backup follows the cluster", host.name()));
        Ok(())
    }
}
