//! Examines the hosts before a rollback stops anything.
//!
//! The hosts decide, not the record. Since the switch, the site may have restored snapshots, moved directories, edited units
//! and replaced members. The record supplies only what the hosts do not show.

mod etcd;
mod membership;
mod switched_host;

use self::switched_host::SwitchedHost;
use super::check::MemberFacts;
use super::record::SwitchRecord;
use crate::deployment::hosts::Host;
use crate::failure::Outcome;
use crate::flags::Parsed;

/// The members in the order of their hosts. `None` if no host has the binary or the data of etcd-rs in etcd's unit.
pub(super) fn examine(
    hosts: &[Host],
    parsed: &Parsed,
    last: Option<&SwitchRecord>,
    is_unfinished: bool,
) -> Outcome<Option<Vec<MemberFacts>>> {
    let found = hosts
        .iter()
        .map(|host| SwitchedHost::find(host, last, parsed.on("dry-run")))
        .collect::<Outcome<Vec<_>>>()?;
    if !found.iter().flatten().any(|host| host.is_switched) {
        return Ok(None);
    }
    let mut switched = Vec::new();
    for (host, found) in hosts.iter().zip(found) {
        let mut found = found.ok_or_else(|| {
            host.failure("this host has no unit of etcd; name only the hosts of the members")
        })?;
        found.expect_one_directory()?;
        etcd::examine(&mut found, is_unfinished)?;
        // An unfinished switch still has to start the units that it has stopped.
        if !is_unfinished {
            found.member.unit.dependents = found.member.running_dependents()?;
        }
        switched.push(found);
    }
    let data_bytes = membership::examine(&mut switched, parsed, last)?;
    switched.iter().try_for_each(|host| etcd::warn_of_limits(host, data_bytes))?;
    Ok(Some(
        switched
            .into_iter()
            .map(|host| MemberFacts { unit: Some(host.member.unit), ..host.member.facts })
            .collect(),
    ))
}
