//! `backup list` and `backup verify`: what a backup can restore, by its names and by its contents.

use backup::{Range, Store, times};
use serde_json::{Value, json};

use super::{counted, flags, point_json};
use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::go::printable;
use crate::output::err_line;
use crate::printer::{Format, si};
use crate::signals::Signals;

pub(super) static LIST: Command =
    Command::new("list", "<location>", "Lists the times and revisions that can be restored", run!(list))
        .long("The command reads only the names of the objects. `backup verify` reads their contents.")
        .flags(&flags::LIST);

pub(super) static VERIFY: Command =
    Command::new("verify", "[options] <location>", "Checks every object of a backup", run!(verify))
        .long(
            "Loads each snapshot, applies the changes after it, and compares the result with\n\
             the hashes that the source reported. Fails if an object is damaged, missing or\n\
             foreign, or needs another key.",
        )
        .flags(&flags::VERIFY);

async fn list(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let location = super::location(&parsed)?;
    let catalog = Store::open(location)?.catalog().await?;
    let ranges = catalog.ranges();
    let problems = catalog.problems();
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    if session.format() == Format::Json {
        let gaps = (0..ranges.len()).filter_map(|index| gap_before(&ranges, index));
        let gaps: Vec<Value> = gaps.map(|(from, to)| json!({ "from": from, "to": to })).collect();
        let ranges: Vec<Value> = ranges.iter().map(range_json).collect();
        return say(
            json!({ "ranges": ranges, "gaps": gaps, "problems": problems, "foreign": catalog.strays() })
                .to_string(),
        );
    }
    for (index, Range { from, to, snapshots, bytes, .. }) in ranges.iter().enumerate() {
        if let Some((from, to)) = gap_before(&ranges, index) {
            say(format!("{from} to {to}  gap"))?;
        }
        let times = [from, to].map(|point| times::format(point.time));
        let snapshots = counted(snapshots, "snapshot");
        let revisions = format!("revisions {} to {}", from.revision, to.revision);
        say(format!(
            "{}  {revisions}  chain {}  {snapshots}  {}",
            times.join(" to "),
            from.chain,
            si(*bytes)
        ))?;
    }
    if ranges.is_empty() {
        err_line(format!("There is nothing to restore in {}", printable(location.as_bytes())));
    }
    problems.iter().for_each(|problem| err_line(format!("Warning: {problem}")));
    if let [first, ..] = catalog.strays() {
        let count = counted(catalog.strays().len(), "foreign object");
        err_line(format!("Warning: ignored {count}, such as {}", printable(first.as_bytes())));
    }
    Ok(())
}

/// The times between the earlier ranges and this one.
fn gap_before(ranges: &[Range], index: usize) -> Option<(String, String)> {
    let from = ranges[..index].iter().map(|range| range.to.time).max()?;
    let to = ranges[index].from.time;
    (from < to).then(|| (times::format(from), times::format(to)))
}

fn range_json(range: &Range) -> Value {
    let from = point_json(&range.from);
    let to = point_json(&range.to);
    let cluster = range.from.chain.cluster;
    json!({ "from": from, "to": to, "cluster_id": cluster, "snapshots": range.snapshots, "bytes": range.bytes })
}

async fn verify(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let (_temporary, backup) = super::open(&parsed, std::env::temp_dir())?;
    let found =
        super::with_progress(&backup, &mut Signals::listen()?, backup.verify(parsed.get("chain"))).await?;
    if session.format() == Format::Json {
        let objects = found.objects;
        let bytes = found.bytes;
        let hashes = found.hashes;
        let newest = found.newest.as_ref().map(point_json);
        let problems = &found.problems;
        say(json!({ "objects": objects, "bytes": bytes, "hashes": hashes, "newest": newest, "problems": problems }).to_string())?;
    } else {
        found.problems.iter().try_for_each(|problem| say(crate::go::printable_lines(problem.as_bytes())))?;
        let objects = counted(found.objects, "object");
        let bytes = si(found.bytes);
        say(format!(
            "Checked {objects} ({bytes}), and compared {} with the source's",
            counted(found.hashes, "HashKV result")
        ))?;
        say(found.newest.map_or_else(
            || "Nothing can be restored".to_owned(),
            |point| format!("The newest point is {point}"),
        ))?;
    }
    if found.incomparable_hashes > 0 {
        err_line(format!(
            "Warning: could not compare {}, because the source is an etcd that was restored with --bump-revision",
            counted(found.incomparable_hashes, "HashKV result")
        ));
    } else if found.hashes + found.snapshots == 0 && found.problems.is_empty() {
        err_line(
            "Warning: the backup has neither a HashKV nor a second snapshot to compare the changes with",
        );
    }
    match found.problems.len() {
        0 => Ok(()),
        count => Err(Failure::error(format!("the backup has {}", counted(count, "problem")))),
    }
}
