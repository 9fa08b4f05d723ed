//! A Kubernetes of one node, which pulls no image.
//!
//! Its components are services of systemd, and the member of our Debian package is its store. Their settings are in the
//! folder `kubernetes` of this crate.

use std::path::Path;

use serde_json::json;

use super::commands::{eventually, run};
use super::host::Host;
use crate::dist::{Tree, read, sha256};

/// The settings name the address of this host.
const NODE: u8 = 100;
/// No volume is used twice, so that a new claim always gets an empty one.
const VOLUMES: usize = 16;

/// Starts the node, with the images of both releases.
pub(super) fn start() -> Result<Host, String> {
    let node = Host::create(NODE)?;
    node.run("apt-get install --yes /srv/new/etcd-rs.deb")?;
    node.run("systemctl enable --now etcd-rs")?;
    node.run("cp /srv/kubernetes/containerd.toml /etc/containerd/config.toml")?;
    node.run("systemctl start containerd")?;
    node.write("/root/pause.tar", pause_image(&node)?)?;
    for image in ["pause.tar", "/srv/old/etcd-rs.oci.tar", "/srv/new/etcd-rs.oci.tar"] {
        node.run(&format!("ctr --namespace k8s.io images import {image}"))?;
    }

    // Without a route, the node could not call the address of a service.
    node.run("ip route add 10.96.0.0/12 dev eth0")?;
    // The bucket answers the pods by this route.
    run(&format!("ip route add 10.1.0.0/16 via {}", node.address))?;
    for phase in ["certs all", "kubeconfig super-admin"] {
        node.run(&format!("kubeadm init phase {phase} --config /srv/kubernetes/kubeadm.yaml"))?;
    }
    node.run("install -D --mode=600 /etc/kubernetes/super-admin.conf .kube/config")?;
    start_component(&node, "kube-apiserver")?;
    eventually(|| node.run("kubectl get --raw /readyz"))?;
    for component in ["kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "coredns"] {
        start_component(&node, component)?;
    }
    create_volumes(&node)?;
    eventually(|| node.run("kubectl get serviceaccount default"))?;
    eventually(|| node.run(&format!("kubectl wait --for=condition=Ready node/{}", node.name)))?;
    Ok(node)
}

fn start_component(node: &Host, name: &str) -> Result<(), String> {
    let flags = name.to_uppercase().replace('-', "_");
    node.run(&format!(
        "systemd-run --unit={name} --working-directory=/etc/kubernetes \
         --property=EnvironmentFile=/srv/kubernetes/flags.env /srv/bin/{name} ${flags}"
    ))
    .map(drop)
}

/// The image of the process that holds a pod's namespaces, in the format of `docker save`.
fn pause_image(node: &Host) -> Result<Vec<u8>, String> {
    let mut layer = Tree::default();
    layer.file("sleep", 0o755, read(Path::new(&node.path("/bin/busybox")))?);
    let layer = layer.tar("", 0)?;
    let config = json!({
        "os": "linux",
        "architecture": node.run("dpkg --print-architecture")?,
        "config": {"Entrypoint": ["/sleep", "365d"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer))]},
    });
    let manifest =
        json!([{"RepoTags": ["localhost/pause:1"], "Config": "config.json", "Layers": ["layer.tar"]}]);
    let mut image = Tree::default();
    image.file("layer.tar", 0o644, layer);
    image.file("config.json", 0o644, config.to_string());
    image.file("manifest.json", 0o644, manifest.to_string());
    image.tar("", 0)
}

fn create_volumes(node: &Host) -> Result<(), String> {
    let this_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]});
    let mut volumes = Vec::new();
    for number in 0..VOLUMES {
        // A new file system has this directory.
        node.run(&format!("mkdir --parents --mode=700 /volumes/{number}/lost+found"))?;
        volumes.push(json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": format!("volume-{number}")},
            "spec": {
                "local": {"path": format!("/volumes/{number}")},
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [this_node]}]}},
            },
        }));
    }
    node.write(
        "/root/volumes.json",
        json!({"apiVersion": "v1", "kind": "List", "items": volumes}).to_string(),
    )?;
    node.run("kubectl create --validate=false --filename volumes.json").map(drop)
}
