//! Chooses the stopped member whose data counts, and gives each host the target's data from it, in `$scratch/new`.

use std::collections::BTreeMap;

use super::check::LogFacts;
use super::comparison::{self, Candidate};
use super::member_host::{MemberHost, on_each};
use super::record::{Store, SwitchRecord, initial_cluster};
use super::warn;
use crate::deployment::hosts::{report, shell_word};
use crate::failure::{Failure, Outcome};
use crate::progress::ElapsedTime;

pub(super) fn convert(members: &[MemberHost<'_>], record: &SwitchRecord) -> Outcome {
    let ends = on_each(members, log_end)?;
    if record.target == Store::Etcd && ends.iter().all(|end| end.as_ref().is_ok_and(|end| end.index == 0)) {
        report("etcd-rs has never run, so etcd continues with its own data");
        // Hard links need no space, and a full disk may be why etcd-rs did not start.
        let copy = |member: &MemberHost<'_>| {
            let old = member.aside(Store::Etcd, &record.etcd_stamp);
            member.run_with(&[("old", &old)], r#"mkdir "$scratch/new"; cp -al "$old" "$scratch/new/member""#)
        };
        return on_each(members, copy).map(drop);
    }
    let (source, end, _) = choose(members, ends, record.target)?;
    report(format!("Converting the data of {}, whose log ends with entry {}", source.host.name(), end.index));
    let _shown = ElapsedTime::show("converting");
    match record.target {
        Store::EtcdRs => on_each(members, |member| for_etcd_rs(source, member)).map(drop),
        Store::Etcd => {
            source.run(r#"TMPDIR=$scratch etcd-rs-utl snapshot save "$data" "$scratch/snapshot.db""#)?;
            on_each(members, |member| for_etcd(source, member, &record.stamp)).map(drop)
        }
    }
}

/// Returns the source, its log, and the revision that its data must reach.
fn choose<'a>(
    members: &'a [MemberHost<'a>],
    logs: Vec<Result<LogFacts, String>>,
    target: Store,
) -> Outcome<(&'a MemberHost<'a>, LogFacts, i64)> {
    let (mut readable, mut candidates) = (Vec::new(), Vec::new());
    for (member, log) in members.iter().zip(logs) {
        match log {
            Ok(log) => {
                readable.push(member);
                candidates.push(Candidate { name: member.host.name(), log, hashes: BTreeMap::new() });
            }
            Err(error) => warn(member.host.name(), &error),
        }
    }
    let wanted = candidates.iter().map(|candidate| candidate.wanted_revisions(&candidates));
    let wanted: Vec<_> = readable.iter().zip(wanted).collect();
    let hashes = on_each(&wanted, |(member, revisions)| {
        let mut hashes = BTreeMap::new();
        for revision in revisions {
            let script =
                format!(r#"TMPDIR=$scratch etcd-rs-utl hashkv "$data" --rev={revision} --write-out=json"#);
            let response = member.host.try_run(&member.script(&[], &script))?;
            hashes.extend(serde_json::from_str(&response.stdout).ok().map(|hash| (*revision, hash)));
        }
        Ok(hashes)
    })?;
    candidates.iter_mut().zip(hashes).for_each(|(candidate, hashes)| candidate.hashes = hashes);
    let choice = comparison::choose(&candidates, members.len()).map_err(|error| {
        let section =
            if target == Store::Etcd { "Roll back to etcd" } else { "Convert a multi-member cluster" };
        Failure::error(error).with_hint(format!(
            "Choose the member whose data counts, and follow \"{section}\" in migration.md."
        ))
    })?;
    choice.warnings.iter().for_each(|warning| warn("", warning));
    Ok((readable[choice.source], candidates.swap_remove(choice.source).log, choice.revision))
}

/// Also creates `$scratch`. The inner error says why the log cannot be read.
fn log_end(member: &MemberHost<'_>) -> Outcome<Result<LogFacts, String>> {
    let script = r#"mkdir "$scratch"; TMPDIR=$scratch etcd-rs-utl migrate-from-etcd --check --whole-log "$data" --write-out=json"#;
    let response = member.host.try_run(&member.script(&[], script))?;
    Ok(serde_json::from_str(&response.stdout).map_err(|_| response.stderr))
}

/// The flags that describe a member and its cluster.
fn cluster_flags(member: &MemberHost<'_>) -> String {
    let (own, cluster) = (&member.facts.own, initial_cluster(&member.facts.members));
    let [name, urls, cluster] = [&own.name, &own.peer_urls.join(","), &cluster].map(|text| shell_word(text));
    format!("--name={name} --initial-advertise-peer-urls={urls} --initial-cluster={cluster}")
}

/// A file in a member's `$scratch`, as a word of a shell.
fn in_scratch(member: &MemberHost<'_>, file: &str) -> String {
    shell_word(&member.facts.data_dir.join("switch.tmp").join(file).to_string_lossy())
}

/// The source converts for each member, because the result is smaller than etcd's files.
fn for_etcd_rs(source: &MemberHost<'_>, member: &MemberHost<'_>) -> Outcome {
    let is_source = std::ptr::eq(source, member);
    let name = if is_source { "new".to_owned() } else { format!("{:x}", member.facts.own.id) };
    // The new directory must not lie inside the old one, which this link takes out of the data directory.
    source.run(&format!(
        r#"mkdir "$scratch/old-{name}" && ln -s ../../member "$scratch/old-{name}/member"
        etcd-rs-utl migrate-from-etcd "$scratch/old-{name}" --whole-log --data-dir="$scratch/{name}" {}"#,
        cluster_flags(member)
    ))?;
    if is_source {
        return Ok(());
    }
    // A minimal installation of RHEL has no tar.
    let list = |kind| source.run(&format!(r#"cd "$scratch/{name}"; find member -type {kind}"#));
    let new = |path: &str| in_scratch(member, &format!("new/{path}"));
    member.run(&format!("mkdir -p {}", list('d')?.lines().map(new).collect::<Vec<_>>().join(" ")))?;
    list('f')?.lines().try_for_each(|file| {
        source.host.copy_to(&in_scratch(source, &format!("{name}/{file}")), member.host, &new(file))
    })
}

/// A new token gives new IDs. With the old ones, clients such as Patroni would take etcd's first term for that of a stale member.
fn for_etcd(source: &MemberHost<'_>, member: &MemberHost<'_>, stamp: &str) -> Outcome {
    if !std::ptr::eq(source, member) {
        source.host.copy_to(
            &in_scratch(source, "snapshot.db"),
            member.host,
            &in_scratch(member, "snapshot.db"),
        )?;
    }
    member.run(&format!(
        r#"ETCDCTL_API=3 {} snapshot restore "$scratch/snapshot.db" --data-dir="$scratch/new" --initial-cluster-token={} {}"#,
        shell_word(&member.unit.restore_tool.to_string_lossy()),
        shell_word(stamp),
        cluster_flags(member)
    ))
    .map(drop)
}
