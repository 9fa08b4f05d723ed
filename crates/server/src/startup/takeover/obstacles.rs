//! What keeps a member from taking part. Each text has the cause and the remedy.

use std::path::{Path, PathBuf};

use datadir::MemberRecord;
use datadir::takeover::{Layout, Store};
use resources::MemoryLimits;

use super::etcd::Etcd;
use super::settings;
use crate::config::Config;
use crate::startup::sole_member::lists_only_others;

/// The least memory of a member, as in limits.md. Each key takes less memory here than in etcd.
const MEMORY_BYTES_MIN: usize = 256 << 20;

/// Checks for obstacles that last until a restart. Returns etcd's tool for a restore.
pub(super) fn at_start(
    config: &Config,
    layout: &Layout,
    etcd: &Etcd,
    target: Store,
) -> Result<PathBuf, String> {
    if layout.clear_work() {
        return Err(
            "the last attempt was interrupted by a stop, a crash or a lack of memory. Restart this member to try again"
                .to_owned(),
        );
    }
    if config.force_new_cluster {
        return Err("--force-new-cluster is set, so the next start splits the cluster. Remove it".to_owned());
    }
    etcd.check_release()?;
    let restore_tool = etcd.restore_tool()?;
    if target == Store::Etcd {
        let checked = etcd.check_flags(&settings::arguments(), settings::named_values);
        let refusal = |flag| format!("etcd rejects {flag}. Change or remove it, and restart this member");
        return checked.map(|()| restore_tool).map_err(refusal);
    }
    if let Some(distribution) = distribution(&config.data_dir) {
        return Err(format!(
            "{distribution} reads etcd's files itself, and would not start. Use an external cluster"
        ));
    }
    if MemoryLimits::of_process().is_some_and(|limits| limits.max < MEMORY_BYTES_MIN) {
        return Err(format!("the memory limit is too low. Raise it to {} MiB", MEMORY_BYTES_MIN >> 20));
    }
    crate::member::authenticator::tokens(config).map_err(|error| format!("{error}. Correct --auth-token"))?;
    Ok(restore_tool)
}

/// The obstacles that can come and go while the child runs.
pub(super) fn now(
    config: &Config,
    layout: &Layout,
    members: &[MemberRecord],
    target: Store,
) -> Result<(), String> {
    // The child of a new member creates the directory.
    if config.data_dir.exists() {
        layout.check().map_err(|error| error.to_string())?;
    }
    // An estimate must not block a rollback.
    if target == Store::Etcd {
        return Ok(());
    }
    if matches!(members, [only] if lists_only_others(config, &only.peer_urls)) {
        return Err(
            "this member is alone, but --initial-cluster lists only others. List only this member".to_owned()
        );
    }
    let needed = data_bytes(&config.data_dir).saturating_mul(2).saturating_add(config.disk_reserve_bytes);
    match host::free_disk_bytes(&config.data_dir) {
        Some(free) if free < needed => Err(format!(
            "the data's disk has {} MB free, but the conversion needs {} MB. Free some space, or compact and defragment etcd",
            free / 1_000_000,
            needed.div_ceil(1_000_000)
        )),
        _ => Ok(()),
    }
}

/// The size of the database of either program.
#[must_use]
pub fn data_bytes(data_dir: &Path) -> u64 {
    fn size(path: &Path) -> u64 {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
            Err(_) => std::fs::metadata(path).map_or(0, |file| file.len()),
        }
    }
    size(&data_dir.join("member/snap/db")) + size(&data_dir.join("member/state"))
}

/// The distribution of Kubernetes that manages this data directory.
fn distribution(data_dir: &Path) -> Option<&'static str> {
    if data_dir.join("name").is_file() && data_dir.join("config").is_file() {
        return Some("RKE2");
    }
    data_dir.ends_with("k0s/etcd").then_some("k0s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_rke2_and_k0s_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("config"), "").unwrap();
        assert_eq!(distribution(dir.path()), None);
        std::fs::write(dir.path().join("name"), "").unwrap();
        assert_eq!(distribution(dir.path()), Some("RKE2"));
        assert_eq!(distribution(&dir.path().join("k0s/etcd")), Some("k0s"));
        assert_eq!(distribution(&dir.path().join("k0s/external")), None);
    }

    #[test]
    fn a_full_disk_holds_back_a_takeover_but_no_rollback() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout { data_dir: dir.path().to_owned(), wal_dir: None };
        let config = |disk_reserve_bytes| Config {
            data_dir: dir.path().to_owned(),
            disk_reserve_bytes,
            ..Config::default()
        };
        now(&config(0), &layout, &[], Store::EtcdRs).unwrap();
        assert!(now(&config(u64::MAX), &layout, &[], Store::EtcdRs).unwrap_err().contains("Free some space"));
        now(&config(u64::MAX), &layout, &[], Store::Etcd).unwrap();
    }
}
