//! Runs `check cluster` before a rollout and after each changed host. A member that serves may still be unable to open a
//! new connection, or to take a write.
//!
//! A new problem stops the rollout. The next run has no record of that stop, and sees the problem as an existing
//! one. So the judge looks at which host has the problem: that host may get its changes, because they may repair
//! it. But while a host has the problem *with* the directory's files, the healthy hosts get no change that may be
//! the cause.

use ctl::failure::{Failure, Result};
use ctl::go;
use ctl::output::err_line;

use super::check_result::CheckResult;
use super::host_plan::HostPlan;
use super::problem::{Problem, ProblemKind};
use crate::deployment::hosts::{Census, ClusterHost};

/// The variables that affect a handshake have one of these words.
const TLS_WORDS: [&str; 5] = ["PEER", "CERT", "TLS", "CIPHER", "_CA_"];

#[derive(Debug)]
pub(super) struct Judge<'a> {
    hosts: &'a [ClusterHost],
    /// The hosts of this run.
    plans: &'a [HostPlan<'a>],
    /// The problems before the first change. `None` without a quorum: a repair may then have to pass through any state.
    earlier: Option<Vec<Problem>>,
    current: Vec<Problem>,
    /// Why the last check may have missed a problem.
    gap: Option<String>,
}

impl<'a> Judge<'a> {
    pub(super) fn new(hosts: &'a [ClusterHost], plans: &'a [HostPlan<'a>], census: &Census) -> Result<Self> {
        let mut judge = Self { hosts, plans, earlier: None, current: Vec::new(), gap: None };
        judge.check(census, None)?;
        judge.current.iter().for_each(warn);
        judge.earlier = census.has_quorum().then(|| judge.current.clone());
        Ok(judge)
    }

    /// Updates the current problems. A check that cannot be made only warns, because load must not stop a rollout.
    fn check(&mut self, census: &Census, changed: Option<&str>) -> Result {
        // The change may have repaired the problems of its host.
        let mut known = std::mem::take(&mut self.current);
        known.retain(|problem| changed.is_none_or(|name| !problem.members().contains(&name)));
        let changes_tls = self.plans.iter().any(|plan| !plan.is_first && changes_tls(plan));
        let CheckResult { problems, gap } =
            CheckResult::take(self.hosts, census, changed, changes_tls, known)?;
        // A cluster that is down has nothing to check.
        if gap != self.gap
            && (census.has_quorum() || census.looks_ready())
            && let Some(gap) = &gap
        {
            err_line(format!(
                "Warning: the cluster was not fully checked: {}",
                go::printable(gap.as_bytes())
            ));
        }
        self.current = problems;
        self.gap = gap;
        Ok(())
    }

    /// Whether this host is at fault for a problem, so that its changes may be the repair.
    pub(super) fn is_culprit(&self, plan: &HostPlan<'_>) -> bool {
        self.current.iter().any(|problem| problem.culprits(&self.current).contains(&plan.host.name()))
    }

    fn is_selected(&self, name: &str) -> bool {
        self.plans.iter().any(|plan| plan.host.name() == name)
    }

    /// Fails if this plan may spread a problem from a host that already has the directory's files, and so has no
    /// `pending` changes.
    pub(super) fn expect_no_spread(
        &self,
        plan: &HostPlan<'_>,
        pending: &[&HostPlan<'_>],
        census: &Census,
    ) -> Result {
        if census.members[plan.index].serving().is_err() || plan.is_downgrade() {
            return Ok(());
        }
        let is_done = |name: &&str| {
            self.is_selected(name)
                && !pending.iter().any(|other| other.has_changes() && other.host.name() == *name)
        };
        let suspicious = || self.current.iter().filter(|problem| may_cause(plan, problem));
        if suspicious().any(|problem| problem.culprits(&self.current).contains(&plan.host.name())) {
            return Ok(());
        }
        for problem in suspicious() {
            let culprits = problem.culprits(&self.current);
            let suspects = if culprits.is_empty() { problem.members() } else { culprits };
            if let Some(done) = suspects.into_iter().find(is_done) {
                let others = self.plans.iter().map(|plan| plan.host.name()).filter(|name| *name != done);
                let text = format!(
                    "{done} has the directory's files and a problem, which {} may get from the same change:\n  {}",
                    plan.host.name(),
                    problem.text
                );
                return Err(Failure::error(text).with_hint(format!(
                    "Correct the directory, and repeat the command. If the change is not the cause, name the other members: {}",
                    Vec::from_iter(others).join(" ")
                )));
            }
        }
        Ok(())
    }

    /// Fails if the cluster has a new problem after this plan. The census only selects the members to query, so it may be stale.
    pub(super) fn check_after(&mut self, plan: &HostPlan<'_>, census: &Census) -> Result {
        let Some(earlier) = self.earlier.clone() else { return Ok(()) };
        let name = plan.host.name();
        self.check(census, Some(name))?;
        let is_caused = |problem: &&Problem| match problem.kind {
            ProblemKind::Alarm(_) => true,
            // Client writes also fill a member, so this problem counts only if the plan may have caused it.
            ProblemKind::Full(_) => problem.member == name && may_cause(plan, problem),
            _ => problem.members().iter().any(|member| self.is_selected(member)),
        };
        let new: Vec<&Problem> =
            self.current.iter().filter(|problem| !problem.is_in(&earlier)).filter(is_caused).collect();
        if !new.is_empty() {
            return Err(Failure::error(format!(
                "the cluster has a new problem after the change of {name}:{}",
                lines(&new)
            ))
            .with_hint("The rollout has stopped. Correct the directory, and repeat the command."));
        }
        Ok(())
    }

    /// Fails if the members of this run still have a problem among themselves. The wait for the cluster covers the alarms.
    pub(super) fn finish(&mut self) -> Result {
        if self.gap.is_some() || !self.current.is_empty() {
            self.check(&Census::take(self.hosts)?, None)?;
        }
        let is_own = |problem: &&Problem| {
            !matches!(problem.kind, ProblemKind::Alarm(_) | ProblemKind::Full(_))
                && problem.members().iter().all(|member| self.is_selected(member))
        };
        let (own, others): (Vec<_>, Vec<_>) = self.current.iter().partition(is_own);
        others
            .into_iter()
            .filter(|problem| !problem.is_in(self.earlier.as_deref().unwrap_or_default()))
            .for_each(warn);
        if own.is_empty() {
            return Ok(());
        }
        Err(Failure::error(format!(
            "the members are deployed and serve, but a problem remains:{}",
            lines(&own)
        ))
        .with_hint("`etcd-rs-ctl check cluster` says what to do."))
    }
}

fn may_cause(plan: &HostPlan<'_>, problem: &Problem) -> bool {
    match problem.kind {
        ProblemKind::Handshake(_) | ProblemKind::TlsFile => changes_tls(plan),
        ProblemKind::Divergence => plan.package.is_some(),
        ProblemKind::Full(variable) => plan.member.changed_variables().any(|name| name == variable),
        ProblemKind::Alarm(_) => false,
    }
}

fn changes_tls(plan: &HostPlan<'_>) -> bool {
    let is_for_tls = |name: &String| TLS_WORDS.iter().any(|word| name.contains(word));
    let variables = plan.member.target.variables.iter();
    let mut files = variables.filter(|(name, _)| is_for_tls(name) || name.ends_with("ETCD_KEY_FILE"));
    plan.package.is_some()
        || plan.member.changed_variables().any(is_for_tls)
        || files.any(|(_, path)| plan.files.iter().any(|file| path.ends_with(&format!("/{file}"))))
}

fn lines(problems: &[&Problem]) -> String {
    problems.iter().flat_map(|problem| ["\n  ", &problem.text]).collect()
}

fn warn(problem: &Problem) {
    err_line(format!("Warning: {}", go::printable(problem.text.as_bytes())));
}
