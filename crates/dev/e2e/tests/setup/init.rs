//! The output of `etcd-rs-utl init` with `deploy`, `restore` and other programs. The test of production.md runs a whole cluster.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use etcd_rs_e2e as e2e;

/// Runs a script of this folder in an empty directory, and in namespaces of its own.
fn run_script(name: &str) {
    run_script_with(name, &[]);
}

/// Like [`run_script`], with further variables.
pub(crate) fn run_script_with(name: &str, variables: &[(&str, &Path)]) {
    e2e::privilege::require_namespaces();
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let ours = e2e::programs().server.parent().unwrap().display();
    let output = Command::new("timeout")
        .args(["25m", "unshare", "--map-root-user", "--net", "--mount", "bash"])
        .arg(root.join("crates/dev/e2e/tests/setup").join(name))
        .current_dir(directory.path())
        .env_clear()
        .env("PATH", format!("{ours}:{}", std::env::var("PATH").unwrap()))
        .env("REAL", e2e::real_etcd())
        .env("ROOT", root)
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn install_replaces_only_the_member_of_the_package_and_keeps_edits() {
    run_script("install.sh");
}

#[test]
fn install_arms_no_request_and_takes_no_mount_point_for_a_backup() {
    run_script("install_restore.sh");
}

#[test]
fn deploy_restarts_one_outdated_member_at_a_time_and_keeps_the_quorum() {
    run_script("deploy.sh");
}

#[test]
fn deploy_refuses_stale_copies_and_harmful_settings_before_any_change() {
    run_script("deploy_refusals.sh");
}

#[test]
fn a_first_deploy_refuses_taken_ports_and_the_data_of_another_cluster() {
    run_script("deploy_first.sh");
}

#[test]
fn deploy_applies_a_changed_secret_or_location_or_names_the_step() {
    run_script("deploy_secrets.sh");
}

#[test]
fn a_locked_out_host_has_no_access_to_the_cluster_or_to_new_backups() {
    run_script("lock_out.sh");
}

#[test]
fn deploy_names_edits_leftovers_and_empty_members() {
    run_script("deploy_plan.sh");
}

#[test]
fn deploy_refuses_cas_that_reject_the_certificates_but_no_repair() {
    run_script("deploy_trust.sh");
}

#[test]
fn deploy_stops_at_a_new_problem_and_repairs_an_earlier_one() {
    run_script("deploy_judge.sh");
}

#[test]
fn deploy_leaves_out_a_host_that_hangs_or_is_sick() {
    run_script("deploy_sick_host.sh");
}

#[test]
fn restore_decides_its_point_once_and_leaves_no_request() {
    run_script("restore.sh");
}

#[test]
fn the_check_names_what_would_stop_a_member_and_the_furthest_log_converts_whole() {
    run_script("check_etcd.sh");
}

#[test]
fn a_switch_keeps_all_writes_and_follows_what_the_operator_has_changed() {
    run_script("switch.sh");
}

#[test]
fn deploy_restore_and_the_rollback_continue_from_the_records_of_each_release() {
    run_script("released_hosts.sh");
}

#[test]
fn a_switch_survives_interruptions_and_spreads_no_diverged_data() {
    run_script("switch_faults.sh");
}

#[test]
fn a_standby_from_init_keeps_its_clients_after_its_promotion_and_a_restart() {
    run_script("init_standby.sh");
}

#[test]
fn init_and_make_certs_work_on_the_directories_of_each_other() {
    run_script("takeover.sh");
}
