//! What each host knows about the last switch. It describes all members, because their processes may be stopped.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use server::MemberRecord;

use super::check::MemberFacts;
use super::member_host::MemberHost;
use crate::deployment::hosts::{ETC, Host};
use crate::failure::{Failure, Outcome};

pub(super) const RECORD_FILE: &str = ".switch";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Store {
    Etcd,
    EtcdRs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The target has not started on any host.
    Blocked,
    /// The target's data is in place on all hosts, and may have served.
    Released,
    Done,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SwitchRecord {
    /// Counts the switches of these hosts.
    number: u64,
    /// Its start, for the names of directories.
    pub(super) stamp: String,
    /// The stamp of the last switch that has moved etcd's data aside.
    pub(super) etcd_stamp: String,
    pub(super) target: Store,
    pub(super) phase: Phase,
    /// By the identity of their hosts, which the user may call by other names next time.
    pub(super) members: BTreeMap<String, MemberFacts>,
}

impl Store {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::Etcd => Self::EtcdRs,
            Self::EtcdRs => Self::Etcd,
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Etcd { "etcd" } else { "etcd-rs" })
    }
}

impl SwitchRecord {
    /// A switch to etcd-rs. Fails unless the hosts run exactly the members of one cluster.
    pub(super) fn new(hosts: &[Host], facts: Vec<MemberFacts>) -> Outcome<Self> {
        let listed = &facts[0].members;
        if let Some(index) =
            facts.iter().position(|it| initial_cluster(&it.members) != initial_cluster(listed))
        {
            return Err(
                hosts[index].failure(&format!("its etcd has other members than that of {}", hosts[0].name()))
            );
        }
        // Separate clusters with equal flags have equal IDs. One's data would replace the other's.
        let is_repeated = |index: &usize| facts[..*index].iter().any(|it| it.own.id == facts[*index].own.id);
        if let Some(index) = (0..facts.len()).find(is_repeated) {
            return Err(hosts[index]
                .failure("another host runs a member with the same ID; switch one cluster at a time"));
        }
        expect_none_missing(listed.iter().filter(|member| facts.iter().all(|it| it.own.id != member.id)))?;
        let members =
            hosts.iter().map(identity).collect::<Outcome<Vec<_>>>()?.into_iter().zip(facts).collect();
        let (number, stamp) = (Self::newest(hosts)?.map_or(1, |last| last.number + 1), stamp(&hosts[0])?);
        Ok(Self {
            number,
            etcd_stamp: stamp.clone(),
            stamp,
            target: Store::EtcdRs,
            phase: Phase::Blocked,
            members,
        })
    }

    /// The switch in the other direction.
    pub(super) fn reversed(self, hosts: &[Host]) -> Outcome<Self> {
        let (number, target, stamp) = (self.number + 1, self.target.other(), stamp(&hosts[0])?);
        let etcd_stamp = if target == Store::EtcdRs { stamp.clone() } else { self.etcd_stamp };
        Ok(Self { number, stamp, etcd_stamp, target, phase: Phase::Blocked, members: self.members })
    }

    /// Replaces the units that a switch starts on a host.
    pub(super) fn set_dependents(&mut self, host: &Host, dependents: Vec<String>) -> Outcome {
        if let Some(unit) = self.members.get_mut(&identity(host)?).and_then(|facts| facts.unit.as_mut()) {
            unit.dependents = dependents;
        }
        Ok(())
    }

    /// A run may have been interrupted between two hosts, so the host that is furthest decides.
    pub(super) fn newest(hosts: &[Host]) -> Outcome<Option<Self>> {
        let mut records: Vec<Self> = Vec::new();
        for host in hosts {
            let text = host.read(&format!("{ETC}/{RECORD_FILE}"))?;
            let record = (!text.is_empty()).then(|| serde_json::from_str(&text)).transpose();
            records.extend(record.map_err(|error| host.failure(&format!("{ETC}/{RECORD_FILE}: {error}")))?);
        }
        Ok(records.into_iter().max_by_key(|record| (record.number, record.phase)))
    }

    /// Fails unless these are all hosts of the record.
    pub(super) fn hosts<'a>(&self, hosts: &'a [Host]) -> Outcome<Vec<MemberHost<'a>>> {
        let (mut missing, mut members) = (self.members.clone(), Vec::new());
        for host in hosts {
            let facts = missing.remove(&identity(host)?);
            let member = facts.and_then(|facts| Some(MemberHost { host, unit: facts.unit.clone()?, facts }));
            members.push(member.ok_or_else(|| host.failure("this host was not part of the switch"))?);
        }
        expect_none_missing(missing.values().map(|facts| &facts.own)).map(|()| members)
    }
}

fn expect_none_missing<'a>(members: impl Iterator<Item = &'a MemberRecord>) -> Outcome {
    match initial_cluster(members) {
        missing if missing.is_empty() => Ok(()),
        missing => Err(Failure::error(format!("name the hosts of all members; missing: {missing}"))),
    }
}

/// Cloned hosts may share their machine ID.
pub(super) fn identity(host: &Host) -> Outcome<String> {
    Ok(host.run("echo $(cat /etc/machine-id) $(uname -n)")?.trim().to_owned())
}

fn stamp(host: &Host) -> Outcome<String> {
    Ok(host.run("date -u +%Y%m%dT%H%M%S.%3N")?.trim().to_owned())
}

pub(super) fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a MemberRecord>) -> String {
    MemberRecord::initial_cluster(members)
}
