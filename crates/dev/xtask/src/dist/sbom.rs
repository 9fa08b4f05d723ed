//! The software bill of materials (SBOM) of the program, which Syft writes as `CycloneDX`.
//!
//! `Cargo.lock` also has the crates of tests, tools and other platforms. So Syft scans a directory that lists only what
//! the program contains.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::crates::Crates;
use super::program::is_native;
use super::{Input, VERSION, read, sha256, text, write};

/// Syft neither uses the network nor writes a cache, and names no file of this host.
const SETTINGS: &str = "\
check-for-app-update: false
cache: {ttl: 0}
file: {metadata: {selection: none}}
default-catalogers: [rust-cargo-lock-cataloger, dpkg-db-cataloger]
output: [cyclonedx-json@1.6]
";

/// Returns the SBOM. The directory `scratch` holds Syft's input for a moment.
pub(super) fn document(input: &Input, crates: &Crates, scratch: &Path) -> Result<Vec<u8>, String> {
    let directory = scratch.join("sbom");
    let scanned = scan(input, crates, &directory);
    let removed = fs::remove_dir_all(&directory);
    let mut document: Value = serde_json::from_str(&scanned?).map_err(|error| format!("syft: {error}"))?;
    removed.map_err(|error| format!("{}: {error}", directory.display()))?;

    // Syft writes a random serial number and the present time, and describes the directory instead of the program.
    document.as_object_mut().ok_or("syft: the output is no JSON object")?.remove("serialNumber");
    document["metadata"]["timestamp"] = input.date("+%Y-%m-%dT%H:%M:%SZ")?.into();
    document["metadata"]["component"] = json!({
        "type": "application",
        "name": "etcd-rs",
        "version": VERSION,
        "hashes": [{"alg": "SHA-256", "content": sha256(&input.program.stripped)}],
    });
    Ok(format!("{document:#}\n").into_bytes())
}

fn scan(input: &Input, crates: &Crates, directory: &Path) -> Result<String, String> {
    let lock = read(&input.root.join("Cargo.lock"))?;
    // A cross compiler has its own packages of these libraries.
    let arch = input.program.debian_arch;
    let suffix = if is_native(input.program.arch) { format!(":{arch}") } else { format!("-{arch}-cross") };
    let libraries = ["libc6", "libstdc++6"].map(|package| format!("{package}{suffix}"));
    for (name, bytes) in [
        ("syft.yaml", SETTINGS.into()),
        ("Cargo.lock", lock_file(&String::from_utf8_lossy(&lock), crates).into_bytes()),
        (
            "var/lib/dpkg/status",
            text(Command::new("dpkg-query").arg("--status").args(libraries))?.into_bytes(),
        ),
        ("etc/os-release", read(Path::new("/etc/os-release"))?),
    ] {
        let path = directory.join(name);
        let parent = path.parent().unwrap_or(directory);
        fs::create_dir_all(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        write(&path, &bytes)?;
    }
    let syft = text(Command::new(input.root.join("scripts/tool")).arg("syft"))?;
    text(Command::new(syft.trim()).args(["scan", "dir:.", "--config", "syft.yaml"]).current_dir(directory))
}

/// Reduces a lock file to the crates of the program, and to the dependencies that they have there.
fn lock_file(lock: &str, crates: &Crates) -> String {
    let linked = lock.split("\n\n").filter_map(|table| {
        let value = |key| table.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix('"'));
        let key = format!("{} {}", value("name = \"")?, value("version = \"")?);
        let fields = table.split("\ndependencies = ").next()?.trim_end();
        Some(format!("{fields}\ndependencies = {}\n", json!(crates.dependencies.get(&key)?)))
    });
    linked.collect::<Vec<_>>().join("\n")
}
