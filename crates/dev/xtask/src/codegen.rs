//! `cargo xtask codegen`: generates `crates/api/src/generated/` from `proto/`, without protoc.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;

/// The client API.
const PUBLIC: [&str; 8] = [
    "kv.proto",
    "auth.proto",
    "rpc.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "reflection.proto",
    "store.proto",
];
/// The protocol between members.
const INTERNAL: [&str; 1] = ["internal.proto"];
/// The message and the field that the generated struct lacks. Only a member with an audit log decodes it, by its own code.
const WIRE_ONLY: (&str, &str) = ("Request", "author");

/// Generates the code; with `check`, only compares it with the committed code. Unchanged files are not
/// written, so that cargo does not rebuild their dependents.
pub(crate) fn run(root: &Path, check: bool) -> Result<(), String> {
    let fresh = root.join("target/codegen");
    let committed = root.join("crates/api/src/generated");
    // Files of an earlier run would be taken for generated ones.
    if fresh.exists() {
        fs::remove_dir_all(&fresh).map_err(|e| format!("empty {}: {e}", fresh.display()))?;
    }
    for dir in [&fresh, &committed] {
        fs::create_dir_all(dir).map_err(|e| format!("create {}: {e}", dir.display()))?;
    }
    generate(root, &fresh)?;
    let stale = stale(&fresh, &committed)?;
    if check && !stale.is_empty() {
        return Err(format!(
            "generated code is out of date: {}; run `cargo xtask codegen`",
            stale.join(", ")
        ));
    }
    stale.iter().try_for_each(|name| replace(&committed.join(name), &fresh.join(name)))
}

/// The files that differ between the directories, or exist in only one of them.
fn stale(fresh: &Path, committed: &Path) -> Result<Vec<String>, String> {
    let mut names = [files(fresh)?, files(committed)?].concat();
    names.sort();
    names.dedup();
    names.retain(|name| fs::read(fresh.join(name)).ok() != fs::read(committed.join(name)).ok());
    Ok(names)
}

/// Replaces a file with a new one; deletes it if the new one does not exist.
fn replace(old: &Path, new: &Path) -> Result<(), String> {
    let replaced = if new.exists() { fs::copy(new, old).map(drop) } else { fs::remove_file(old) };
    replaced.map_err(|e| format!("replace {}: {e}", old.display()))
}

fn files(dir: &Path) -> Result<Vec<String>, String> {
    let entries = fs::read_dir(dir).map_err(|e| format!("read {}: {e}", dir.display()))?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
}

fn generate(root: &Path, out: &Path) -> Result<(), String> {
    let proto = root.join("proto");
    let paths = |names: &[&str]| -> Vec<PathBuf> { names.iter().map(|name| proto.join(name)).collect() };
    describe(&proto, &paths(&PUBLIC), &out.join("descriptors.bin"))?;
    // Tests of other programs implement etcd's services. Ours has only a client. The messages that it imports
    // are generated again with the others.
    let (ours, others): (Vec<&str>, Vec<&str>) =
        PUBLIC.into_iter().chain(INTERNAL).partition(|name| *name == "store.proto");
    for (names, has_servers) in [(ours, false), (others, true)] {
        let mut descriptors =
            protox::compile(paths(&names), [&proto]).map_err(|e| format!("parse proto/: {e:?}"))?;
        let internal = descriptors.file.iter_mut().filter(|file| INTERNAL.contains(&file.name()));
        for message in internal.flat_map(|file| &mut file.message_type).filter(|it| it.name() == WIRE_ONLY.0)
        {
            message.field.retain(|field| field.name() != WIRE_ONLY.1);
        }
        tonic_prost_build::configure()
            .bytes(".")
            .client_mod_attribute(".", "#[cfg(feature = \"client\")]")
            .server_mod_attribute(".", "#[cfg(feature = \"server\")]")
            .build_server(has_servers)
            .build_transport(false)
            .out_dir(out)
            .compile_fds(descriptors)
            .map_err(|e| format!("generate into {}: {e}", out.display()))?;
    }
    Ok(())
}

/// Writes the descriptors of the client API, which the server returns to reflection clients. Comments are
/// removed.
fn describe(proto: &Path, paths: &[PathBuf], out: &Path) -> Result<(), String> {
    let mut descriptors = protox::compile(paths, [proto]).map_err(|e| format!("parse proto/: {e:?}"))?;
    descriptors.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(out, descriptors.encode_to_vec()).map_err(|e| format!("write {}: {e}", out.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers a committed file that is no longer generated.
    #[test]
    fn a_file_that_is_no_longer_generated_is_stale() {
        let dir = std::env::temp_dir().join(format!("etcd-rs-xtask-{}", std::process::id()));
        let fresh = dir.join("fresh");
        let committed = dir.join("committed");
        for (path, text) in [
            (fresh.join("same"), "1"),
            (fresh.join("changed"), "2"),
            (fresh.join("new"), "1"),
            (committed.join("same"), "1"),
            (committed.join("changed"), "1"),
            (committed.join("old"), "1"),
        ] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let found = stale(&fresh, &committed).unwrap();
        assert_eq!(found, ["changed", "new", "old"]);
        for name in found {
            replace(&committed.join(&name), &fresh.join(&name)).unwrap();
        }
        assert!(stale(&fresh, &committed).unwrap().is_empty());
        fs::remove_dir_all(dir).unwrap();
    }
}
