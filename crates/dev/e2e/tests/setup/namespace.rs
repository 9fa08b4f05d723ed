//! `backup restore-keys --namespace` under the controllers of Kubernetes. `ctl/backup/kubernetes.rs` tests each rule.

use etcd_rs_e2e as e2e;

#[test]
fn a_deleted_namespace_returns_from_a_backup_and_from_a_snapshot() {
    let apiserver = e2e::tool("kube-apiserver");
    let tools = [("KUBERNETES", apiserver.parent().unwrap()), ("KUBECTL", &e2e::tool("kubectl"))];
    crate::init::run_script_with("namespace.sh", &tools);
}
