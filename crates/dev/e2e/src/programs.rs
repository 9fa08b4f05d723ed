//! Finds the programs under test, and builds them if necessary.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::{env, fs};

/// The programs of etcd-rs.
#[derive(Debug, Clone)]
pub struct Programs {
    /// The server, `etcd-rs`.
    pub server: PathBuf,
    /// The command-line client, `etcd-rs-ctl`.
    pub ctl: PathBuf,
    /// The offline tool, `etcd-rs-utl`.
    pub utl: PathBuf,
}

impl Programs {
    /// `etcd-rs-ctl` started under the name `etcd-rs-utl`.
    #[must_use]
    pub fn utl(&self) -> Command {
        use std::os::unix::process::CommandExt as _;
        let mut command = Command::new(&self.ctl);
        command.arg0("etcd-rs-utl");
        command
    }
}

/// The programs of etcd-rs. Cargo builds them once per test process, so they are up to date.
/// `ETCD_RS_BIN=DIR` uses the programs in a directory instead.
/// An output directory of Cargo has only the binary `etcd-rs`, so this adds the two links of the packages.
///
/// # Panics
/// If they cannot be built.
pub fn programs() -> &'static Programs {
    static FOUND: OnceLock<Programs> = OnceLock::new();
    FOUND.get_or_init(|| {
        // A script that starts the tests in the background makes them ignore SIGINT. Children inherit that, unless
        // this process handles the signal.
        signal_hook::flag::register_conditional_default(
            signal_hook::consts::SIGINT,
            Arc::new(AtomicBool::new(true)),
        )
        .expect("SIGINT can be handled");
        let directory = given_directory().unwrap_or_else(|| build(&["--bin", "etcd-rs"]));
        // Cargo lists the sources of each binary beside it.
        if directory.join("etcd-rs.d").exists() {
            link_tools(&directory);
        }
        let program = |name| directory.join(name);
        let found =
            Programs { server: program("etcd-rs"), ctl: program("etcd-rs-ctl"), utl: program("etcd-rs-utl") };
        for program in [&found.server, &found.ctl, &found.utl] {
            assert!(program.exists(), "{} is missing", program.display());
        }
        found
    })
}

/// The directory that `ETCD_RS_BIN` names. A relative path begins at the workspace.
fn given_directory() -> Option<PathBuf> {
    env::var_os("ETCD_RS_BIN").map(|directory| workspace().join(directory))
}

/// Links the tools beside the binary, where the switch looks for them.
fn link_tools(built: &Path) {
    for name in ["etcd-rs-ctl", "etcd-rs-utl"] {
        // Other test processes use the links meanwhile, so a rename replaces each in one step.
        let part = built.join(format!("{name}.{}", std::process::id()));
        if !built.join(name).is_symlink() {
            let linked = symlink("etcd-rs", &part).and_then(|()| fs::rename(&part, built.join(name)));
            linked.unwrap_or_else(|error| panic!("linking {name} in {}: {error}", built.display()));
        }
    }
}

/// Builds these targets with the profile of this test, and returns their directory.
fn build(targets: &[&str]) -> PathBuf {
    let test = env::current_exe().expect("a running program has a path");
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(workspace()).args([
        "build",
        "--quiet",
        "--locked",
        "--message-format=json-render-diagnostics",
    ]);
    // With an example, Cargo selects the features of the tests, so it compiles no dependency again.
    cargo.args(["--workspace", "--example", "keep_alive"]).args(targets);
    // Cargo has set these for the test. A build script that reads one would run again.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }
    if is_release(&test) {
        cargo.arg("--release");
    }
    let output = cargo.stderr(Stdio::inherit()).output().expect("cargo runs this test, so it can be run");
    assert!(output.status.success(), "building {targets:?} failed");
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    let mut examples =
        messages.map_while(Result::ok).filter(|message| message["target"]["kind"][0] == "example");
    // The example is in a directory below the binaries.
    let directory =
        examples.find_map(|it| Some(Path::new(it["executable"].as_str()?).parent()?.parent()?.into()));
    directory.expect("cargo names the file of the example")
}

/// A test is below `PROFILE/deps`, or in Cargo's newer layout below `PROFILE/build`. A doc test is elsewhere.
fn is_release(test: &Path) -> bool {
    let below_profile = test.ancestors().find(|dir| dir.ends_with("deps") || dir.ends_with("build"));
    below_profile.and_then(Path::parent).is_some_and(|profile| profile.ends_with("release"))
}

/// The preloaded library that simulates power failures. It is next to our programs, or built by cargo.
///
/// # Panics
/// If it cannot be built.
pub(crate) fn powerfail_library() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| find_or_build(&["--lib"], "libetcd_rs_powerfail.so"))
}

/// The program of `cargo xtask`. It is next to our programs, or built by cargo.
///
/// # Panics
/// If it cannot be built.
pub fn xtask() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| find_or_build(&["--bin", "etcd-rs-xtask"], "etcd-rs-xtask"))
}

/// Returns the file of this name in the directory of `ETCD_RS_BIN`. If there is none, builds these targets.
fn find_or_build(targets: &[&str], name: &str) -> PathBuf {
    let given = given_directory().filter(|directory| directory.join(name).exists());
    given.unwrap_or_else(|| build(targets)).join(name)
}

/// Fails a test of `make test` that needs another program, also where that program is installed.
fn assert_is_not_quick() {
    let is_quick = env::var_os("ETCD_REAL").is_some_and(|etcd| etcd == "none");
    assert!(!is_quick, "this test needs another program: list it in crates/dev/runner/groups.txt");
}

/// The directory of a real `etcd` and `etcdctl`: `$ETCD_REAL`, or the one that `scripts/real-etcd` unpacks.
///
/// # Panics
/// If there is none. Tests are not skipped then, because the comparison is half of their purpose.
pub fn real_etcd() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    assert_is_not_quick();
    FOUND.get_or_init(|| {
        let output =
            Command::new(workspace().join("scripts/real-etcd")).output().expect("the script can be run");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "scripts/real-etcd: {said}");
        PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
    })
}

/// The real `etcdutl`, or `etcdctl` before etcd 3.5, which had its commands.
///
/// # Panics
/// Like [`real_etcd`].
pub fn real_utl() -> PathBuf {
    let utl = real_etcd().join("etcdutl");
    if utl.exists() { utl } else { real_etcd().join("etcdctl") }
}

/// The path of a program that `scripts/tool` finds or installs, such as `helm`.
///
/// # Panics
/// If there is none.
pub fn tool(name: &str) -> PathBuf {
    assert_is_not_quick();
    let output =
        Command::new(workspace().join("scripts/tool")).arg(name).output().expect("the script can be run");
    assert!(output.status.success(), "scripts/tool: {}", String::from_utf8_lossy(&output.stderr));
    PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
}

pub(crate) fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_of_a_test_is_found_in_both_layouts_of_cargo() {
        for place in ["deps/api-0123", "build/etcd-rs-e2e/0123/out/api-0123"] {
            for profile in ["debug", "release"] {
                let test = format!("/release/build/target/{profile}/{place}");
                assert_eq!(is_release(Path::new(&test)), profile == "release", "{test}");
            }
        }
    }
}
