//! A few seeds for `make test-all`. `make sim` runs many, in an optimised build.

use std::process::Command;

#[test]
fn the_first_seeds_pass() {
    let status = Command::new(env!("CARGO_BIN_EXE_etcd-rs-sim")).args(["--seeds", "3"]).status();
    assert!(status.expect("the simulator can be run").success());
}
