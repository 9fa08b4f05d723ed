//! `make test-hosts`: runs the Debian package under a real systemd, and the image and the chart under a real kubelet.
//!
//! The program runs in three roles. [`run`] collects the input as root, and starts a sandbox. [`run_in_sandbox`] is the
//! first process of that sandbox, and runs the tests. [`init`] is the first process of a host, and becomes its systemd.

mod bucket;
mod cgroup;
mod chart;
mod commands;
mod host;
mod input;
mod kubernetes;
mod production;
mod sandbox;
mod switch;
mod units;
mod workstation;

use std::env;
use std::path::Path;

pub(crate) use host::init;
use sandbox::Sandbox;

/// Tests the checkout `new`, and the upgrade from the checkout `old`. `make dist` has run in both.
///
/// The variable `ONLY` selects one part. With `KEEP`, the hosts keep running after a failure.
pub(crate) fn run(root: &Path, old: &Path, new: &Path) -> Result<(), String> {
    let [only, keep] = ["ONLY", "KEEP"].map(|name| env::var(name).unwrap_or_default());
    if !["", "init", "switch", "units", "chart"].contains(&&*only) {
        return Err(format!("ONLY={only}: the parts are `init`, `switch`, `units` and `chart`"));
    }
    let releases = [("old", old), ("new", new)];
    let missing = [sandbox::missing(), input::missing(&releases)].concat();
    if !missing.is_empty() {
        return Err(format!("the test needs:\n- {}", missing.join("\n- ")));
    }
    let sandbox = Sandbox::create()?;
    input::collect(root, &releases, is_selected("chart", &only), &sandbox.directory().join("input"))?;
    sandbox.run(&["input/xtask", "hosts-sandbox", &only, &keep])
}

/// Runs the tests in the working directory, which has the folder `input`.
pub(crate) fn run_in_sandbox(only: &str, keep: bool) -> Result<(), String> {
    commands::require_first_process()?;
    let outcome = run_parts(only);
    if let Err(error) = &outcome {
        host::print_journals();
        if keep {
            eprintln!("{error}\nThe hosts run until Ctrl-C. `pgrep -af hosts-init` lists them,");
            eprintln!("and `nsenter --all --target $(pgrep -P PID)` enters a host.");
            loop {
                std::thread::park();
            }
        }
    }
    outcome
}

fn run_parts(only: &str) -> Result<(), String> {
    host::create_network()?;
    bucket::start()?;
    let parts: [(_, fn() -> _); 4] = [
        ("init", production::test),
        ("switch", switch::test),
        ("units", units::test),
        ("chart", chart::test),
    ];
    parts.into_iter().filter(|(part, _)| is_selected(part, only)).try_for_each(|(_, test)| test())
}

fn is_selected(part: &str, only: &str) -> bool {
    only.is_empty() || only == part
}
