//! Limits the crates that a user of the light client compiles, and keeps the released client complete.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::dist::text;

/// The limit includes the user's own crate.
const CRATES_MAX: usize = 110;

/// Reports a light client with too many crates, and a released client without P-521.
pub(crate) fn check(root: &Path, violations: &mut Vec<String>) -> Result<(), String> {
    let count = crates(root, "etcd-rs-client-core")?.len() + 1;
    if count > CRATES_MAX {
        violations.push(format!(
            "a program with etcd-rs-client-core needs {count} crates; the limit is {CRATES_MAX}"
        ));
    }
    // No test would notice this loss, because the server selects the feature for the whole workspace.
    if !crates(root, "etcd-rs-client")?.iter().any(|name| name.starts_with("p521 ")) {
        violations.push("etcd-rs-client: released programs rely on P-521".to_owned());
    }
    Ok(())
}

/// The package and all that it needs without default features, each with its version.
fn crates(root: &Path, package: &str) -> Result<BTreeSet<String>, String> {
    let tree = text(
        Command::new("cargo")
            .args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--color=never"])
            .args(["--target=x86_64-unknown-linux-gnu", "--no-default-features", "--package", package])
            .current_dir(root),
    )?;
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
