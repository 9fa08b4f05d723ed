//! Gives each host the target's data from the chosen stopped member, in `$scratch/new`.

use std::collections::{BTreeMap, BTreeSet};

use datadir::MemberRecord;

use super::check::LogFacts;
use super::comparison::{self, Candidate};
use super::member_host::{MemberHost, on_each};
use super::record::{Store, SwitchRecord, initial_cluster};
use super::warn;
use crate::deployment::hosts::{report, shell_word};
use crate::failure::{Failure, Outcome};
use crate::progress::ElapsedTime;

pub(super) fn convert(members: &[MemberHost<'_>], record: &SwitchRecord) -> Outcome {
    let logs = on_each(members, |member| {
        member.run(include_str!("conversion/scratch.sh"))?;
        member.log_facts(&member.scratch(""))
    })?;
    if has_never_run(members, &logs, record)? {
        report("etcd-rs has never run, so etcd continues with its own data");
        // Hard links need no space, and a full disk may be why etcd-rs did not start.
        let copy = |member: &MemberHost<'_>| {
            let old = member.aside(Store::Etcd, &record.etcd_stamp);
            member.run_with(&[("old", &old)], r#"mkdir "$scratch/new"; cp -al "$old" "$scratch/new/member""#)
        };
        return on_each(members, copy).map(drop);
    }
    let (source, log, revision) = choose(members, logs, record.target)?;
    report(format!("Converting the data of {}, whose log ends with entry {}", source.host.name(), log.index));
    let _shown = ElapsedTime::show("converting");
    match record.target {
        Store::EtcdRs => on_each(members, |member| for_etcd_rs(source, member, revision)).map(drop),
        Store::Etcd => {
            expect_same_voters(source, &log)?;
            save_snapshot(source)?;
            on_each(members, |member| for_etcd(source, member, &record.stamp)).map(drop)
        }
    }
}

/// Whether this is the rollback of a switch that has not finished, and each host still has the unused result of that switch.
fn has_never_run(
    members: &[MemberHost<'_>],
    logs: &[Result<LogFacts, String>],
    record: &SwitchRecord,
) -> Outcome<bool> {
    // A conversion keeps etcd's term. A restored log is empty, too, but has the term 0.
    let is_unused = |log: &LogFacts| log.index == 0 && log.term > 0;
    if record.target != Store::Etcd
        || record.etcd_stamp.is_empty()
        || !logs.iter().all(|log| log.as_ref().is_ok_and(is_unused))
    {
        return Ok(false);
    }
    let has_old_data = |member: &MemberHost<'_>| {
        member.test(&[("old", &member.aside(Store::Etcd, &record.etcd_stamp))], r#"[ -e "$old/snap/db" ]"#)
    };
    Ok(!on_each(members, has_old_data)?.contains(&false))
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

/// The list of members may have come from a member that lags. A majority of another list proves nothing.
fn expect_same_voters(source: &MemberHost<'_>, log: &LogFacts) -> Outcome {
    let Some(data) = &log.data else { return Ok(()) };
    let voters = || data.provenance.members.iter().filter(|member| !member.is_learner);
    let urls = |member: &MemberRecord| BTreeSet::from_iter(member.peer_urls.clone());
    if voters().map(urls).collect::<BTreeSet<_>>() == source.facts.members.iter().map(urls).collect() {
        return Ok(());
    }
    Err(source
        .host
        .failure(&format!("its data has other members, so name the hosts of {}", initial_cluster(voters()))))
}

/// Runs a script with the `$name`, the `$urls` and the `$cluster` of `member`.
fn run_for(
    host: &MemberHost<'_>,
    member: &MemberHost<'_>,
    variables: &[(&str, &str)],
    script: &str,
) -> Outcome<String> {
    let own = &member.facts.own;
    let (urls, cluster) = (own.peer_urls.join(","), initial_cluster(&member.facts.members));
    host.run_with(
        &[&[("name", &*own.name), ("urls", &*urls), ("cluster", &*cluster)], variables].concat(),
        script,
    )
}

/// Converts etcd's data for a member, into a directory in the source's `$scratch`. Returns the revision.
fn migrate(source: &MemberHost<'_>, member: &MemberHost<'_>, directory: &str) -> Outcome<i64> {
    let json = run_for(source, member, &[("directory", directory)], include_str!("conversion/migrate.sh"))?;
    let revision =
        serde_json::from_str::<serde_json::Value>(&json).ok().and_then(|json| json["revision"].as_i64());
    revision.ok_or_else(|| source.host.failure("the conversion has not printed its revision"))
}

/// The source converts for each member, because the result is smaller than etcd's files.
fn for_etcd_rs(source: &MemberHost<'_>, member: &MemberHost<'_>, committed: i64) -> Outcome {
    let is_source = std::ptr::eq(source, member);
    let name = if is_source { "new".to_owned() } else { format!("{:x}", member.facts.own.id) };
    let revision = migrate(source, member, &name)?;
    if revision < committed {
        // Its database was behind its log, so the comparison could not show this.
        let text =
            format!("its data ends with revision {revision}, but another member has reached {committed}");
        return Err(source
            .host
            .failure(&text)
            .with_hint("Repeat the command once this member has caught up."));
    } else if is_source {
        return Ok(());
    }
    // A minimal installation of RHEL has no tar.
    let list = |kind| source.run(&format!(r#"cd "$scratch/{name}"; find member -type {kind}"#));
    let new = |path: &str| shell_word(&member.scratch(&format!("new/{path}")));
    member.run(&format!("mkdir -p {}", list('d')?.lines().map(new).collect::<Vec<_>>().join(" ")))?;
    list('f')?.lines().try_for_each(|file| {
        source.host.copy_to(&shell_word(&source.scratch(&format!("{name}/{file}"))), member.host, &new(file))
    })
}

fn save_snapshot(source: &MemberHost<'_>) -> Outcome {
    // What etcdutl has restored keeps etcd's format until the member starts.
    let save = if source.test(&[], r#"[ -d "$data/member/snap" ]"#)? {
        migrate(source, source, "converted")?;
        r#"etcd-rs-utl snapshot save "$scratch/converted""#
    } else {
        r#"with_log etcd-rs-utl snapshot save "$data""#
    };
    source.run(&format!(r#"export TMPDIR="$scratch"; {save} "$scratch/snapshot.db""#)).map(drop)
}

fn for_etcd(source: &MemberHost<'_>, member: &MemberHost<'_>, stamp: &str) -> Outcome {
    if !std::ptr::eq(source, member) {
        let [from, to] = [source, member].map(|host| shell_word(&host.scratch("snapshot.db")));
        source.host.copy_to(&from, member.host, &to)?;
    }
    let tool = member.unit.restore_tool.to_string_lossy();
    run_for(member, member, &[("tool", &tool), ("token", stamp)], include_str!("conversion/restore.sh"))
        .map(drop)
}
