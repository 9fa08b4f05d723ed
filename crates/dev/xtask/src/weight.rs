//! Limits the crates that a user of the client compiles.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::dist::text;

/// The limit includes the user's own crate.
const CRATES_MAX: usize = 112;

/// Reports a client with too many crates.
pub(crate) fn check(root: &Path, violations: &mut Vec<String>) -> Result<(), String> {
    let tree = text(
        Command::new("cargo")
            .args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--color=never"])
            .args(["--target=x86_64-unknown-linux-gnu", "--package=etcd-rs-client"])
            .current_dir(root),
    )?;
    let crates: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let count = crates.len() + 1;
    if count > CRATES_MAX {
        violations.push(format!("a program with the client needs {count} crates; the limit is {CRATES_MAX}"));
    }
    Ok(())
}
