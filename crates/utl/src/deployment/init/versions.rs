//! The history of a member's directory. A host keeps the history that it got last, so an older copy shows.
//!
//! Each line is `ID CHECKSUM`. An id is a hash of the previous id and of the files. So two copies of a directory that make
//! the same changes stay equal, and a change that was undone has a new id.

use std::fmt::Write as _;

use ctl::failure::Result;

use super::checksum;
use super::file_changes::{FileChanges, PRIVATE};

pub(crate) const VERSIONS_FILE: &str = ".versions";

/// Adds a line if the member's files have changed.
pub(super) fn record(changes: &mut FileChanges, member: &str) -> Result {
    let mut listing = String::new();
    for file in changes.files_in(member)?.into_iter().filter(|file| file != "install") {
        let contents = changes.read(&format!("{member}/{file}"))?.unwrap_or_default();
        writeln!(listing, "{} {file}", checksum(&contents)).unwrap_or(());
    }
    let name = format!("{member}/{VERSIONS_FILE}");
    let current = checksum(listing.as_bytes());
    let history = changes.read_text(&name)?.unwrap_or_default();
    let (id, recorded) = versions(&history).last().unwrap_or_default();
    if recorded != current {
        let id = checksum(format!("{id} {current}").as_bytes());
        changes.replace(&name, format!("{}\n{id} {current}\n", history.trim_end()).trim_start(), PRIVATE);
    }
    Ok(())
}

/// Whether the history of a directory has the last version of a host. A host of 0.1.4 has none.
pub(crate) fn includes(directory: &str, host: &str) -> bool {
    versions(host).last().is_none_or(|last| versions(directory).any(|known| known == last))
}

/// Skips what a merge in git may have left.
fn versions(history: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = history.lines().filter_map(|line| line.trim().split_once(' '));
    pairs.filter(|(id, _)| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
