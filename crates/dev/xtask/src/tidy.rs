//! Project rules that no lint covers, checked on all files that git tracks or would add.
//!
//! Each rule is a function that reports the violations in one file. A rule belongs here only if every
//! violation is a mistake; matters of taste are left to review.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{layers, links, peer_protocol, weight};

/// The folders in `crates/` that group crates by role.
const GROUPS: &[&str] = &["compat", "dev", "support"];

/// Crates that only some crates may depend on. `[dev-dependencies]` are not restricted.
const CONFINED: &[(&str, &[&str])] = &[
    // The state machine and the stores know neither raft, nor a clock, nor RocksDB.
    ("host", &["db", "raftlog", "server", "sim", "utl"]),
    ("raftlog", &["bench", "datadir", "examples", "server", "sim"]),
    ("rocksdb", &["backend", "raftlog"]),
    // A client needs no member.
    ("server", &["bench", "bin", "e2e", "examples", "sim", "utl"]),
    // An upgrade of an external crate changes few places.
    ("object_store", &["backup"]),
    ("openraft", &["raftlog"]),
    ("reqwest", &["backup"]),
    ("rocksdb-upstream", &["rocksdb"]),
    ("tonic", &["api", "client", "e2e", "proxy", "raftlog"]),
    (
        "tokio",
        &[
            "backup", "bench", "changes", "client", "ctl", "db", "e2e", "host", "net", "proxy", "raftlog",
            "serve", "server", "sim", "tls", "utl", "v2", "examples",
        ],
    ),
];

/// A text file of the project.
pub(crate) struct File {
    /// The path relative to the root of the workspace.
    pub(crate) path: String,
    pub(crate) text: String,
}

impl File {
    /// The crate that contains the file: `mvcc` for `crates/mvcc/src/lib.rs`, `wal` for `crates/compat/wal/src/lib.rs`.
    pub(crate) fn crate_name(&self) -> Option<&str> {
        match self.path.strip_prefix("crates/") {
            Some(rest) => rest.split('/').find(|folder| !GROUPS.contains(folder)),
            None => self.path.starts_with("examples/").then_some("examples"),
        }
    }

    pub(crate) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs") && !self.path.contains("/generated/")
    }

    pub(crate) fn violation(&self, line: usize, message: &str) -> String {
        format!("{}:{}: {message}", self.path, line + 1)
    }
}

/// Checks all rules, and returns all violations as one message.
pub(crate) fn run() -> Result<(), String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let files = read_tracked(&root)?;
    let mut violations = Vec::new();
    for file in &files {
        whitespace(file, &mut violations);
        if file.is_rust() {
            begins_with_its_purpose(file, &mut violations);
            no_ignored_tests(file, &mut violations);
            no_packed_statements(file, &mut violations);
        }
        if file.path.starts_with("crates/dev/sim/bugs/") {
            patch_applies(&root, file, &mut violations);
        }
        if file.path.ends_with("/Cargo.toml") {
            versions_in_one_list(file, &mut violations);
            confined(file, &mut violations);
            lints_inherited(file, &mut violations);
        }
    }
    files_of_packages(&files, &mut violations);
    layers::check(&files, &mut violations);
    links::check(&root, &files, &mut violations);
    weight::check(&root, &mut violations)?;
    violations.extend(peer_protocol::check(&root, &files)?);
    if violations.is_empty() {
        return Ok(());
    }
    violations.sort();
    Err(format!("{} violations of project rules:\n{}", violations.len(), violations.join("\n")))
}

/// All text files that git tracks or would add.
pub(crate) fn read_tracked(root: &Path) -> Result<Vec<File>, String> {
    let listing = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .map_err(|error| format!("git ls-files: {error}"))?;
    if !listing.status.success() {
        return Err(format!("git ls-files: {}", String::from_utf8_lossy(&listing.stderr).trim()));
    }
    let mut files = Vec::new();
    for path in String::from_utf8_lossy(&listing.stdout).lines() {
        let full: PathBuf = root.join(path);
        // Skip tracked files that are deleted in the working tree.
        let Ok(bytes) = fs::read(&full) else { continue };
        if let Ok(text) = String::from_utf8(bytes) {
            files.push(File { path: path.to_owned(), text });
        }
    }
    Ok(files)
}

fn whitespace(file: &File, violations: &mut Vec<String>) {
    // Golden files may contain trailing blanks, and fuzz seeds are bytes.
    if ["/generated/", "/scripts/", "/golden/", "/corpus/"].iter().any(|place| file.path.contains(place)) {
        return;
    }
    for (number, line) in file.text.lines().enumerate() {
        if line.ends_with([' ', '\t']) {
            violations.push(file.violation(number, "trailing whitespace"));
        }
        if file.path.ends_with(".rs") && line.contains('\t') {
            violations.push(file.violation(number, "tab character"));
        }
    }
    if !file.text.is_empty() && !file.text.ends_with('\n') {
        violations
            .push(file.violation(file.text.lines().count() - 1, "missing newline at the end of the file"));
    }
}

/// A module must begin with a comment about its purpose, unless it is named after its public type.
fn begins_with_its_purpose(file: &File, violations: &mut Vec<String>) {
    let is_source = file.path.contains("/src/") || file.path.contains("/tests/");
    if !is_source || file.text.starts_with("//!") || file.path.ends_with("/tests.rs") {
        return;
    }
    let stem = file.path.rsplit('/').next().and_then(|name| name.strip_suffix(".rs")).unwrap_or_default();
    let type_name = stem.replace('_', "");
    let named_after_it = file.text.lines().any(|line| {
        let declares = ["struct ", "enum ", "trait "].iter().find_map(|kind| line.split_once(kind));
        declares.is_some_and(|(before, name)| {
            before.starts_with("pub") && name.to_lowercase().contains(&type_name)
        })
    });
    if !named_after_it {
        violations.push(file.violation(0, "the file must begin with a `//!` comment about its purpose"));
    }
}

fn no_ignored_tests(file: &File, violations: &mut Vec<String>) {
    let ignore = ["#[", "ignore"].concat();
    for (number, line) in file.text.lines().enumerate() {
        if line.trim_start().starts_with(&ignore) {
            violations.push(
                file.violation(number, "ignored test: assert the current behaviour instead and explain it"),
            );
        }
    }
}

/// Each variable gets its own statement. If a tuple is needed, as for a swap, the comment above it says why.
fn no_packed_statements(file: &File, violations: &mut Vec<String>) {
    let lines: Vec<&str> = file.text.lines().map(str::trim).collect();
    for (number, line) in lines.iter().enumerate().skip(1) {
        let next = lines.get(number + 1).filter(|_| line.ends_with('=')).unwrap_or(&"");
        let statement = format!("{} {next}", line.trim_start_matches("let "));
        let Some((_, values)) = statement.trim_end().split_once(") = (") else { continue };
        let mut depth = 1;
        let end = values.find(|letter| {
            depth += i32::from(letter == '(') - i32::from(letter == ')');
            depth == 0
        });
        let is_packed = statement.starts_with('(') && end.is_some_and(|end| &values[end..] == ");");
        let is_explained = lines[number - 1].starts_with("//") && lines[number - 1].contains("tuple");
        if is_packed && !is_explained {
            let what = "give each variable its own statement, or say in a comment why the tuple is needed";
            violations.push(file.violation(number, what));
        }
    }
}

/// A planted bug must follow the code that it changes.
fn patch_applies(root: &Path, file: &File, violations: &mut Vec<String>) {
    let checked = Command::new("git").args(["apply", "--check", &file.path]).current_dir(root).output();
    if !checked.is_ok_and(|checked| checked.status.success()) {
        violations.push(file.violation(0, "the patch no longer applies"));
    }
}

/// The dependency lines of a manifest: line number, table, crate, rest of the line.
fn dependencies(file: &File) -> Vec<(usize, &str, &str, &str)> {
    let mut table = "";
    let mut found = Vec::new();
    for (number, line) in file.text.lines().enumerate() {
        if let Some(header) = line.strip_prefix('[') {
            table = header.trim_end_matches(']');
        } else if table.ends_with("dependencies") && !line.trim_start().starts_with('#') {
            let name_end = line.find(['.', ' ', '=']).unwrap_or(0);
            if name_end > 0 {
                found.push((number, table, &line[..name_end], &line[name_end..]));
            }
        }
    }
    found
}

/// Versions are listed in the root manifest only.
fn versions_in_one_list(file: &File, violations: &mut Vec<String>) {
    for (number, table, name, rest) in dependencies(file) {
        // The separate workspace in `fuzz/` has its own list.
        if table == "workspace.dependencies" {
            continue;
        }
        let local = rest.contains("path =");
        if !rest.replace(' ', "").contains("workspace=true") && !local {
            let what =
                format!("{name}: put the version in the root manifest and use `workspace = true` here");
            violations.push(file.violation(number, &what));
        }
    }
}

fn confined(file: &File, violations: &mut Vec<String>) {
    let Some(name) = file.crate_name() else { return };
    for (number, table, dependency, _) in dependencies(file) {
        let Some((_, homes)) = CONFINED.iter().find(|(held, _)| *held == dependency) else { continue };
        if !table.contains("dev-") && !homes.contains(&name) {
            violations.push(file.violation(number, &format!("{name} must not depend on {dependency}")));
        }
    }
}

fn lints_inherited(file: &File, violations: &mut Vec<String>) {
    if !file.text.contains("[lints]\nworkspace = true") {
        violations.push(file.violation(0, "the manifest lacks `[lints] workspace = true`"));
    }
}

fn files_of_packages(files: &[File], violations: &mut Vec<String>) {
    for manifest in files.iter().filter(|file| file.path.ends_with("/Cargo.toml")) {
        let readme = manifest.path.replace("Cargo.toml", "README.md");
        if !files.iter().any(|file| file.path == readme) {
            violations.push(format!("{readme}: missing; describe the crate in a few lines"));
        }
        let license = manifest.path.replace("Cargo.toml", "LICENSE");
        if !manifest.text.contains("\npublish = false") && !files.iter().any(|file| file.path == license) {
            violations.push(format!("{license}: missing; add a symbolic link to the project's licence"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: fn(&File, &mut Vec<String>), path: &str, text: &str) -> usize {
        let mut violations = Vec::new();
        rule(&File { path: path.to_owned(), text: text.to_owned() }, &mut violations);
        violations.len()
    }

    #[test]
    fn a_file_without_a_purpose_is_reported_unless_named_after_its_type() {
        assert_eq!(check(begins_with_its_purpose, "crates/x/src/write_tx.rs", "fn a() {}\n"), 1);
        assert_eq!(check(begins_with_its_purpose, "crates/x/src/write_tx.rs", "pub struct WriteTx {\n"), 0);
        assert_eq!(check(begins_with_its_purpose, "crates/x/src/write_tx.rs", "//! Writes.\nfn a() {}\n"), 0);
    }

    #[test]
    fn a_tuple_of_values_is_reported_unless_a_comment_explains_it() {
        for (text, violations) in [
            ("{\n    let (a, mut b) = (f(1), 2);\n", 1),
            ("{\n    (self.a, self.b) =\n        (1, 2);\n", 1),
            ("// The tuple swaps them.\n(a, b) = (b, a);\n", 0),
            ("{\n    let (a, b) = (0..9).partition(is_odd);\n", 0),
            ("{\n    let (Some(a), Some(b)) = (x, y) else { return };\n", 0),
        ] {
            assert_eq!(check(no_packed_statements, "crates/x/src/lib.rs", text), violations, "{text}");
        }
    }

    #[test]
    fn a_version_outside_the_root_manifest_is_reported() {
        assert_eq!(check(versions_in_one_list, "crates/x/Cargo.toml", "[dependencies]\nbytes = \"1\"\n"), 1);
        let text = "[workspace.dependencies]\nbytes = \"1\"\n";
        assert_eq!(check(versions_in_one_list, "fuzz/Cargo.toml", text), 0);
        let text = "[dependencies]\nbytes.workspace = true\ntokio = { workspace = true, features = [] }\n";
        assert_eq!(check(versions_in_one_list, "crates/x/Cargo.toml", text), 0);
    }

    #[test]
    fn a_confined_dependency_is_reported_in_other_crates() {
        let text = "[dependencies]\nopenraft.workspace = true\n";
        assert_eq!(check(confined, "crates/server/Cargo.toml", text), 1);
        assert_eq!(check(confined, "crates/raftlog/Cargo.toml", text), 0);
        for (table, violations) in [("dependencies", 1), ("dev-dependencies", 0)] {
            let text = format!("[{table}]\nbackend.workspace = true\nraftlog = {{ workspace = true }}\n");
            assert_eq!(check(confined, "crates/mvcc/Cargo.toml", &text), violations);
        }
    }
}
