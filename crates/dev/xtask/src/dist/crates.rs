//! Asks Cargo which crates the program contains.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::text;

/// The crates that are linked into the program. Macros, build scripts and tests add none.
pub(super) struct Crates {
    /// The direct dependencies of each crate. Both are written as `NAME VERSION`.
    pub(super) dependencies: BTreeMap<String, BTreeSet<String>>,
    /// Cargo's description of each crate of others.
    pub(super) of_others: Vec<Value>,
}

impl Crates {
    pub(super) fn of_program(root: &Path, arch: &str) -> Result<Self, String> {
        let cargo = |words: String| {
            let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
            text(Command::new(cargo).args(words.split(' ')).current_dir(root))
        };
        let target = format!("{arch}-unknown-linux-gnu");
        let dependencies = dependencies(&cargo(format!(
            "tree --locked --package etcd-rs --edges normal,no-proc-macro --prefix depth --target {target}"
        ))?)?;
        let metadata = cargo(format!("metadata --locked --format-version 1 --filter-platform {target}"))?;
        let metadata: Value =
            serde_json::from_str(&metadata).map_err(|error| format!("cargo metadata: {error}"))?;
        let is_linked = |package: &&Value| {
            let key = format!("{} {}", field(package, "name"), field(package, "version"));
            !package["source"].is_null() && dependencies.contains_key(&key)
        };
        let packages = metadata["packages"].as_array().into_iter().flatten();
        Ok(Self { of_others: packages.filter(is_linked).cloned().collect(), dependencies })
    }
}

/// Parses the output of `cargo tree`, whose lines begin like `2libc v0.2.1`. The number is the depth.
fn dependencies(tree: &str) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let mut dependencies = BTreeMap::<_, BTreeSet<_>>::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines() {
        let unexpected = || format!("cargo tree: unexpected line {line:?}");
        let (depth, rest) = line.split_at(line.find(|it: char| !it.is_ascii_digit()).ok_or_else(unexpected)?);
        let (name, rest) = rest.split_once(" v").ok_or_else(unexpected)?;
        let key = format!("{name} {}", rest.split(' ').next().unwrap_or_default());
        ancestors.truncate(depth.parse().ok().ok_or_else(unexpected)?);
        if let Some(parent) = ancestors.last() {
            dependencies.entry(parent.clone()).or_default().insert(key.clone());
        }
        dependencies.entry(key.clone()).or_default();
        ancestors.push(key);
    }
    Ok(dependencies)
}

/// A text in Cargo's description of a crate.
pub(super) fn field<'a>(package: &'a Value, key: &str) -> &'a str {
    package[key].as_str().unwrap_or_default()
}
