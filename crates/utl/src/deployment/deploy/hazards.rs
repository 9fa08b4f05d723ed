//! Settings with which a member starts and serves, but which lose data or break the cluster later. A deploy refuses them.

use ctl::failure::Result;
use ctl::go;

use super::host_plan::HostPlan;
use crate::deployment::hosts::{Census, DATA_DIR, ETC, MEMBER, REQUEST, shell_word};

const FORCE: &str = "ETCD_FORCE_NEW_CLUSTER";

pub(super) fn check(plan: &HostPlan<'_>, census: &Census, directory: &str) -> Result {
    let host = plan.host;
    let installed = &plan.member.installed;
    let wanted = &plan.member.target.variables;
    if wanted.get(FORCE).is_some_and(|value| go::parse_bool(value) == Ok(true)) {
        return Err(host.failure(&format!(
            "{FORCE} would split the cluster at the next start. Remove it; recovery.md shows its use"
        )));
    }
    // Only a file that was edited on the host can still have a restore request.
    if let Some(request) = wanted.get(REQUEST).filter(|request| !is_used(request, census)) {
        return Err(host.failure(&format!(
            "{ETC}/{} has the restore request {request}, which a restart may carry out. To withdraw it, run \
             `etcd-rs-utl restore {directory} --cancel`",
            MEMBER.file
        )));
    }
    // If the other members have a quorum, the member replaces itself and gets their data.
    if let Some(old) = installed.get(DATA_DIR).filter(|old| Some(*old) != wanted.get(DATA_DIR))
        && !plan.is_first
        && !(census.has_quorum() && census.can_spare(plan.index, 0))
    {
        let new = wanted.get(DATA_DIR).map_or("", String::as_str);
        let script =
            format!("[ -d {}/member/state ] && [ ! -d {}/member/state ]", shell_word(old), shell_word(new));
        if host.try_run(&script)?.is_success {
            let text =
                format!("the member would start empty in {new}. Stop it, move {old} there, and repeat");
            return Err(host.failure(&text));
        }
    }
    Ok(())
}

fn is_used(request: &str, census: &Census) -> bool {
    let number = request.split('@').next().and_then(|number| number.parse().ok()).unwrap_or(u64::MAX);
    census.members.iter().any(|member| {
        let is_done = |cluster| {
            member.process.variable(REQUEST) == request || server::request_number(cluster) >= number
        };
        member.status.as_ref().is_ok_and(|status| is_done(status.cluster))
    })
}
