//! Compares the public API of the libraries with that of the last release, which `released/api.txt` lists.
//!
//! The listing has *facts* on which a program may rely: a signature, a field, a trait, or that a type has no further
//! fields or variants. Each must still hold. They are read from the source text, so the check compiles nothing. It
//! compares types by name, and does not see `Send` and `Sync`.

mod facts;
mod modules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::tidy::{File, read_tracked};

const LISTING: &str = "released/api.txt";
/// Begins the fact that a type has no other fields or variants.
const EXHAUSTIVE: &str = "has only ";
const IMPLEMENTS: &str = "impl ";
/// Separates the traits of a type, which share a line.
const AND: &str = " | ";

/// The facts about each public path.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing(BTreeMap<String, BTreeSet<String>>);

impl Listing {
    pub(crate) fn released(root: &Path) -> Result<Self> {
        let text =
            fs::read_to_string(root.join(LISTING)).map_err(|error| format!("read {LISTING}: {error}"))?;
        Ok(Self::parse(&text))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let (mut listing, mut path) = (Self::default(), "");
        for line in text.lines() {
            let Some(fact) = line.strip_prefix("  ") else {
                path = line;
                listing.add(path, []);
                continue;
            };
            match fact.strip_prefix(IMPLEMENTS) {
                Some(traits) => {
                    listing.add(path, traits.split(AND).map(|name| format!("{IMPLEMENTS}{name}")));
                }
                None => listing.add(path, [fact.to_owned()]),
            }
        }
        listing
    }

    fn text(&self) -> String {
        let mut lines = Vec::new();
        for (path, facts) in &self.0 {
            lines.push(format!("{path}\n"));
            lines.extend(
                facts.iter().filter(|fact| !fact.starts_with(IMPLEMENTS)).map(|fact| format!("  {fact}\n")),
            );
            let traits: Vec<&str> = facts.iter().filter_map(|fact| fact.strip_prefix(IMPLEMENTS)).collect();
            lines.extend((!traits.is_empty()).then(|| format!("  {IMPLEMENTS}{}\n", traits.join(AND))));
        }
        lines.concat()
    }

    fn add(&mut self, path: &str, facts: impl IntoIterator<Item = String>) {
        self.0.entry(path.to_owned()).or_default().extend(facts);
    }

    /// Whether programs may name all fields or variants of this type.
    pub(crate) fn is_exhaustive(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|facts| facts.iter().any(|fact| fact.starts_with(EXHAUSTIVE)))
    }

    /// The changes in `current` that break programs, and the new types that could never grow.
    fn violations(&self, current: &Self) -> Vec<String> {
        let mut violations = Vec::new();
        for (path, facts) in &self.0 {
            let Some(now) = current.0.get(path) else {
                violations.push(format!("{path}: released, but missing"));
                continue;
            };
            violations.extend(
                facts.difference(now).map(|fact| format!("{path}: released programs rely on `{fact}`")),
            );
        }
        for (path, facts) in current.0.iter().filter(|(path, _)| !self.0.contains_key(*path)) {
            // A released type may get a second name.
            if current.is_exhaustive(path) && !self.0.keys().any(|old| current.0.get(old) == Some(facts)) {
                violations.push(format!("{path}: a new public type must be #[non_exhaustive]"));
            }
        }
        violations
    }
}

type Result<T> = std::result::Result<T, String>;

/// Returns the violations of the promise to released programs.
pub(crate) fn check(root: &Path, files: &[File]) -> Result<Vec<String>> {
    Ok(Listing::released(root)?.violations(&facts::list(files)?))
}

/// Writes the listing from the checkout of a release.
pub(crate) fn record(root: &Path, checkout: &Path) -> Result<()> {
    let text = facts::list(&read_tracked(checkout)?)?.text();
    fs::write(root.join(LISTING), text).map_err(|error| format!("write {LISTING}: {error}"))
}
