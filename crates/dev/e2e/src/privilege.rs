//! Ends a test for which the user or the host lacks a privilege.
//!
//! Rust's test harness cannot skip a test that has begun. So the test panics with a known text, and the runner of
//! `make test-all` counts it as skipped.

use std::process::Command;

/// Ends the test, and names what it needs and how the host has refused that.
///
/// # Panics
/// Always.
pub fn skip(need: &str, refusal: &str) -> ! {
    panic!("skipped for lack of a privilege: the test needs {need} ({})", refusal.trim().replace('\n', "; "))
}

/// Skips the test unless the probe succeeds.
///
/// # Panics
/// To skip the test, or if the probe's program is missing.
pub fn require(need: &str, probe: &mut Command) {
    let output = probe.output().unwrap_or_else(|error| panic!("{probe:?}: {error}"));
    if !output.status.success() {
        skip(need, &String::from_utf8_lossy(&output.stderr));
    }
}

/// Skips the test unless it can be root in a user namespace, with its own mounts and network.
pub fn require_namespaces() {
    let mut probe = Command::new("unshare");
    probe.args(["--map-root-user", "--mount", "--net", "mount", "-t", "tmpfs", "tmpfs", "/dev"]);
    require("mounts in a user namespace", &mut probe);
}
