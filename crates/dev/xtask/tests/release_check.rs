//! Runs `make release-check` in a small repository whose steps are stand-ins.

#![allow(clippy::unwrap_used, reason = "in a test a panic is the report")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use tempfile::TempDir;

/// Logs its arguments and the variables that it inherits. Runs the shell command `ACT` if the line contains `AT`.
const STAND_IN: &str = r#"#!/bin/sh
line="${0##*/} $* [${FROM:-}${ONLY:-}${SEEDS:-}${MAKEFLAGS:-}]"
echo "$line" >>"$CALLS"
case $line in *"${AT:-nowhere}"*) eval "$ACT" ;; esac
if [ "${1:-}" = -C ]; then cd "$2" && shift 2; fi
if [ "${1:-}" = dist ]; then mkdir -p target/static && cp "$0" target/static/etcd-rs; fi
"#;
/// Sends a signal to `scripts/release-check`, which is the oldest ancestor with that name.
const INTERRUPT: &str = r#"pid=$PPID
while grep -q '^release-check$' "/proc/$pid/comm"; do script=$pid; pid=$(cut -d ' ' -f 4 "/proc/$pid/stat"); done
kill -TERM "$script""#;

struct Checkout(TempDir);

/// What a run of `make release-check` did.
struct CheckRun {
    has_passed: bool,
    output: String,
    calls: Vec<String>,
}

impl Checkout {
    fn new() -> Self {
        let checkout = Self(TempDir::new().unwrap());
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        // Only `cp` writes what runs, because the fork of another test could keep a file of this process busy.
        checkout.shell(&format!(
            "mkdir -p bin repo/scripts && cp '{0}/Makefile' repo && cp '{0}/scripts/release-check' repo/scripts",
            root.display()
        ));
        fs::write(checkout.path("stand-in"), STAND_IN).unwrap();
        fs::set_permissions(checkout.path("stand-in"), fs::Permissions::from_mode(0o755)).unwrap();
        checkout.shell(
            "for file in bin/make bin/go bin/etcd-rs repo/scripts/outside-project; do cp stand-in $file; done
             cd repo && echo /target >.gitignore && git init -q && git add . && git commit -q -m first && git tag last",
        );
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(self.0.path())
            .env_clear()
            .env("PATH", env::var_os("PATH").unwrap());
        for role in ["AUTHOR", "COMMITTER"] {
            command
                .env(format!("GIT_{role}_NAME"), "test")
                .env(format!("GIT_{role}_EMAIL"), "test@example.com");
        }
        command
    }

    fn shell(&self, script: &str) {
        assert!(self.command(script).status().unwrap().success(), "{script}");
    }

    fn check(&self, arguments: &str) -> CheckRun {
        self.check_with(arguments, "", "")
    }

    /// The real make starts the script, which finds the stand-in for make.
    fn check_with(&self, arguments: &str, at: &str, act: &str) -> CheckRun {
        fs::write(self.path("calls"), "").unwrap();
        let script = format!(
            r#"make=$(command -v make); PATH=$PWD/bin:$PATH; cd repo; "$make" release-check {arguments} 2>&1"#
        );
        let output = self
            .command(&script)
            .env("CALLS", self.path("calls"))
            .env("AT", at)
            .env("ACT", act)
            .output()
            .unwrap();
        CheckRun {
            has_passed: output.status.success(),
            output: String::from_utf8(output.stdout).unwrap(),
            calls: fs::read_to_string(self.path("calls")).unwrap().lines().map(str::to_owned).collect(),
        }
    }
}

impl CheckRun {
    /// The step's line in the summary, after the commit.
    fn result(&self, step: &str) -> &str {
        let line = self.output.lines().find(|line| line.starts_with(&format!("{step} ")));
        line.and_then(|line| line.rsplit("  ").next()).unwrap_or(&self.output)
    }

    fn call(&self, start: &str) -> Option<&str> {
        self.calls.iter().map(String::as_str).find(|call| call.starts_with(start))
    }

    fn first_seed(&self) -> u64 {
        let call = self.call("make sim SEEDS=2000 FROM=").unwrap();
        call.split(['=', ' ']).nth(5).unwrap().parse().unwrap()
    }
}

#[test]
fn all_steps_pass_and_inherit_no_variable_of_make() {
    let checkout = Checkout::new();
    let run = checkout.check("FROM=last SEEDS=1");
    assert!(run.has_passed, "{}", run.output);
    assert_eq!([run.result("dist"), run.result("macos")], ["passed"; 2]);
    assert!(run.calls.iter().all(|call| call.ends_with(" []")), "{:?}", run.calls);
    assert!((1_000_000..99_000_000).contains(&run.first_seed()));
    for step in [
        "test-upgrade FROM=/",
        "test-safeguards CELLS=disks",
        "test-safeguards CELLS=cost",
        "test-kubernetes",
        "test-takeover",
    ] {
        let call = run.call(&format!("make {step}")).unwrap();
        let server = call.split_once(" SERVER=").unwrap().1.trim_end_matches(" []");
        assert!(
            server.contains("/target/release-check/") && Path::new(&format!("{server}-ctl")).exists(),
            "{call}"
        );
    }

    let again = checkout.check("FROM=last");
    assert!(again.has_passed && again.calls.is_empty(), "{:?}", again.calls);
}

#[test]
fn a_failed_step_fails_the_check_and_is_repeated_with_the_same_seeds() {
    let checkout = Checkout::new();
    let failed = checkout.check_with("FROM=last", "SEEDS=2000", "exit 1");
    assert!(!failed.has_passed && failed.result("sim").starts_with("failed: see "), "{}", failed.output);
    assert_eq!(failed.result("macos"), "passed");

    let repeated = checkout.check("FROM=last");
    assert!(repeated.has_passed);
    assert_eq!((repeated.calls.len(), repeated.first_seed()), (1, failed.first_seed()));
}

#[test]
fn an_interrupted_step_has_not_passed_and_the_next_run_resumes_there() {
    let checkout = Checkout::new();
    let run = checkout.check_with("FROM=last", "make chaos", INTERRUPT);
    assert!(!run.has_passed);
    assert_eq!(
        ["sim", "chaos", "macos"].map(|step| run.result(step)),
        ["passed", "not run: interrupted", "not run: interrupted"]
    );

    let resumed = checkout.check("FROM=last");
    assert!(resumed.has_passed && resumed.calls[0].starts_with("make chaos"), "{:?}", resumed.calls);
}

#[test]
fn results_count_only_for_the_same_code_and_last_release() {
    let checkout = Checkout::new();
    let mut seeds = vec![checkout.check("FROM=last ONLY=sim").first_seed()];
    let commit = |file| format!("cd repo && echo >>{file} && git add . && git commit -q -m {file}");
    for change in ["true", "echo >>bin/etcd-rs", &commit("code.rs")] {
        checkout.shell(change);
        seeds.push(checkout.check("FROM=../bin/etcd-rs ONLY=sim").first_seed());
    }
    checkout.shell(&commit("README.md"));
    checkout.shell(&commit("image.png"));
    assert!(seeds.iter().any(|seed| *seed != seeds[0]), "{seeds:?}");
    assert_eq!(checkout.check("FROM=../bin/etcd-rs ONLY=fuzz").result("sim"), "passed");
}

#[test]
fn a_step_that_has_not_run_says_why_and_fails_the_check() {
    let checkout = Checkout::new();
    let run = checkout.check("FROM=last ONLY=fuzz");
    assert_eq!(
        (run.has_passed, run.result("fuzz"), run.result("sim")),
        (false, "passed", "not run: not selected")
    );

    for (at, step) in [("make dist", "dist"), ("make -C", "last-release")] {
        let run = checkout.check_with("FROM=last", at, "exit 1");
        assert_eq!(
            (run.has_passed, run.result("upgrade")),
            (false, &*format!("not run: it needs the step {step}"))
        );
        assert_eq!(run.call("make test-safeguards"), None);
        checkout.shell("rm -r repo/target");
    }
}

#[test]
fn cpu_times_are_compared_only_with_a_binary_of_dist() {
    let checkout = Checkout::new();
    checkout.shell("cp /bin/true dynamic");
    let run = checkout.check("FROM=../dynamic");
    assert!(!run.has_passed && run.result("cost").contains("needs a BASELINE"), "{}", run.output);
    assert_eq!(run.result("safeguards"), "passed");

    for (change, is_repeated) in [("true", true), ("true", false), ("echo >>bin/etcd-rs", true)] {
        checkout.shell(change);
        let run = checkout.check("FROM=../dynamic BASELINE=../bin/etcd-rs");
        let has_compared = run.calls.iter().any(|call| call.contains("/bin/etcd-rs SERVER="));
        assert_eq!((run.has_passed, has_compared), (true, is_repeated), "{}", run.output);
    }
}

#[test]
fn no_result_counts_for_a_checkout_with_changes() {
    let checkout = Checkout::new();
    let run = checkout.check_with("FROM=last", "make fuzz", "echo >>Makefile");
    assert_eq!(
        (run.has_passed, run.result("fuzz")),
        (false, "not run: the checkout has changed during the step fuzz")
    );

    let run = checkout.check("FROM=last");
    assert!(
        !run.has_passed && run.calls.is_empty() && run.output.contains("commit your changes"),
        "{}",
        run.output
    );
}

#[test]
fn a_wrong_argument_starts_no_step() {
    let checkout = Checkout::new();
    for (arguments, complaint) in [
        ("", "name the commit"),
        ("FROM=nothing", "neither a binary nor a commit"),
        ("FROM=last BASELINE=nothing", "is no binary"),
        ("FROM=last ONLY=si", "no step si"),
    ] {
        let run = checkout.check(arguments);
        assert!(!run.has_passed && run.calls.is_empty() && run.output.contains(complaint), "{}", run.output);
    }
}

#[test]
fn a_second_copy_runs_no_step() {
    let checkout = Checkout::new();
    let second = "AT= scripts/release-check last macos 2>&1 | grep 'another release-check'";
    let run = checkout.check_with("FROM=last ONLY=fuzz", "make fuzz", &format!("{second} || exit 1"));
    assert_eq!((run.result("fuzz"), run.calls.len()), ("passed", 1), "{}", run.output);
}

#[test]
fn a_binary_of_the_own_version_is_neither_the_last_release_nor_the_baseline() {
    let checkout = Checkout::new();
    checkout
        .shell(r#"cd repo && echo 'version = "1.2.3"' >Cargo.toml && git add . && git commit -q -m version"#);
    for (version, result) in [("1.2.3", "failed"), ("1.2.2", "passed")] {
        let act = format!("echo etcd-rs Version: {version}");
        let run = checkout.check_with("FROM=../bin/etcd-rs ONLY=last-release", "--version", &act);
        assert!(run.result("last-release").starts_with(result), "{}", run.output);
        checkout.check("FROM=last ONLY='dist last-release'");
        let run = checkout.check_with("FROM=last BASELINE=../bin/etcd-rs ONLY=cost", "--version", &act);
        assert!(run.result("cost").starts_with(result), "{}", run.output);
    }
}
