//! The image: an OCI layout as a tar archive, which `docker load` reads, too.
//!
//! It contains the programs, the shared libraries that they need, and no shell.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::tree::{Tree, gzip};
use super::{Input, SUMMARY, VERSION, deb, license, output, programs, read, sha256};

/// The id of the user and the group that run the server.
const USER: u64 = 65532;
const VOLUME: &str = "/var/lib/etcd";

pub(super) fn archive(input: &Input) -> Result<Vec<u8>, String> {
    let files = files(input)?.tar("", input.time)?;
    let created = output(Command::new("date").args(["-u", "+%FT%TZ", "-d", &format!("@{}", input.time)]))?;
    let created = String::from_utf8_lossy(&created).trim().to_owned();

    let mut archive = Tree::default();
    let layer = blob(&mut archive, "application/vnd.oci.image.layer.v1.tar+gzip", gzip(&files)?);
    let config = config(&created, &sha256(&files)).to_string();
    let config = blob(&mut archive, "application/vnd.oci.image.config.v1+json", config.into_bytes());
    let manifest_type = "application/vnd.oci.image.manifest.v1+json";
    let text = json!({"schemaVersion": 2, "mediaType": manifest_type, "config": config, "layers": [layer]});
    let mut manifest = blob(&mut archive, manifest_type, text.to_string().into_bytes());

    manifest["annotations"] = json!({
        "io.containerd.image.name": "docker.io/library/etcd-rs:latest",
        "org.opencontainers.image.ref.name": "latest",
    });
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    archive.file("index.json", 0o644, index.to_string());
    archive.file("oci-layout", 0o644, json!({"imageLayoutVersion": "1.0.0"}).to_string());
    // Docker before version 25 reads this file instead of the index.
    let docker = json!([{
        "Config": path_of(&config),
        "RepoTags": ["etcd-rs:latest"],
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

fn config(created: &str, layer: &str) -> Value {
    const SECOND: u64 = 1_000_000_000;
    json!({
        "created": created,
        "architecture": deb::architecture(),
        "os": "linux",
        "config": {
            "User": format!("{USER}:{USER}"),
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Env": ["PATH=/usr/bin"],
            "Entrypoint": ["/usr/bin/etcd-rs"],
            // A container's port is published on the host, where clients reach it as localhost.
            "Cmd": ["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379"],
            "Volumes": {VOLUME: {}},
            // The data directory is `default.etcd` in it. A variable for it would forbid the flag --data-dir.
            "WorkingDir": VOLUME,
            "Healthcheck": {
                "Test": ["CMD", "/usr/bin/etcd-rs-ctl", "endpoint", "health"],
                "Interval": 10 * SECOND,
                "Timeout": 10 * SECOND,
                "StartPeriod": 30 * SECOND,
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
    let mut tree = Tree::default();
    programs(input, &mut tree, "usr/bin");
    for (name, program) in [("etcd", "etcd-rs"), ("etcdctl", "etcd-rs-ctl"), ("etcdutl", "etcd-rs-utl")] {
        tree.link(&format!("usr/bin/{name}"), program);
    }
    for library in libraries(&input.programs.join("etcd-rs-ctl"))? {
        tree.file(library.trim_start_matches('/'), 0o755, read(Path::new(&library))?);
    }
    tree.file("usr/share/doc/etcd-rs/LICENSE", 0o644, license(input)?);
    tree.file("etc/passwd", 0o644, format!("root:x:0:0::/:\netcd-rs:x:{USER}:{USER}::{VOLUME}:\n"));
    tree.file("etc/group", 0o644, format!("root:x:0:\netcd-rs:x:{USER}:\n"));
    tree.file("etc/nsswitch.conf", 0o644, "hosts: files dns\n");
    tree.directory(VOLUME.trim_start_matches('/'), 0o700, USER);
    tree.directory("tmp", 0o1777, 0);
    Ok(tree)
}

/// The paths of the shared libraries that a program loads, and of the loader.
fn libraries(program: &Path) -> Result<BTreeSet<String>, String> {
    let listing = output(Command::new("ldd").arg(program))?;
    let listing = String::from_utf8_lossy(&listing);
    let paths = listing.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    Ok(paths.map(str::to_owned).collect())
}
