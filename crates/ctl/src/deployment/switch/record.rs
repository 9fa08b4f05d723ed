//! What each host knows about the last switch. It describes all members, because their processes may be stopped.

use std::collections::BTreeMap;
use std::fmt;

use datadir::MemberRecord;
use serde::{Deserialize, Serialize};

use super::LOST_HOST;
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
    /// The stamp of the last switch that has moved etcd's data aside. Empty in a rollback if that switch has finished,
    /// because that data is outdated then.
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
        Self::for_etcd_rs(
            hosts,
            Self::newest(hosts)?.map_or(1, |last| last.number + 1),
            by_identity(hosts, facts)?,
        )
    }

    fn for_etcd_rs(hosts: &[Host], number: u64, members: BTreeMap<String, MemberFacts>) -> Outcome<Self> {
        let stamp = stamp(&hosts[0])?;
        Ok(Self {
            number,
            etcd_stamp: stamp.clone(),
            stamp,
            target: Store::EtcdRs,
            phase: Phase::Blocked,
            members,
        })
    }

    /// A switch to etcd. It takes over the swaps of an interrupted one.
    pub(super) fn rollback(
        hosts: &[Host],
        facts: Vec<MemberFacts>,
        last: Option<&Self>,
        is_unfinished: bool,
    ) -> Outcome<Self> {
        let unfinished = last.filter(|last| last.phase != Phase::Done);
        let interrupted =
            last.filter(|last| is_unfinished && (last.target, last.phase) == (Store::Etcd, Phase::Blocked));
        Ok(Self {
            number: last.map_or(1, |last| last.number + 1),
            stamp: interrupted.map_or_else(|| stamp(&hosts[0]), |last| Ok(last.stamp.clone()))?,
            etcd_stamp: unfinished.map(|last| last.etcd_stamp.clone()).unwrap_or_default(),
            target: Store::Etcd,
            phase: Phase::Blocked,
            members: by_identity(hosts, facts)?,
        })
    }

    /// The switch to etcd-rs after this rollback.
    pub(super) fn reversed(self, hosts: &[Host]) -> Outcome<Self> {
        Self::for_etcd_rs(hosts, self.number + 1, self.members)
    }

    /// The same record, which also overrules a later phase on another host.
    pub(super) fn renumbered(self) -> Self {
        Self { number: self.number + 1, ..self }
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

    pub(super) fn facts(&self, host: &Host) -> Outcome<Option<&MemberFacts>> {
        Ok(self.members.get(&identity(host)?))
    }

    /// Those of the hosts that are in the record.
    pub(super) fn known_hosts<'a>(&self, hosts: &'a [Host]) -> Outcome<Vec<MemberHost<'a>>> {
        let mut members = Vec::new();
        for host in hosts {
            let member = |facts: &MemberFacts| {
                Some(MemberHost { host, unit: facts.unit.clone()?, facts: facts.clone() })
            };
            members.extend(self.facts(host)?.and_then(member));
        }
        Ok(members)
    }

    /// Fails unless these are a majority of the record's hosts. Two majorities share a host, so they cannot finish and undo the
    /// same switch.
    pub(super) fn majority<'a>(&self, hosts: &'a [Host]) -> Outcome<Vec<MemberHost<'a>>> {
        let members = self.known_hosts(hosts)?;
        if let Some(host) =
            hosts.iter().find(|host| members.iter().all(|member| member.host.name() != host.name()))
        {
            return Err(
                host.failure("this host is not part of the unfinished switch; repeat the command without it")
            );
        } else if 2 * members.len() <= self.members.len() {
            expect_none_missing(self.missing(&members))?;
        }
        Ok(members)
    }

    /// Fails unless these are all hosts of the record.
    pub(super) fn hosts<'a>(&self, hosts: &'a [Host]) -> Outcome<Vec<MemberHost<'a>>> {
        let members = self.majority(hosts)?;
        expect_none_missing(self.missing(&members))?;
        Ok(members)
    }

    /// The members of the record that are not among these.
    pub(super) fn missing(&self, members: &[MemberHost<'_>]) -> impl Iterator<Item = &MemberRecord> {
        let all = self.members.values().map(|facts| &facts.own);
        all.filter(|own| members.iter().all(|member| member.facts.own.id != own.id))
    }
}

pub(super) fn expect_none_missing<'a>(members: impl Iterator<Item = &'a MemberRecord>) -> Outcome {
    match initial_cluster(members) {
        missing if missing.is_empty() => Ok(()),
        missing => {
            Err(Failure::error(format!("name the hosts of all members; missing: {missing}"))
                .with_hint(LOST_HOST))
        }
    }
}

fn by_identity(hosts: &[Host], facts: Vec<MemberFacts>) -> Outcome<BTreeMap<String, MemberFacts>> {
    hosts.iter().zip(facts).map(|(host, facts)| Ok((identity(host)?, facts))).collect()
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
