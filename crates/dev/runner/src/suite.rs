//! The tests of the programs that Cargo has built, and their groups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

pub(crate) struct Test {
    /// `CRATE/PROGRAM::NAME`.
    pub(crate) id: String,
    pub(crate) group: &'static str,
    name: String,
    program: PathBuf,
    /// The directory of the crate.
    directory: PathBuf,
    /// The directory of the programs under test.
    built: Option<PathBuf>,
}

impl Test {
    pub(crate) fn command(&self, real_etcd: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["--exact", &self.name, "--nocapture"]).current_dir(&self.directory);
        command.envs(self.built.iter().map(|built| ("ETCD_RS_BIN", built)));
        command.env("ETCD_REAL", real_etcd).env("PROPTEST_RNG_SEED", "1");
        command
    }
}

/// Asks each test program in Cargo's messages for its tests.
pub(crate) fn list(messages: &str) -> Result<Vec<Test>> {
    let messages: Vec<Value> = messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let programs: BTreeMap<_, _> = messages.iter().filter_map(test_program).collect();
    let built = messages.iter().find_map(binary_directory);
    let mut tests = Vec::new();
    for (program, (label, directory)) in programs {
        let listed = Command::new(&program).args(["--list", "--format=terse"]).output();
        let listed = listed.with_context(|| program.display().to_string())?;
        ensure!(listed.status.success(), "{} does not list its tests: {}", program.display(), listed.status);
        for name in String::from_utf8(listed.stdout)?.lines().filter_map(|line| line.strip_suffix(": test")) {
            let id = format!("{label}::{name}");
            let group = group(&id).with_context(|| format!("groups.txt has no pattern for {id}"))?;
            let name = name.to_owned();
            let program = program.clone();
            let directory = directory.clone();
            tests.push(Test { id, group, name, program, directory, built: built.clone() });
        }
    }
    tests.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(tests)
}

/// The file of a test program, its `CRATE/PROGRAM`, and the directory of its crate.
fn test_program(message: &Value) -> Option<(PathBuf, (String, PathBuf))> {
    let program = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
    let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
    let target = &message["target"];
    let name = if target["kind"][0] == "test" { target["name"].as_str()? } else { "src" };
    let label = format!("{}/{name}", directory.file_name()?.display());
    Some((program.into(), (label, directory.to_owned())))
}

/// The directory of a binary. The place of a test program says nothing about it, and differs between versions of Cargo.
fn binary_directory(message: &Value) -> Option<PathBuf> {
    let is_binary = message["target"]["kind"][0] == "bin" && message["profile"]["test"] == false;
    Some(Path::new(message["executable"].as_str().filter(|_| is_binary)?).parent()?.to_owned())
}

fn rules() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("../groups.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(group, pattern)| (group, pattern.trim()))
}

fn group(id: &str) -> Option<&'static str> {
    rules().find(|(_, pattern)| matches(pattern, id)).map(|(group, _)| group)
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(start) else { return false };
    (0..=text.len()).filter_map(|skipped| text.get(skipped..)).any(|end| matches(rest, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No command would run the tests of another group.
    #[test]
    fn each_rule_names_a_group_of_the_makefile() {
        assert!(rules().all(|(group, _)| ["quick", "full", "old"].contains(&group)));
    }

    /// Regression: the directory was derived from `deps/`, which Cargo's newer layout lacks.
    #[test]
    fn only_a_binary_names_the_directory_of_the_programs() {
        let messages = [
            ("custom-build", false, None),
            ("bin", true, Some("/t/debug/build/ctl/0123/out/ctl-0123")),
            ("test", true, Some("/t/debug/deps/api-0123")),
            ("example", false, Some("/t/debug/examples/lock")),
            ("bin", false, Some("/t/debug/etcd-rs")),
        ]
        .map(|(kind, test, executable)| {
            serde_json::json!({"target": {"kind": [kind]}, "profile": {"test": test}, "executable": executable})
        });
        assert_eq!(Vec::from_iter(messages.iter().filter_map(binary_directory)), [Path::new("/t/debug")]);
    }

    #[test]
    fn the_first_matching_pattern_decides() {
        assert_eq!(group("e2e/exchange::v2::a_test"), Some("old"));
        assert_eq!(group("e2e/api::kv::a_test::real_etcd"), Some("full"));
        assert_eq!(group("e2e/api::kv::a_test::binary"), Some("quick"));
        assert!(!matches("a*b", "abc") && !matches("b*", "ab"));
    }
}
