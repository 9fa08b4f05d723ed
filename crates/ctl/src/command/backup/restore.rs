//! `backup export` and `backup restore-keys`: the state of one point as a snapshot, or as writes to a cluster.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::time::Duration;

use backup::{Backup, KeyOptions, KeyOutcome, Keys, RestoreOptions, Restored, Store, Target, times};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use super::command_line::{repeated, shell_word};
use super::prefixes::{self, Selection};
use super::{counted, flags, meanwhile, point_json, with_progress};
use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::files::{self, PartFile};
use crate::flags::Parsed;
use crate::go;
use crate::output::err_line;
use crate::printer::{Format, si};
use crate::progress::Progress;
use crate::signals::Signals;

pub(super) static EXPORT: Command = Command::new(
    "export",
    "[options] <location> <file>",
    "Exports a point in time as a snapshot",
    run!(export),
)
.long(
    "The file is an ordinary snapshot with keys, leases, users and quotas, which\n\
             etcd-rs-utl and etcdutl restore. Without --to-time or --to-revision it has the\n\
             newest saved state. It has neither alarms nor the v2 store of etcd, and leases\n\
             restart with their full TTL. The replay needs memory for a key index, as a member does.\n\
             \n\
             Example: etcd-rs-ctl backup export s3://bucket/prod --key-file backup.key --to-time 10m out.db",
)
.flags(&flags::EXPORT);

pub(super) static KEYS: Command = Command::new(
    "restore-keys",
    "[options] <location>",
    "Restores the keys of prefixes to a point in time, in a running cluster",
    run!(restore_keys),
)
.long(
    "Shows what would change, and writes only with --yes. Each key gets a new revision,\n\
     and is left out if another client changes it meanwhile or its lease has ended.\n\
     If a prefix selects no key, the command fails, and writes nothing.\n\
     \n\
     Example: etcd-rs-ctl backup restore-keys s3://bucket/prod --to-time 10m --prefix app/",
)
.flags(&flags::RESTORE_KEYS);

/// How far `--bump-revision` goes beyond the highest revision of the backup. The cluster may have run on without it.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// A backup that runs saves an idle cluster every ten minutes.
const IDLE_DISTANCE_MILLIS_MAX: i64 = 11 * 60_000;
/// A larger file is not read to see whether it is a key file.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// Each outcome that is listed, with its field in JSON and its word in a line.
const OUTCOMES: [(KeyOutcome, &str, &str); 7] = [
    (KeyOutcome::Created, "created", "create"),
    (KeyOutcome::Updated, "updated", "update"),
    (KeyOutcome::Deleted, "deleted", "delete"),
    (KeyOutcome::Newer, "newer", "keep (did not exist then)"),
    (KeyOutcome::LeaseEnded, "lease_ended", "leave out (its lease has ended)"),
    (KeyOutcome::Conflict, "conflict", "leave out (changed meanwhile)"),
    (KeyOutcome::TooLarge, "too_large", "leave out (too large for a transaction)"),
];

fn options(parsed: &Parsed) -> Result<RestoreOptions> {
    let mut options = RestoreOptions::default();
    options.chain = parsed.get("chain").map(str::to_owned);
    options.skip_hash_check = parsed.on("skip-hash-check");
    options.target =
        match (parsed.get("to-time"), parsed.is_set("to-revision").then(|| parsed.int("to-revision"))) {
            (Some(_), Some(_)) => return Err(Failure::bad_args("give either --to-time or --to-revision")),
            (None, Some(..=0)) => return Err(Failure::bad_args("--to-revision must be at least 1")),
            (None, Some(revision)) => Target::Revision(revision),
            (Some(text), None) if text.trim() != "now" => Target::Time(time(text)?),
            (_, None) => Target::Latest,
        };
    Ok(options)
}

/// Reads `--to-time`, and says how it was understood.
fn time(text: &str) -> Result<i64> {
    let now = times::now();
    let time = times::parse(text, now).map_err(|error| Failure::bad_args(format!("--to-time: {error}")))?;
    if time > now + times::SKEW_MILLIS {
        let ahead = span(time - now);
        let time = times::format(time);
        return Err(Failure::bad_args(format!(
            "--to-time is {time}, {ahead} in the future; a time without a zone is UTC"
        )));
    }
    err_line(format!("--to-time is {}, {} ago", times::format(time), span(now.saturating_sub(time))));
    Ok(time)
}

/// A number of milliseconds, as whole seconds.
fn span(millis: i64) -> go::Duration {
    Duration::from_secs(millis.max(0).unsigned_abs() / 1000).into()
}

async fn restore(backup: &Backup, options: &RestoreOptions, signals: &mut Signals) -> Result<Restored> {
    let restored = with_progress(backup, signals, Box::pin(backup.restore(options))).await?;
    let revision = restored.point().revision;
    let highest = restored.highest_revision();
    if options.target == Target::Latest && options.chain.is_none() && highest > revision {
        err_line(format!(
            "Warning: the newest state has revision {revision}, but an earlier chain reaches {highest}. If the cluster \
             lost its data, choose a point before that; see `backup list`"
        ));
    }
    let distance = times::now() - restored.point().time;
    if options.target == Target::Latest && distance > IDLE_DISTANCE_MILLIS_MAX {
        err_line(format!(
            "Warning: the newest point is {} old; later changes are not in the backup",
            span(distance)
        ));
    }
    Ok(restored)
}

async fn export(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 2)?;
    let options = options(&parsed)?;
    let path = files::output_path(&parsed.positionals[1])?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    check_destination(&parsed, &path, directory)?;
    let (_temporary, backup) = super::open(&parsed, directory.to_owned())?;
    let part = PartFile::create(&path).await?;
    let mut signals = Signals::listen()?;
    let restored = restore(&backup, &options, &mut signals).await?;
    let point = restored.point();
    let keys = restored.keys();
    let stale_users = restored.stale_users();
    let bump = restored.highest_revision().saturating_sub(point.revision).saturating_add(BUMP_MARGIN);
    let bump = bump.max(restored.revisions_behind_clock());
    let bytes = with_progress(&backup, &mut signals, restored.write(part.file().try_clone()?)).await?;
    part.finish()?;
    if let Some(time) = stale_users.map(times::format) {
        err_line(format!(
            "Warning: users and roles are those of {time}; no snapshot up to this point has their next change"
        ));
    }
    if session.format() == Format::Json {
        return say(
            json!({ "point": point_json(&point), "keys": keys, "bytes": bytes, "bump_revision": bump })
                .to_string(),
        );
    }
    let name = shell_word(
        &[if path.to_string_lossy().starts_with('-') { "./" } else { "" }.as_bytes(), &parsed.positionals[1]]
            .concat(),
    );
    say(format!("Exported {point} to {name}: {}, {}", counted(keys, "key"), si(bytes)))?;
    say("Restore this same file on every host, with the member's --name, --data-dir and cluster flags:")?;
    say(format!("  etcd-rs-utl snapshot restore {name} --bump-revision {bump} --mark-compacted"))
}

/// Refuses an export that would replace a directory or a key file, or put plain data among the objects.
fn check_destination(parsed: &Parsed, path: &Path, directory: &Path) -> Result {
    if path.is_dir() {
        return Err(Failure::bad_args(format!("{} is a directory; export to a file", path.display())));
    }
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    for file in [path, part.as_ref()] {
        if file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() < KEY_FILE_BYTES_MAX)
            && Keys::read(file).is_ok()
        {
            return Err(Failure::bad_args(format!(
                "{} is a key file; export to another file",
                file.display()
            )));
        }
    }
    let store = Store::open(super::location(parsed)?)?.directory();
    if store.is_some_and(|store| directory.canonicalize().is_ok_and(|path| path.starts_with(store))) {
        return Err(Failure::bad_args(format!(
            "{} is inside the backup; export to another directory",
            path.display()
        )));
    }
    Ok(())
}

async fn restore_keys(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let given_prefixes = prefixes::given(&parsed)?;
    let options = options(&parsed)?;
    let writes = parsed.on("yes");
    let mut since = parsed.is_set("unchanged-since").then(|| parsed.int("unchanged-since"));
    let is_guarded = writes || since.is_some();
    let client = session.connect().await?;
    let mut selections = Vec::new();
    for prefix in given_prefixes {
        let mut keys = KeyOptions::new(prefix);
        keys.write = writes;
        keys.delete_newer = parsed.on("delete-newer");
        keys.timeout = session.globals.command_timeout();
        // This read comes first, because its revision protects all later writes.
        let first = session.within(client.get(keys.prefix.clone()).prefix().limit(1).keys_only()).await?;
        let seen = *since.get_or_insert(first.header.unwrap_or_default().revision);
        if is_guarded {
            keys.unchanged_since = seen;
            meanwhile::note_existing(&session, &client, &mut keys).await?;
        }
        selections.push(Selection { options: keys, has_live_keys: !first.kvs.is_empty() });
    }
    let seen = since.unwrap_or_default();
    let (_temporary, backup) = super::open(&parsed, std::env::temp_dir())?;
    let mut signals = Signals::listen()?;
    let restored = restore(&backup, &options, &mut signals).await?;
    prefixes::expect_keys(&selections, &restored)?;
    let mut selected = prefixes::disjoint(selections);
    for keys in selected.iter_mut().filter(|_| is_guarded) {
        tokio::select! {
            noted = Box::pin(meanwhile::note_deleted(&session, &client, keys)) => noted?,
            () = signals.next() => return Err(Failure::interrupted("interrupted")),
        }
    }

    let is_json = session.format() == Format::Json;
    let mut counts = BTreeMap::<KeyOutcome, u64>::new();
    let mut listed = Vec::new();
    let mut shown = Progress::new();
    let mut report = |key: &[u8], outcome| {
        *counts.entry(outcome).or_default() += 1;
        match OUTCOMES.iter().find(|(known, ..)| *known == outcome) {
            Some(_) if is_json => listed.push((outcome, BASE64.encode(key))),
            Some((.., word)) => {
                shown.hide();
                // A closed pipe must not end the writes halfway. The summary reports it.
                drop(say(format!("{word} {}", go::quote(key))));
            }
            None => {}
        }
        shown.show(None, || format!("{} compared", counted(counts.values().sum::<u64>(), "key")));
    };
    let restoring = async {
        for keys in &selected {
            restored.restore_keys(&client, keys, &mut report).await?;
        }
        Ok::<_, Failure>(())
    };
    let result = tokio::select! {
        result = Box::pin(restoring) => result,
        () = signals.next() => Err(Failure::interrupted("interrupted")),
    };
    shown.hide();

    let count = |outcome| counts.get(&outcome).copied().unwrap_or(0);
    let point = restored.point();
    let unchanged = count(KeyOutcome::Unchanged);
    let command = |yes: &str| {
        let flags =
            format!("--to-revision {} --chain {} --unchanged-since {seen}{yes}", point.revision, point.chain);
        repeated(std::env::args_os().map(std::ffi::OsString::into_vec), &flags)
    };
    if is_json {
        let mut json = json!({ "point": point_json(&point), "written": writes, "unchanged": unchanged });
        json["unchanged_since"] = seen.into();
        for (outcome, field, _) in OUTCOMES {
            json[field] =
                listed.iter().filter(|(known, _)| *known == outcome).map(|(_, key)| key.as_str()).collect();
        }
        say(json.to_string())?;
    } else {
        let changes = count(KeyOutcome::Created) + count(KeyOutcome::Updated) + count(KeyOutcome::Deleted);
        let verb = if writes { "Changed" } else { "Would change" };
        say(format!("{verb} {} to {point}; {unchanged} unchanged", counted(changes, "key")))?;
        if !writes && changes > 0 && result.is_ok() {
            say(format!(
                "Nothing was written. To write this, add --yes --unchanged-since {seen}, with --to-revision {} --chain {} \
                 as the point.",
                point.revision, point.chain
            ))?;
            err_line(format!("  {}", command(" --yes")));
        }
    }
    let hint = || match writes {
        true => {
            format!("Writes in flight may have changed more keys. To continue, run:\n  {}", command(" --yes"))
        }
        false => format!("To continue, run:\n  {}", command("")),
    };
    result.map_err(|failure| failure.with_hint(hint()))?;
    match count(KeyOutcome::Conflict) + count(KeyOutcome::TooLarge) {
        0 => Ok(()),
        failed => Err(Failure::error(format!("could not write {}", counted(failed, "key")))),
    }
}
