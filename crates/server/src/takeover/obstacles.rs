//! What keeps a member from taking part. Each text has the cause and the remedy.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use config::Config;
use config::url::Url;
use datadir::MemberRecord;
use datadir::takeover::{EtcdFacts, Layout, Store};
use resources::{MemoryLimits, ThreadBudget};

use super::etcd::{Etcd, EtcdRelease};
use super::{settings, trial};
use crate::audit::AuditFile;
use crate::startup::sole_member::lists_only_others;
use crate::startup::threads;
use crate::transport::serve::Capacity;

/// The least memory of a member, as in limits.md. Each key takes less memory here than in etcd.
const MEMORY_BYTES_MIN: usize = 256 << 20;
/// etcd allocates two segments of its log in advance.
const ETCD_WAL_BYTES: u64 = 128_000_000;

/// Checks for obstacles that last until a restart. Returns etcd's tool for a restore.
pub(super) async fn at_start(
    config: &Config,
    layout: &Layout,
    etcd: &Etcd,
    target: Store,
) -> Result<PathBuf, String> {
    trial::clear(&layout.data_dir);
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
    let restore_tool = etcd.restore_tool().map_err(|error| error.to_string())?;
    if target == Store::Etcd {
        if let Some(flag) = etcd.rejected_flag(&settings::arguments(), settings::named_values) {
            return Err(format!("etcd rejects {flag}. Change or remove it, and restart this member"));
        }
        check_ports(config)?;
        return match Box::pin(trial::rejection(etcd, config)).await {
            Some(cause) => {
                Err(format!("etcd rejects its settings: {cause}. Change them, and restart this member"))
            }
            None => Ok(restore_tool),
        };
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
    check_start(config).map_err(|error| {
        format!("etcd-rs could not start: {error}. Correct that, and restart this member")
    })?;
    Ok(restore_tool)
}

/// Go binds both address families for a wildcard, so etcd cannot listen on another address with that port. The trial has
/// private ports, and does not show that.
fn check_ports(config: &Config) -> Result<(), String> {
    let lists = [
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_peer_urls,
        &config.listen_metrics_urls,
    ];
    let urls = lists.into_iter().flatten().filter_map(|url| Url::parse(url).ok());
    let urls = Vec::from_iter(urls.filter(|url| !url.scheme().is_unix() && url.port() != 0));
    let is_wildcard =
        |url: &&Url| url.host().trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    for wildcard in urls.iter().filter(is_wildcard).filter(|_| !config.socket_reuse_port) {
        if let Some(other) =
            urls.iter().find(|url| url.port() == wildcard.port() && url.host() != wildcard.host())
        {
            return Err(format!(
                "etcd cannot listen on both {wildcard} and {other}. Keep only the first, which serves IPv4 and IPv6 there, and \
                 restart this member"
            ));
        }
    }
    Ok(())
}

/// Repeats the steps of a start that need no data, and that etcd does not have.
fn check_start(config: &Config) -> crate::error::Result<()> {
    for dir in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
        datadir::data_dir::check_no_comment(dir)?;
    }
    Capacity::of_process()?;
    AuditFile::open(host::Host::REAL, config)?;
    let budget = ThreadBudget::of_process_within(config.memory_limit_bytes);
    threads::try_out(budget)
        .map_err(crate::error::Error::io("start threads within pids.max, TasksMax and ulimit -u"))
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

/// Applies the checks of etcd's data, while etcd runs and again after the conversion.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DataCheck {
    /// `None` if this parent never converts.
    release: Option<EtcdRelease>,
    serves_v2: bool,
    /// Whether the operator has accepted the risks.
    pub(super) has_consent: bool,
    /// The result of the last successful read.
    facts: EtcdFacts,
    /// The facts of the database alone, if that read has found no obstacle. The v2 store takes a replay of the log, so it is
    /// not read again until they change.
    passed: Option<EtcdFacts>,
}

impl DataCheck {
    pub(super) fn new(release: EtcdRelease, serves_v2: bool, has_consent: bool) -> Self {
        Self { release: Some(release), serves_v2, has_consent, ..Self::default() }
    }

    /// Reads etcd's files. A read can fail while etcd writes them.
    pub(super) fn now(&mut self, layout: &Layout) -> Result<(), String> {
        self.read_by(|with_v2| EtcdFacts::peek(&layout.data_dir, layout.wal_dir.as_deref(), with_v2).ok())
    }

    fn read_by(&mut self, mut peek: impl FnMut(bool) -> Option<EtcdFacts>) -> Result<(), String> {
        let has_v2_store = self.release.is_some_and(EtcdRelease::has_v2_store);
        if let Some(database) = peek(false).filter(|database| self.passed != Some(*database))
            && let Some(facts) = peek(has_v2_store && (self.serves_v2 || !database.has_auth))
        {
            self.facts = facts;
            self.passed = facts.check().is_ok().then_some(database);
        }
        self.judge()
    }

    fn judge(self) -> Result<(), String> {
        self.facts.check().map_err(|error| error.to_string())?;
        self.accepted_risks(self.facts).map(drop)
    }

    /// Fails if there is a risk, and no consent.
    pub(super) fn accepted_risks(self, facts: EtcdFacts) -> Result<Vec<String>, String> {
        let has_open_member_list = self.release.is_some_and(EtcdRelease::lists_members_without_token);
        let risks = facts.risks(has_open_member_list, self.serves_v2);
        let risks = Vec::from_iter(risks.map(|risk| risk.to_string()));
        if risks.is_empty() || self.has_consent {
            return Ok(risks);
        }
        Err(format!("{}. Then set ETCD_TAKEOVER_TO=etcd-rs on all members", risks.join(". Also, ")))
    }
}

/// Checks that etcd can write after a rollback. `bytes` is the size of its restored database.
pub(super) fn room_for_etcd(bytes: u64, quota: Option<u64>, wal_dir: Option<&Path>) -> Result<(), String> {
    // etcd needs new pages for each write, before it frees the old ones.
    if let Some(quota) = quota.filter(|quota| bytes + bytes / 10 >= *quota) {
        let enough = (bytes + bytes / 2).next_multiple_of(1 << 20);
        return Err(format!(
            "the data takes {bytes} bytes in etcd's format, which leaves no room in its quota of {quota}. Restart each \
             member with --quota-backend-bytes={enough} or more. Or compact the history, and then restart each member"
        ));
    }
    match wal_dir.and_then(host::free_disk_bytes) {
        Some(free) if free < ETCD_WAL_BYTES => Err(format!(
            "the disk of --wal-dir has {} MB free, but etcd's log needs {} MB. Free some space, and restart this member",
            free / 1_000_000,
            ETCD_WAL_BYTES / 1_000_000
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

    /// Regression: etcd exited after the decision, because its first listener had both address families.
    #[test]
    fn a_wildcard_must_have_its_port_alone() {
        let check = |urls: &str| {
            check_ports(&Config {
                listen_client_urls: urls.split(',').map(str::to_owned).collect(),
                ..Config::default()
            })
        };
        for refused in ["http://0.0.0.0:2379,http://[::]:2379", "http://127.0.0.1:2379,http://[::]:2379"] {
            assert!(check(refused).unwrap_err().contains("cannot listen on both"), "{refused}");
        }
        for accepted in [
            "http://127.0.0.1:2379,http://[::1]:2379",
            "http://[::]:2379,http://0.0.0.0:4001",
            "http://0.0.0.0:2379,https://0.0.0.0:2379",
        ] {
            assert_eq!(check(accepted), Ok(()), "{accepted}");
        }
    }

    #[test]
    fn the_named_quota_suffices() {
        let check = |quota| room_for_etcd(41_000_000, quota, None);
        assert!(check(Some(42_000_000)).unwrap_err().contains("--quota-backend-bytes=61865984 "));
        assert_eq!([Some(61_865_984), Some(46_000_000), None].map(check), [Ok(()), Ok(()), Ok(())]);
    }

    #[test]
    fn authentication_needs_consent_only_if_clients_can_lose_a_call() {
        let passes = |version, has_consent, has_auth| {
            let check = DataCheck::new(EtcdRelease::parse(version).unwrap(), false, has_consent);
            check.accepted_risks(EtcdFacts { has_auth, ..EtcdFacts::default() }).is_ok()
        };
        assert!(!passes("3.5.16", false, true));
        assert!(
            passes("3.5.16", true, true) && passes("3.5.16", false, false) && passes("3.5.28", false, true)
        );
    }

    /// Regression: each check replayed etcd's log while the takeover waited for consent.
    #[test]
    fn the_v2_store_is_read_again_only_while_it_has_an_obstacle() {
        let replays = |stored: EtcdFacts| {
            let mut check = DataCheck::new(EtcdRelease::parse("3.5.28").unwrap(), true, false);
            let database = EtcdFacts { has_auth: stored.has_auth, ..EtcdFacts::default() };
            let mut count = 0;
            for _ in 0..3 {
                let checked = check.read_by(|with_v2| {
                    count += u32::from(with_v2);
                    Some(if with_v2 { stored } else { database })
                });
                checked.unwrap_err();
            }
            count
        };
        assert_eq!(replays(EtcdFacts { has_auth: true, has_v2_data: true, ..EtcdFacts::default() }), 1);
        assert_eq!(replays(EtcdFacts { has_v2_auth: true, ..EtcdFacts::default() }), 3);
    }

    /// Regression: a takeover locked anonymous clients of the v2 API out, and revived keys that a rollback had left.
    #[test]
    fn v2_keys_need_consent_only_if_that_api_changes_for_its_clients() {
        let passes = |facts, serves_v2, has_consent| {
            let check = DataCheck::new(EtcdRelease::parse("3.5.28").unwrap(), serves_v2, has_consent);
            check.accepted_risks(facts).is_ok()
        };
        let locked = EtcdFacts { has_auth: true, has_v2_data: true, ..EtcdFacts::default() };
        for facts in [locked, EtcdFacts { has_left_v2_keys: true, ..EtcdFacts::default() }] {
            assert!(!passes(facts, true, false));
            assert!(passes(facts, true, true) && passes(facts, false, false));
        }
        assert!(passes(EtcdFacts { has_auth: false, ..locked }, true, false));
        assert!(passes(EtcdFacts { has_v2_data: false, ..locked }, true, false));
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
