//! Applies the plans of the hosts one at a time, and keeps the quorum where there is one.
//!
//! Each step begins with a new census, so a member that fails meanwhile stops further restarts. With a quorum, a member must
//! serve again before the next host is touched. Without a quorum the member cannot serve, so it must only survive
//! its start.

use std::time::Duration;

use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use ctl::output::err_line;

use super::host_plan::HostPlan;
use super::judge::Judge;
use super::secrets;
use crate::deployment::hosts::{
    BACKUP, Census, ClusterHost, MEMBER, Waits, confirm, expect_one_location, report,
};

/// A member rejects its settings and its files within this time.
const START_WATCH: Duration = Duration::from_secs(3);
/// The time for a member to become ready if the others may have a quorum that no query shows.
const UNSEEN_QUORUM_WATCH: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Rollout<'a> {
    pub(super) hosts: &'a [ClusterHost],
    pub(super) parsed: &'a Parsed,
    pub(super) waits: Waits<'a>,
    pub(super) judge: Judge<'a>,
    /// Whether the user has accepted a pause of the writes.
    pub(super) may_pause: bool,
}

impl Rollout<'_> {
    /// Asks for confirmation or fails before the first change, if a restart would stop the writes.
    pub(super) fn check(&mut self, plans: &[HostPlan<'_>], census: &Census) -> Result {
        for plan in plans {
            let others = plans.iter().filter(|other| other.index != plan.index);
            let returning = others.filter(|other| census.members[other.index].serving().is_err()).count();
            self.permit(plan, census, returning)?.map_err(|reason| refusal(&reason))?;
            // A real run first repairs what it can.
            if self.parsed.on("dry-run") {
                self.judge.expect_no_spread(plan, &Vec::from_iter(plans), census)?;
            }
        }
        Ok(())
    }

    /// The inner error says why the plan must wait. `returning` is the number of members that come back before the
    /// plan is applied.
    fn permit(
        &mut self,
        plan: &HostPlan<'_>,
        census: &Census,
        returning: usize,
    ) -> Result<Result<(), String>> {
        let member = &census.members[plan.index];
        let name = plan.host.name();
        if !plan.member.restarts() || !member.process.is_ready() {
            return Ok(Ok(()));
        }
        let text = match (member.serving(), census.voters.len()) {
            (Err(_), _) if !census.has_quorum() && census.looks_ready() && census.has_refusals() => {
                "The members refuse the queries, so their quorum is unknown. Writes may pause.".to_owned()
            }
            (Err(reason), _) if !census.has_quorum() && census.looks_ready() => {
                format!("The members run, but show no quorum: {reason}. If they have one, writes may pause.")
            }
            // With a quorum, a member that fails a query may still be one of its voters.
            (Err(_), _) if !census.has_quorum() => return Ok(Ok(())),
            _ if census.can_spare(plan.index, returning) => return Ok(Ok(())),
            (_, 1) => "The cluster has one voter, so writes will pause while it restarts.".to_owned(),
            (_, 2) => "The cluster has two voters, so writes will pause while each one restarts.".to_owned(),
            _ if census.has_refusals() => {
                return Ok(Err(format!(
                    "a restart of {name} may end the quorum, because other voters refuse the queries"
                )));
            }
            _ => {
                return Ok(Err(format!(
                    "a restart of {name} would end the quorum, because other voters are down"
                )));
            }
        };
        if !self.may_pause {
            confirm(self.parsed, "yes", &text, "Continue?")?;
        }
        self.may_pause = true;
        Ok(Ok(()))
    }

    pub(super) fn run(&mut self, plans: &[HostPlan<'_>]) -> Result {
        let mut pending: Vec<&HostPlan<'_>> = plans.iter().collect();
        while !pending.is_empty() {
            let waits = self.waits;
            let permitted = waits.poll("the other voters", || {
                let census = Census::take(self.hosts)?;
                // A member without changes that is down must return before another one stops.
                pending.retain(|plan| plan.has_changes() || census.members[plan.index].serving().is_err());
                pending.sort_by_key(|plan| {
                    let member = &census.members[plan.index];
                    let status = member.serving().ok();
                    // A member that is down may need this repair to return, as after the peer certificates have expired.
                    let is_live_repair =
                        status.is_some() && self.judge.is_culprit(plan) && !plan.member.restarts();
                    (
                        !is_live_repair,
                        status.is_some(),
                        !plan.has_changes(),
                        member.process.is_ready(),
                        !self.judge.is_culprit(plan),
                        status.map(|status| status.is_leader),
                    )
                });
                let permitted = pending.first().map_or(Ok(Ok(())), |plan| self.permit(plan, &census, 0))?;
                Ok(permitted.map(|()| census))
            })?;
            let census = permitted.map_err(|reason| refusal(&reason))?;
            if let Some(plan) = pending.first() {
                self.judge.expect_no_spread(plan, &pending, &census)?;
                self.step(pending.remove(0), &census)?;
            }
        }
        self.finish(plans)
    }

    fn step(&mut self, plan: &HostPlan<'_>, census: &Census) -> Result {
        if plan.has_changes() {
            plan.apply()?;
        }
        if census.has_quorum() {
            self.waits.serving(plan.host, &[])?;
            report(format!("{}: the member is serving", plan.host.name()));
        } else if plan.has_changes() {
            self.waits
                .started(plan.host, if census.looks_ready() { UNSEEN_QUORUM_WATCH } else { START_WATCH })?;
        }
        self.judge.check_after(plan, census)
    }

    /// Waits for the cluster, and then starts its backup, which needs that cluster.
    fn finish(&mut self, plans: &[HostPlan<'_>]) -> Result {
        let census = Census::take(self.hosts)?;
        let idle = self.hosts.iter().zip(&census.members).filter(|(_, member)| !member.process.is_started());
        let idle: Vec<&str> = idle.map(|(host, _)| host.name()).collect();
        if !census.has_quorum() && 2 * idle.len() >= self.hosts.len() && plans.len() < self.hosts.len() {
            return Err(Failure::error(format!("the cluster has no quorum without {}", idle.join(", "))));
        }
        let deployed = Vec::from_iter(plans.iter().map(|plan| plan.host));
        let status = self.waits.cluster(self.hosts, &deployed)?;
        for plan in plans {
            for name in MEMBER.unknown_variables(plan.host)? {
                err_line(format!(
                    "Warning: {} ignores {name}, which is no setting of its release",
                    plan.host.name()
                ));
            }
            plan.backup.iter().try_for_each(|backup| backup.renew_process(plan.host))?;
        }
        let mut backups =
            self.hosts.iter().filter(|host| host.is_reached() && host.member.files.contains_key(BACKUP.file));
        backups.try_for_each(|host| self.waits.backup(host, &status))?;
        expect_one_location(&deployed, self.waits.directory)?;
        let census = if census.has_quorum() { census } else { Census::take(self.hosts)? };
        secrets::check_password(plans, &census, self.waits.directory)?;
        self.judge.finish()
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::error(reason)
        .with_hint("Deploy those voters first. If their hosts are lost, replace or remove them.")
}
