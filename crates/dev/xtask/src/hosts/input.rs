//! Collects all files that the tests use, because the sandbox can neither download nor read the caller's files.
//!
//! Each host sees the collection as `/srv`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::commands::{command, run, step};
use crate::dist::{list, sha256, text};

const DEBIAN: &str = "--variant=apt --include=systemd-sysv,dbus,passwd,ca-certificates,openssl,mount,iproute2,\
                      nftables,iptables,containerd,containernetworking-plugins,busybox-static,\
                      openssh-server,openssh-client,sudo,fish bookworm";
const ETCD: &str = "3.7.5";
const KUBERNETES_TOOLS: &str =
    "helm coredns kubeadm kubectl kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy";
/// How the name of a file in `dist/` begins and ends.
const PACKAGES: [(&str, &str); 2] = [("etcd-rs_", ".deb"), ("etcd-rs-", ".oci.tar")];

/// Lists what [`collect`] would lack. `scripts/tool` reports its own needs.
pub(super) fn missing(releases: &[(&str, &Path)]) -> Vec<String> {
    let packages = releases.iter().flat_map(|(_, checkout)| PACKAGES.map(|name| package(checkout, name)));
    let mmdebstrap = run("mmdebstrap --version").err().map(|_| "`mmdebstrap`".to_owned());
    packages.filter_map(Result::err).chain(mmdebstrap).collect()
}

pub(super) fn collect(
    root: &Path,
    releases: &[(&str, &Path)],
    with_kubernetes: bool,
    input: &Path,
) -> Result<(), String> {
    let copy = |from: &Path, to: &str| {
        let to = input.join(to);
        create_directory(to.parent().unwrap_or(input))?;
        text(command("cp --recursive --dereference").arg(from).arg(to)).map(drop)
    };
    copy(&env::current_exe().map_err(|error| error.to_string())?, "xtask")?;
    copy(&root.join("crates/dev/xtask/kubernetes"), "kubernetes")?;
    for (release, checkout) in releases {
        copy(&checkout.join("contrib"), release)?;
        for name @ (_, extension) in PACKAGES {
            copy(&package(checkout, name)?, &format!("{release}/etcd-rs{extension}"))?;
        }
    }
    step("get the tools", || {
        KUBERNETES_TOOLS.split(' ').filter(|_| with_kubernetes).chain(["minio"]).try_for_each(|tool| {
            let path = text(Command::new(root.join("scripts/tool")).arg(tool))?;
            copy(Path::new(path.trim()), &format!("bin/{tool}"))
        })
    })?;
    step("get etcd", || {
        let newest = text(Command::new(root.join("scripts/real-etcd")).env("ETCD_REAL", ETCD))?;
        copy(Path::new(newest.trim()), "etcd")?;
        create_directory(&input.join("debian"))?;
        text(command("apt-get download etcd-server etcd-client").current_dir(input.join("debian"))).map(drop)
    })?;
    step("get Debian", || copy(&debian(&root.join("target/hosts"))?, "debian.tar"))
}

fn package(checkout: &Path, (start, end): (&str, &str)) -> Result<PathBuf, String> {
    let dist = checkout.join("dist");
    let mut paths = list(&dist).unwrap_or_default();
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(start) && name.ends_with(end)
    });
    match &paths[..] {
        [path] => Ok(path.clone()),
        _ => Err(format!("exactly one {}/{start}*{end}, from `make dist`", dist.display())),
    }
}

/// Returns the archive of a host's files. The first call builds it from Debian's mirror.
fn debian(cache: &Path) -> Result<PathBuf, String> {
    let archive = cache.join(format!("debian-{}.tar", &sha256(DEBIAN.as_bytes())[..8]));
    if !archive.exists() {
        create_directory(cache)?;
        let part = cache.join(format!("part-{}.tar", std::process::id()));
        text(
            command(&format!("unshare --pid --fork --mount-proc mmdebstrap --mode=root {DEBIAN}")).arg(&part),
        )?;
        fs::rename(&part, &archive).map_err(|error| format!("{}: {error}", archive.display()))?;
    }
    Ok(archive)
}

fn create_directory(path: &Path) -> Result<(), String> {
    fs::create_dir_all(path).map_err(|error| format!("{}: {error}", path.display()))
}
