//! Handles a data directory over which an older copy was copied.
//!
//! Such a directory has the files of two moments. RocksDB would read the older list of files (`MANIFEST`)
//! together with the newer write-ahead logs, which belongs to neither moment. Each start writes a list with a
//! new number, so if the member was restarted after the copy was taken, the newer files are all intact:
//!
//! ```text
//! CURRENT           from the copy; names MANIFEST-000005
//! MANIFEST-000005   from the copy
//! MANIFEST-000017   from the last start
//! OPTIONS-000019    written after MANIFEST-000017 became current, so that list is no remains of a crash
//! ```
//!
//! The member continues with the newer files, because it has acknowledged the writes in them. A list that RocksDB
//! has rewritten since the last start has no such proof, and is not used.

use std::fs;
use std::path::{Path, PathBuf};

use super::write_synced;
use crate::error::Result;

/// Makes the newest files current in the state in `member`, and in the log in `log_parent`.
///
/// # Errors
/// Fails if a file cannot be written.
pub(super) fn prefer_newer_files(member: &Path, log_parent: Option<&Path>) -> Result<()> {
    let state = member.join("state");
    let generations: Vec<PathBuf> = names(&state).map(|name| state.join(name)).collect();
    for database in generations.into_iter().chain([state]).chain(log_parent.map(|dir| dir.join("log"))) {
        if let Some(manifest) = newer_manifest(&database) {
            tracing::warn!(
                directory = %database.display(),
                "an older copy was copied over this data, and is ignored. To go back to the copy, move the data \
                 directory aside and put the copy in its place"
            );
            write_synced(&database.join("CURRENT"), format!("{manifest}\n").as_bytes())?;
        }
    }
    Ok(())
}

/// The name of a list of files that was in use after the current one.
fn newer_manifest(database: &Path) -> Option<String> {
    let number = |name: &str, prefix: &str| name.strip_prefix(prefix)?.parse::<u64>().ok();
    let newest = |prefix: &str, below: u64| {
        let numbered = names(database).filter_map(|name| Some((number(&name, prefix)?, name)));
        numbered.filter(|(number, _)| *number < below).max()
    };
    let current = fs::read_to_string(database.join("CURRENT")).ok()?;
    // Otherwise the file is damaged, which opening the database reports.
    let current = current.strip_suffix('\n').filter(|name| database.join(name).exists())?;
    let (options, _) = newest("OPTIONS-", u64::MAX)?;
    let (used, name) = newest("MANIFEST-", options)?;
    (used > number(current, "MANIFEST-")?).then_some(name)
}

/// The names in a directory; none if it cannot be read.
fn names(dir: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(dir).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_manifest_that_was_in_use_replaces_the_current_one() {
        for (files, expected) in [
            ("MANIFEST-000005 OPTIONS-000007", None),
            ("MANIFEST-000005 OPTIONS-000007 MANIFEST-000017", None),
            ("MANIFEST-000002 MANIFEST-000005 OPTIONS-000004", None),
            ("MANIFEST-000017 OPTIONS-000019", None),
            ("MANIFEST-000005 MANIFEST-000017 OPTIONS-000019", Some("MANIFEST-000017")),
            ("MANIFEST-000005 MANIFEST-000017 OPTIONS-000019 MANIFEST-000023", Some("MANIFEST-000017")),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
            files.split(' ').for_each(|name| fs::write(dir.path().join(name), "").unwrap());
            assert_eq!(newer_manifest(dir.path()).as_deref(), expected, "{files}");
        }
    }
}
