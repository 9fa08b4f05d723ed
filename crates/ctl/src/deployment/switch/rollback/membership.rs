//! Finds the voters that the cluster has now, and the voter of each host.

use datadir::MemberRecord;

use super::switched_host::SwitchedHost;
use crate::deployment::switch::member_host::{MemberHost, check, on_each};
use crate::deployment::switch::record::{SwitchRecord, expect_none_missing, initial_cluster};
use crate::deployment::switch::warn;
use crate::failure::{Failure, Outcome};
use crate::flags::Parsed;

/// What a running member or the data of a stopped one tells.
#[derive(Debug, Default)]
struct MemberView {
    own_id: u64,
    members: Vec<MemberRecord>,
    is_healthy: bool,
    data_bytes: u64,
}

impl MemberView {
    /// Clusters may have equal names for their members, and a restore changes the IDs. So only the peer URLs tell.
    fn is_of_other_cluster(&self, list: &[MemberRecord]) -> bool {
        let mut urls = self.members.iter().flat_map(|member| &member.peer_urls);
        !self.members.is_empty() && !urls.any(|url| list.iter().any(|member| member.peer_urls.contains(url)))
    }
}

/// Stores the members in the facts of each host. Returns the size of the data.
pub(super) fn examine(
    hosts: &mut [SwitchedHost<'_>],
    parsed: &Parsed,
    last: Option<&SwitchRecord>,
) -> Outcome<u64> {
    let views = on_each(hosts, |host| view(&host.member, parsed))?;
    // Only a member with a quorum is sure to know all members.
    let has_quorum = views.iter().any(|view| view.is_healthy && !view.members.is_empty());
    let known = views.iter().filter(|view| !view.members.is_empty() && (view.is_healthy || !has_quorum));
    let mut lists: Vec<&[MemberRecord]> = known.map(|view| &*view.members).collect();
    if lists.is_empty() {
        lists.extend(last.and_then(|last| last.members.values().next()).map(|facts| &*facts.members));
    }
    let assigned = lists.iter().map(|list| assign(hosts, &views, list).map(|voters| (voters, list)));
    let (voters, list) = assigned.min_by_key(Result::is_err).unwrap_or_else(|| {
        Err(Failure::error("no host knows the members")
            .with_hint("Follow \"Roll back to etcd\" in migration.md."))
    })?;
    if list.len() > voters.len() {
        let learners = initial_cluster(list.iter().filter(|member| member.is_learner));
        warn(
            "",
            &format!("etcd's cluster will lack the members that have no vote, so stop them: {learners}"),
        );
    }
    let mut members = voters.clone();
    members.sort_by_key(|member| member.id);
    for (host, own) in hosts.iter_mut().zip(voters) {
        (host.member.facts.own, host.member.facts.members) = (own, members.clone());
    }
    Ok(views.iter().map(|view| view.data_bytes).max().unwrap_or(0))
}

fn view(member: &MemberHost<'_>, parsed: &Parsed) -> Outcome<MemberView> {
    // The last step needs the binary, too.
    if !member.test(&[], "command -v etcd-rs-utl")? {
        return Err(member
            .host
            .failure("the rollback needs etcd-rs-utl; install the package of etcd-rs again"));
    }
    let file_bytes =
        member.run(r#"du -sb "$data/member/state" 2>/dev/null | cut -f1"#)?.trim().parse().unwrap_or(0);
    let mut view = MemberView { data_bytes: file_bytes, ..MemberView::default() };
    if let Ok(report) = check(member.host, parsed, Some(&member.facts))? {
        (view.own_id, view.members) = (report.member.own.id, report.member.members);
        view.is_healthy = report.is_healthy;
        view.data_bytes = report.data_bytes.unwrap_or(file_bytes);
    } else if member.test(&[], r#"[ "$(show MainPID)" = 0 ]"#)?
        && let Some(data) =
            member.log_facts(&member.facts.data_dir.to_string_lossy())?.ok().and_then(|log| log.data)
    {
        (view.own_id, view.members) = (data.provenance.member_id, data.provenance.members);
    }
    Ok(view)
}

/// The voter of each host. Fails unless the hosts are exactly those of the voters.
fn assign(
    hosts: &[SwitchedHost<'_>],
    views: &[MemberView],
    list: &[MemberRecord],
) -> Outcome<Vec<MemberRecord>> {
    let mut voters: Vec<&MemberRecord> = list.iter().filter(|member| !member.is_learner).collect();
    let all = initial_cluster(voters.iter().copied());
    let mut assigned = Vec::new();
    for (SwitchedHost { member, command, .. }, view) in hosts.iter().zip(views) {
        // A member without data has only its settings.
        let (name, urls) =
            (command.setting("name"), command.setting("initial-advertise-peer-urls").unwrap_or_default());
        let find = |is_own: &dyn Fn(&MemberRecord) -> bool| voters.iter().position(|voter| is_own(voter));
        let index = find(&|voter| Some(&*voter.name) == name && !view.is_of_other_cluster(list))
            .or_else(|| find(&|voter| voter.id == view.own_id))
            .or_else(|| {
                find(&|voter| voter.peer_urls.iter().any(|url| urls.split(',').any(|own| own == url)))
            })
            .or_else(|| find(&|voter| voter.peer_urls == member.facts.own.peer_urls));
        let index = index.ok_or_else(|| {
            member.host.failure(&format!("its member is no voter, so name only the hosts of {all}"))
        })?;
        let mut own = voters.remove(index).clone();
        // A member has no name until it has started.
        if own.name.is_empty() {
            name.unwrap_or("default").clone_into(&mut own.name);
        }
        assigned.push(own);
    }
    expect_none_missing(voters.into_iter()).map(|()| assigned)
}
