//! Turns the flags into one verified point of the backup, and compares that point with the members' data.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use backup::times;
use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use ctl::progress::ElapsedTime;
use serde_json::Value;

use super::record::RestoreRecord;
use crate::deployment::hosts::{
    Census, ClusterHost, MEMBER, REQUEST, SavedPoint, as_service, report, saved_ends, scratch_directory,
    shell_word,
};
use crate::deployment::init::quoted;

/// A running backup observes the cluster each second. A longer distance to its last observation is a gap.
const GAP_MILLIS: i64 = 10_000;
/// The revision of an empty store.
const EMPTY_REVISION: i64 = 1;

/// The point that the command line asks for.
#[derive(Debug)]
pub(super) struct Choice {
    /// The flags, as words of a shell.
    pub(super) flags: String,
    time: Option<String>,
    revision: Option<i64>,
    chain: Option<String>,
    /// A relative time counts from here. Logins and locks must not move it towards the damage.
    started: Instant,
}

/// The newest data on any member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NewestData {
    None,
    /// A stopped member does not tell its cluster.
    Known {
        revision: i64,
        cluster: Option<u64>,
    },
    Unreadable,
}

impl Choice {
    pub(super) fn parse(parsed: &Parsed) -> Result<Self> {
        let text = |name| parsed.get(name).map(|value| value.trim().to_owned());
        let time = text("to-time");
        let chain = text("chain");
        let revision = parsed.is_set("to-revision").then(|| parsed.int("to-revision"));
        match (&time, revision) {
            (Some(_), Some(_)) => return Err(Failure::bad_args("give either --to-time or --to-revision")),
            (_, Some(..=0)) => return Err(Failure::bad_args("--to-revision must be at least 1")),
            (Some(time), _) => drop(parse_time(time, times::now())?),
            _ => {}
        }
        let values = [
            ("to-time", time.clone()),
            ("to-revision", revision.map(|revision| revision.to_string())),
            ("chain", chain.clone()),
        ];
        let flags = values
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name} {}", quoted(Path::new(&value?)))));
        Ok(Self {
            flags: flags.collect::<Vec<_>>().join(" "),
            time,
            revision,
            chain,
            started: Instant::now(),
        })
    }

    /// Replays the point on the first host, whose member will restore it. `last_number` is the request number in
    /// the last record.
    pub(super) fn verify(
        &self,
        hosts: &[ClusterHost],
        census: &Census,
        last_number: u64,
        directory: &str,
    ) -> Result<RestoreRecord> {
        let host = &hosts[0];
        let settings = MEMBER.settings(&hosts[0])?;
        let now = host.now()? - i64::try_from(self.started.elapsed().as_millis()).unwrap_or(0);
        let own_location = variable(&settings, "ETCD_BACKUP_LOCATION");
        let time = self.time.as_deref().map(|text| parse_time(text, now)).transpose()?;
        if let Some(time) = time.filter(|time| *time > now + times::SKEW_MILLIS) {
            let time = times::format(time);
            return Err(Failure::bad_args(format!(
                "--to-time is {time}, in the future; a time without a zone is UTC"
            )));
        }
        let source = settings.get("ETCD_RESTORE_FROM").map(String::as_str);
        let list = |host: &ClusterHost, location| {
            saved_ends(host, &MEMBER.settings(host)?, location)?.map_err(|error| host.failure(&error))
        };
        // Each member lists the backup before it gives up its data.
        hosts[1..].iter().try_for_each(|host| list(host, own_location).map(drop))?;
        let export = |time, revision, chain| {
            export(host, &settings, source.unwrap_or(own_location), (time, revision, chain))
        };
        let mut exported = export(time, self.revision, self.chain.clone())?;
        // After the end of the backup, only the members' data shows whether a time has later writes.
        if source.is_none()
            && let Some((revision, chain)) = exported.as_ref().err().and_then(|error| point_before_end(error))
        {
            exported = export(None, Some(revision), Some(chain))?;
        }
        let exported = exported.map_err(|error| host.failure(&error).with_hint("Nothing was changed."))?;
        let own_ends = list(host, own_location)?;
        let source_ends = source.map(|source| list(host, source)).transpose()?;
        let ends = source_ends.as_ref().unwrap_or(&own_ends);
        let cluster = |chain: &str| ends.iter().find(|end| end.chain == chain).map(|end| end.cluster);
        let point = SavedPoint::parse(&exported["point"], cluster)
            .ok_or_else(|| host.failure("cannot read the point"))?;
        let text = format!("revision {} of {}", point.revision, times::format(point.time));
        report(format!("The backup has {text}. Keys at that point: {}", exported["keys"]));

        // A restore from another cluster's backup discards this cluster's data on purpose.
        if self.revision.is_none() && source.is_none() {
            let gap = gap(&point, ends, time, self.chain.is_some(), newest_data(hosts, census)?);
            if let Some(gap) = gap {
                let SavedPoint { revision, chain, .. } = &point;
                return Err(Failure::error(gap).with_hint(format!(
                    "Nothing was changed. To restore that older point, run:\n  \
                     etcd-rs-utl restore {directory} --to-revision {revision} --chain {chain}"
                )));
            }
        }
        let live = census
            .members
            .iter()
            .filter_map(|member| member.status.as_ref().ok().map(|status| status.cluster));
        let mut numbers: Vec<u64> =
            live.chain(own_ends.iter().map(|end| end.cluster)).map(server::request_number).collect();
        for host in hosts {
            let request = MEMBER.settings(host)?.remove(REQUEST).unwrap_or_default();
            numbers.extend(request.split('@').next().and_then(|number| number.parse::<u64>().ok()));
        }
        let number = numbers.into_iter().fold(last_number, u64::max) + 1;
        let SavedPoint { cluster, revision, chain, .. } = point;
        let request = format!("{number}@to-revision={revision}@chain={chain}");
        Ok(RestoreRecord {
            flags: self.flags.clone(),
            number,
            request,
            point: text,
            cluster,
            revision,
            finished: None,
            is_backed_up: false,
        })
    }
}

/// Exports the point of a time, a revision and a chain. The inner error says why the host cannot.
fn export(
    host: &ClusterHost,
    settings: &BTreeMap<String, String>,
    location: &str,
    (time, revision, chain): (Option<i64>, Option<i64>, Option<String>),
) -> Result<Result<Value, String>> {
    let flags = [
        ("key-file", settings.get("ETCD_BACKUP_KEY_FILE").cloned()),
        ("to-time", time.map(times::format)),
        ("to-revision", revision.map(|revision| revision.to_string())),
        ("chain", chain),
    ];
    let flags: String = flags
        .into_iter()
        .filter_map(|(name, value)| Some(format!(" --{name}={}", shell_word(&value?))))
        .collect();
    let export =
        as_service(settings, &format!("export {} \"$scratch/point.db\"{flags}", shell_word(location)));
    let _shown = ElapsedTime::show("replaying the backup");
    let response = host.try_run_job(&format!("{}{export}", scratch_directory(settings)))?;
    for warning in response.stderr.lines().filter(|line| line.starts_with("Warning: users")) {
        report(warning);
    }
    let error = response.stderr.split_once("Error: ").map_or(&*response.stderr, |(_, error)| error);
    Ok(serde_json::from_str(&response.stdout).map_err(|_| error.to_owned()))
}

/// The revision and the chain that an export names if its time is after the end of the backup.
fn point_before_end(error: &str) -> Option<(i64, String)> {
    let flags = error.split_once("is unknown: the backup ends at ")?.1.split_once("--to-revision ")?.1;
    let (revision, rest) = flags.split_once(" --chain ")?;
    Some((revision.parse().ok()?, rest.split_whitespace().next()?.to_owned()))
}

fn parse_time(text: &str, now: i64) -> Result<i64> {
    times::parse(text, now).map_err(|error| Failure::bad_args(format!("--to-time: {error}")))
}

fn variable<'a>(settings: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    settings.get(name).map_or("", String::as_str)
}

/// Why the point is older than what the operator has asked for, if the members have later writes. `time` is `None` for the
/// newest point.
fn gap(
    point: &SavedPoint,
    ends: &[SavedPoint],
    time: Option<i64>,
    has_chain: bool,
    data: NewestData,
) -> Option<String> {
    let higher = ends.iter().filter(|end| end.revision > point.revision && end.time < point.time);
    if let Some(SavedPoint { revision, chain, .. }) = higher.max_by_key(|end| end.time)
        && time.is_none()
        && !has_chain
        && server::request_number(point.cluster) == 0
    {
        return Some(format!(
            "the revision went back, so the backup may have saved a cluster that had lost its data. For the state before \
             that, add --to-revision {revision} --chain {chain}"
        ));
    }
    let is_end = ends.iter().all(|end| end.chain != point.chain || end.revision <= point.revision);
    // The next upload may still bring writes from the second after the backup's end.
    let tolerance = if is_end { 1000 } else { GAP_MILLIS };
    if time.is_some_and(|time| time - point.time <= tolerance) {
        return None;
    }
    let later = match data {
        NewestData::Unreadable => "a member may have later writes, but its data cannot be read".to_owned(),
        NewestData::Known { revision, cluster } => {
            let saved =
                if cluster.is_none_or(|id| id == point.cluster) { point.revision } else { EMPTY_REVISION };
            (revision > saved).then(|| format!("the members have later writes, up to revision {revision}"))?
        }
        NewestData::None => return None,
    };
    let end = times::format(point.time);
    Some(match time {
        Some(time) => {
            format!("the backup has nothing between {end} and {}, and {later}", times::format(time))
        }
        None => format!("the backup ends at {end}, and {later}"),
    })
}

fn newest_data(hosts: &[ClusterHost], census: &Census) -> Result<NewestData> {
    if let Some(status) = census.serving() {
        return Ok(NewestData::Known { revision: status.revision, cluster: Some(status.cluster) });
    }
    let mut newest = NewestData::None;
    for (host, member) in hosts.iter().zip(&census.members) {
        newest = newest.max(match &member.status {
            Ok(status) => NewestData::Known { revision: status.revision, cluster: Some(status.cluster) },
            Err(_) => stored_data(host)?,
        });
    }
    Ok(newest)
}

/// A member that waits for a quorum answers no query, and keeps its data directory locked.
fn stored_data(host: &ClusterHost) -> Result<NewestData> {
    let _shown = ElapsedTime::show("reading a member's data");
    let response = host.try_run_job(&format!(
        "{}[ -d \"$data/member/state\" ] || exit 0
        TMPDIR=$scratch etcd-rs-utl snapshot status \"$data\" --timeout=1s --write-out=json",
        scratch_directory(&MEMBER.settings(host)?)
    ))?;
    let revision =
        serde_json::from_str::<Value>(&response.stdout).ok().and_then(|json| json["revision"].as_i64());
    Ok(match revision {
        Some(revision) => NewestData::Known { revision, cluster: None },
        None if response.is_success || response.stderr.contains("contains no usable data") => {
            NewestData::None
        }
        None => NewestData::Unreadable,
    })
}

/// What a restore does to the data that the members have now.
pub(super) fn consequences(record: &RestoreRecord, hosts: &[ClusterHost], census: &Census) -> Result<String> {
    let point = record.revision;
    let mut text = match newest_data(hosts, census)? {
        NewestData::None => "No member has data in place, so this run discards nothing.".to_owned(),
        NewestData::Unreadable => {
            format!("The restore discards all revisions after {point}. Their number is unknown.")
        }
        NewestData::Known { revision, cluster: Some(cluster) } if cluster != record.cluster => {
            format!(
                "The members' data is from another restore or cluster. The restore discards it, up to revision {revision}."
            )
        }
        NewestData::Known { revision, .. } => match revision - point {
            ..=0 => "The members have no later revision, so the restore discards none.".to_owned(),
            1 => "The restore discards 1 revision, and all writes from now on.".to_owned(),
            count => format!("The restore discards {count} revisions, and all writes from now on."),
        },
    };
    text += "\nUsers, roles and passwords also return to that point. Delete again each user that you have deleted since.";
    for name in census.voters.iter().filter(|name| hosts.iter().all(|host| host.name() != *name)) {
        text += &format!("\nThe directory lacks the voter {name}. Make sure that it stays stopped.");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVE: NewestData = NewestData::Known { revision: 20, cluster: Some(7) };

    fn point(chain: &str, revision: i64, seconds: i64) -> SavedPoint {
        SavedPoint { cluster: 7, chain: chain.to_owned(), revision, time: seconds * 1000 }
    }

    #[test]
    fn a_gap_needs_a_time_without_a_backup_and_later_writes() {
        let idle = NewestData::Known { revision: 10, cluster: Some(7) };
        let other = NewestData::Known { revision: 5, cluster: Some(8) };
        // The point has revision 10, from second 100.
        for (end, seconds, is_uncovered) in [
            (10, None, true),
            (10, Some(101), false),
            (10, Some(102), true),
            (15, Some(110), false),
            (15, Some(111), true),
        ] {
            let data = [
                (LIVE, true),
                (other, true),
                (NewestData::Unreadable, true),
                (idle, false),
                (NewestData::None, false),
            ];
            for (data, is_later) in data {
                let time = seconds.map(|seconds| seconds * 1000);
                let found = gap(&point("a", 10, 100), &[point("a", end, 200)], time, false, data);
                assert_eq!(found.is_some(), is_uncovered && is_later, "{end} {seconds:?} {data:?}");
            }
        }
    }

    #[test]
    fn the_newest_point_is_suspect_if_the_revision_went_back() {
        let ends = [point("a", 50, 90), point("b", 10, 100)];
        let found = |has_chain| gap(&ends[1], &ends, None, has_chain, NewestData::None);
        assert!(found(false).unwrap().ends_with("--to-revision 50 --chain a"));
        assert_eq!(found(true), None);
    }
}
