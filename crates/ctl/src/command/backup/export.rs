//! `backup export`: the state of one point as a snapshot.

use std::path::Path;

use backup::{Keys, Store, times};
use serde_json::json;

use super::command_line::shell_word;
use super::{counted, flags, point, point_json, with_progress};
use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::files::{self, PartFile};
use crate::flags::Parsed;
use crate::output::err_line;
use crate::printer::{Format, si};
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

/// How far `--bump-revision` goes beyond the highest revision of the backup. The cluster may have run on without it.
const BUMP_MARGIN: i64 = 1_000_000_000;
/// A larger file is not read to see whether it is a key file.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

async fn export(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 2)?;
    let options = point::options(&parsed)?;
    let path = files::output_path(&parsed.positionals[1])?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    check_destination(&parsed, &path, directory)?;
    let (_temporary, backup) = super::open(&parsed, directory.to_owned())?;
    let part = PartFile::create(&path).await?;
    let mut signals = Signals::listen()?;
    let restored = point::restore(&backup, &options, &mut signals).await?;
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
