//! The image: an OCI layout as a tar archive, which `docker load` reads, too.
//!
//! It contains the programs, root certificates, and no shell. Paths and the user are those of etcd's image.

use std::path::Path;

use serde_json::{Value, json};

use super::tree::{Tree, gzip};
use super::{Input, NAMES, SUMMARY, VERSION, common_files, list, read, sha256, text};

/// The user for containers that do not run as root.
const USER: u64 = 65532;
const VOLUME: &str = "/var/lib/etcd";
/// Under this name the program starts the command of a container; see `crates/bin/src/container.rs`.
const ENTRYPOINT: &str = "/usr/local/bin/container-entrypoint";

/// The first tag begins with the version of etcd that the server reports, because kubeadm reads it from there.
pub(super) fn tags(input: &Input) -> Result<[String; 3], String> {
    let versions = text(input.program.command("etcd-rs").arg("--version"))?;
    let etcd = versions.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let etcd = etcd.ok_or(format!("no version of etcd in {versions:?}"))?;
    Ok([format!("{etcd}-etcd-rs.{VERSION}"), VERSION.to_owned(), "latest".to_owned()])
}

pub(super) fn archive(input: &Input, tags: &[String]) -> Result<Vec<u8>, String> {
    let files = files(input)?.tar("", input.time)?;
    let mut archive = Tree::default();
    let layer = blob(&mut archive, "application/vnd.oci.image.layer.v1.tar+gzip", gzip(&files)?);
    let config = config(input.program.debian_arch, &input.date("+%FT%TZ")?, &sha256(&files)).to_string();
    let config = blob(&mut archive, "application/vnd.oci.image.config.v1+json", config.into_bytes());
    let manifest_type = "application/vnd.oci.image.manifest.v1+json";
    let manifest =
        json!({"schemaVersion": 2, "mediaType": manifest_type, "config": config, "layers": [layer]});
    let manifest = blob(&mut archive, manifest_type, manifest.to_string().into_bytes());

    let tagged = |tag| {
        let mut manifest = manifest.clone();
        manifest["annotations"] = json!({
            "io.containerd.image.name": format!("docker.io/library/etcd-rs:{tag}"),
            "org.opencontainers.image.ref.name": tag,
        });
        manifest
    };
    let index = json!({"schemaVersion": 2, "manifests": tags.iter().map(tagged).collect::<Vec<_>>()});
    archive.file("index.json", 0o644, index.to_string());
    archive.file("oci-layout", 0o644, json!({"imageLayoutVersion": "1.0.0"}).to_string());
    // Docker reads this file instead of the index, unless it stores its images in containerd.
    let docker = json!([{
        "Config": path_of(&config),
        "RepoTags": tags.iter().map(|tag| format!("etcd-rs:{tag}")).collect::<Vec<_>>(),
        "Layers": [path_of(&layer)],
    }]);
    archive.file("manifest.json", 0o644, docker.to_string());
    archive.tar("", input.time)
}

/// Adds content under its hash, and returns its descriptor.
fn blob(archive: &mut Tree, media_type: &str, content: Vec<u8>) -> Value {
    let descriptor = json!({
        "mediaType": media_type,
        "digest": format!("sha256:{}", sha256(&content)),
        "size": content.len(),
    });
    archive.file(&path_of(&descriptor), 0o644, content);
    descriptor
}

fn path_of(descriptor: &Value) -> String {
    format!("blobs/{}", descriptor["digest"].as_str().unwrap_or_default().replace(':', "/"))
}

fn config(architecture: &str, created: &str, layer: &str) -> Value {
    const SECOND: u64 = 1_000_000_000;
    json!({
        "created": created,
        "architecture": architecture,
        "os": "linux",
        "config": {
            // Operators mount volumes that only root can write.
            "User": "0:0",
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Env": ["PATH=/usr/local/bin:/usr/bin"],
            "Entrypoint": [ENTRYPOINT],
            "Volumes": {VOLUME: {}},
            // The data directory is `default.etcd` in it. A variable for it would forbid the flag --data-dir.
            "WorkingDir": VOLUME,
            "Healthcheck": {
                "Test": ["CMD", "/usr/local/bin/etcd-rs-ctl", "endpoint", "health"],
                "Interval": 10 * SECOND,
                "Timeout": 10 * SECOND,
                // Swarm kills an unhealthy container, and a member may catch up for hours. The first success ends this period.
                "StartPeriod": 24 * 3600 * SECOND,
            },
            "Labels": {
                "org.opencontainers.image.title": "etcd-rs",
                "org.opencontainers.image.description": SUMMARY,
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{layer}")]},
        "history": [{"created": created, "created_by": "cargo xtask dist"}],
    })
}

fn files(input: &Input) -> Result<Tree, String> {
    let mut tree = common_files(input, "usr/")?;
    for (etcds, ours) in NAMES {
        tree.link(&format!("usr/bin/{etcds}"), ours);
        for name in [etcds, ours] {
            tree.link(&format!("usr/local/bin/{name}"), "../../bin/etcd-rs");
        }
    }
    tree.link(ENTRYPOINT.trim_start_matches('/'), "../../bin/etcd-rs");
    tree.file("etc/ssl/certs/ca-certificates.crt", 0o644, root_certificates()?);
    let notice = "usr/share/doc/ca-certificates/copyright";
    tree.file(notice, 0o644, read(&Path::new("/").join(notice))?);
    tree.file("etc/passwd", 0o644, format!("root:x:0:0::/:\netcd-rs:x:{USER}:{USER}::{VOLUME}:\n"));
    tree.file("etc/group", 0o644, format!("root:x:0:\netcd-rs:x:{USER}:\n"));
    // The group lets root write here without capabilities.
    tree.directory(VOLUME.trim_start_matches('/'), 0o775, USER);
    tree.directory("tmp", 0o1777, 0);
    Ok(tree)
}

/// Mozilla's authorities. The host's bundle in `/etc/ssl` would also contain those that its administrator has added.
fn root_certificates() -> Result<Vec<u8>, String> {
    let mut bundle = Vec::new();
    for file in list(Path::new("/usr/share/ca-certificates/mozilla"))? {
        bundle.extend(read(&file)?.trim_ascii_end());
        bundle.push(b'\n');
    }
    Ok(bundle)
}
