//! The configuration of a member.
//!
//! [`flags`] converts the user's input to a [`Config`], and [`Config::check`] validates
//! it with etcd's error messages.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod discovery;
mod error;
pub mod flags;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
pub mod logging;
#[doc(hidden)]
pub mod memory_budget;
#[doc(hidden)]
pub mod page_origin;
#[doc(hidden)]
pub mod password_file;
#[doc(hidden)]
pub mod restore_request;
mod retention;
mod security;
mod standby;
mod traces;
#[doc(hidden)]
pub mod url;

use std::path::PathBuf;
use std::time::Duration;

use tracing_subscriber::filter::LevelFilter;

use crate::url::Url;

pub use discovery::{Discovery, Registry};
pub use error::{Error, Result};
pub use retention::AutoCompaction;
#[doc(hidden)]
pub use retention::Retention;
pub use security::{ClientTls, PeerTls};
pub use standby::StandbyOptions;
pub use traces::Tracing;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// A JSON object in each line, as in etcd.
    Json,
    /// Tab-separated columns for people.
    Console,
}

/// A destination for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error; also the meaning of `default`.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal.
    Journal,
    /// A file, to which lines are appended.
    File(PathBuf),
}

/// When to rotate the log file, and which old files to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// The maximum size of a log file, in bytes.
    pub max_bytes: u64,
    /// How many days to keep old files; 0 for no limit.
    pub max_days: u64,
    /// How many old files to keep; 0 for no limit.
    pub max_backups: usize,
    /// Whether to compress old files.
    pub compress: bool,
}

impl Default for LogRotation {
    fn default() -> Self {
        Self { max_bytes: 100 * 1024 * 1024, max_days: 0, max_backups: 0, compress: false }
    }
}

/// Whether a new member creates a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The members of the initial cluster create a new cluster.
    New,
    /// The cluster exists, and the member was added to it.
    Existing,
}

/// The settings of a member, with a field for each flag. [`Config::default`] has etcd's defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the member.
    pub name: String,
    /// The data directory. The default of the flag is `NAME.etcd`.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log; `None` for one in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The URLs to serve clients on. Port 0 selects a free port.
    pub listen_client_urls: Vec<String>,
    /// The URLs to serve plain HTTP on. If there are any, `listen_client_urls` serve only gRPC.
    pub listen_client_http_urls: Vec<String>,
    /// The URLs that this member announces to clients.
    pub advertise_client_urls: Vec<String>,
    /// The URLs to serve other members on.
    pub listen_peer_urls: Vec<String>,
    /// The URLs that this member announces to the other members. Its ID is derived from them.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The `name=url` pairs of the initial members, separated by commas. It is empty if discovery is used.
    pub initial_cluster: String,
    /// Whether the initial members create a new cluster, or this member joins an existing one.
    pub initial_cluster_state: ClusterState,
    /// Distinguishes clusters with the same URLs.
    pub initial_cluster_token: String,
    /// How the initial members find each other without `initial_cluster`.
    pub discovery: Discovery,
    /// Whether to remove all other members from the cluster, whatever the membership was.
    pub force_new_cluster: bool,
    /// The file that these settings were read from. A stopping member checks whether the file still has
    /// `force-new-cluster`.
    pub config_file: Option<PathBuf>,
    /// Whether a member without data bootstraps the cluster, joins it or replaces the member whose data it has
    /// lost, according to what the members in `initial_cluster` report.
    pub auto_join: bool,
    /// Whether this member serves all calls while it is a learner. With `auto_join` it adds itself as a learner.
    pub observer: bool,
    /// A leader transfers its leadership to a voter with a higher priority.
    pub leader_priority: u32,
    /// The cluster that a new cluster follows, and the credentials for any source.
    pub standby: StandbyOptions,
    /// The TLS settings for client connections.
    pub client_tls: ClientTls,
    /// The TLS settings for peer connections.
    pub peer_tls: PeerTls,
    /// The validity of generated certificates, in years.
    pub self_signed_cert_validity: u32,
    /// The interval of the leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// The time without a heartbeat after which a follower starts an election.
    pub election_timeout: Duration,
    /// The number of entries after which the state is saved and the log is truncated.
    pub snapshot_count: u64,
    /// Whether a member checks that it could win an election before it starts one.
    pub pre_vote: bool,
    /// Whether the last leader campaigns within one election timeout after its restart. Other members wait for one to two.
    pub initial_election_tick_advance: bool,
    /// Whether a leader is replaced at once when a majority of the members finds its peer port closed, instead of
    /// after an election timeout.
    pub immediate_failover: bool,
    /// How many entries remain in the log after truncation, so that a slow follower needs no snapshot.
    pub snapshot_catchup_entries: u64,
    /// The quota for live bytes, above which writes are refused; `None` for no limit.
    pub quota_backend_bytes: Option<u64>,
    /// Whether a NOSPACE alarm is disarmed automatically when there is room in the quota again.
    pub quota_auto_disarm: bool,
    /// The free disk space, in bytes, below which only deletes and compactions are accepted; 0 for none. A small
    /// store keeps less, unless the value is above the default.
    pub disk_reserve_bytes: u64,
    /// The interval at which the leader checks whether a downgrade is complete; 0 for never.
    pub downgrade_check_time: Duration,
    /// The maximum size of a request, in bytes.
    pub max_request_bytes: usize,
    /// The memory budget for all large responses in progress, in bytes. Further ones wait. The default is 256 MiB,
    /// or a quarter of the memory limit if that is less.
    pub answer_bytes_max: Option<usize>,
    /// The maximum number of comparisons, and of operations in each branch, of a transaction.
    pub max_txn_ops: usize,
    /// The maximum number of concurrent streams of a connection. `u32::MAX` selects the server's default of
    /// 100 000.
    pub max_concurrent_streams: u32,
    /// Has no effect: clients may ping at any rate.
    pub grpc_keepalive_min_time: Duration,
    /// The idle time after which the server sends a keepalive ping.
    pub grpc_keepalive_interval: Duration,
    /// How long the server waits for the response to a keepalive ping before it closes the connection.
    pub grpc_keepalive_timeout: Duration,
    /// The interval of progress notifications to idle watchers that requested them.
    pub watch_progress_notify_interval: Duration,
    /// The settings of automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// How many records a compaction processes between two pauses.
    pub compaction_batch_limit: usize,
    /// The length of the pauses during a compaction.
    pub compaction_sleep_interval: Duration,
    /// The size of the block cache of the state, in bytes. The default depends on the size of the state and on the
    /// memory limit.
    pub cache_bytes: Option<usize>,
    /// Whether to refuse membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners.
    pub max_learners: usize,
    /// The type of authentication tokens: `simple`, or `jwt` with its options. If empty, no tokens are
    /// issued.
    pub auth_token: String,
    /// The time after its last use at which a simple token expires.
    pub auth_token_ttl: Duration,
    /// The cost factor of bcrypt, from 4 to 31. Other values mean 10.
    pub bcrypt_cost: u32,
    /// The interval at which the leader compares the hashes of all members; 0 for never.
    pub corrupt_check_time: Duration,
    /// Whether a restarted member compares its data with the other members before it serves clients.
    pub initial_corrupt_check: bool,
    /// Whether the leader compares the hashes that compactions compute.
    pub compact_hash_check: bool,
    /// The interval at which the leader compares the hashes of compactions.
    pub compact_hash_check_time: Duration,
    /// Whether gRPC's health service reports "not serving" during a defragmentation.
    pub stop_grpc_service_on_defrag: bool,
    /// The origins of other web pages than the member's own that may send requests; `*` for all.
    pub cors: Vec<String>,
    /// The host names that plain HTTP requests without TLS may have; `*` or an empty list for all.
    pub host_whitelist: Vec<String>,
    /// Whether to serve the API as JSON over plain HTTP, too.
    pub enable_grpc_gateway: bool,
    /// Whether to serve the v2 API.
    pub enable_v2: bool,
    /// Whether the leader bounds the history of v2 keys, if the v2 API is served without
    /// [`auto_compaction`](Self::auto_compaction). Any flag of automatic compaction turns this off.
    pub compact_v2_history: bool,
    /// Whether other processes may listen on the same ports (`SO_REUSEPORT`).
    pub socket_reuse_port: bool,
    /// Whether to serve gRPC reflection, which describes the API.
    pub enable_grpc_reflection: bool,
    /// Applying a batch of entries is logged if it takes longer.
    pub warning_apply_duration: Duration,
    /// Unary calls that take longer are logged.
    pub warning_unary_request_duration: Duration,
    /// Additional URLs for `/metrics` and `/health`.
    pub listen_metrics_urls: Vec<String>,
    /// Whether `/metrics` includes the latency of gRPC calls.
    pub extensive_metrics: bool,
    /// The prefixes whose number of keys and size `/metrics` includes.
    pub prefix_metrics: Vec<String>,
    /// Whether to serve CPU profiles on the client port, below `/debug/pprof/`.
    pub enable_pprof: bool,
    /// Whether to serve the console, a web page, on the client port at `/console/`.
    pub console: bool,
    /// Whether to serve the console with forms that change keys and quotas.
    pub console_write: bool,
    /// The settings of distributed tracing.
    pub tracing: Tracing,
    /// The lowest level that is logged.
    pub log_level: LevelFilter,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The destinations of log lines.
    pub log_outputs: Vec<LogOutput>,
    /// Whether to rotate the log file.
    pub enable_log_rotation: bool,
    /// When to rotate the log file, and which old files to keep.
    pub log_rotation: LogRotation,
    /// The memory for current values. The default is 32 MiB, and up to a quarter of the memory limit for values that are
    /// read often. The default shrinks if the keys need that memory.
    pub value_cache_bytes: Option<usize>,
    /// Admits a member that cannot be called at its peer URLs, as etcd does. A copy of its data may then take its place.
    pub peer_skip_url_verification: bool,
    /// The memory of the whole member. The default is the cgroup's limit, or the machine's memory.
    pub memory_limit_bytes: Option<usize>,
    /// A file with the password of root, with which the member enables authentication before it serves clients.
    pub auth_root_password_file: Option<PathBuf>,
    /// With that file: further users with the role root, who log in by certificate.
    pub auth_root_users: Vec<String>,
    /// Whether a client certificate also names the user of a JSON request.
    pub json_cert_auth: bool,
    /// Whether the only URI in a client certificate takes the place of the common name, if that user exists.
    pub client_cert_user_by_uri: bool,
    /// The location of the continuous backup of this cluster. Reading a backup needs the feature `program`.
    pub backup_location: String,
    /// The file with the keys of the backup.
    pub backup_key_file: Option<PathBuf>,
    /// Requests a single restore, as `--restore-request` does.
    pub restore_request: String,
    /// The backup that a request reads instead of `backup_location`.
    pub restore_from: String,
    /// The command that a waiting member logs. `{}` stands for the request.
    pub restore_hint: String,
    /// The file of the audit log, or `stdout`.
    pub audit_log: Option<PathBuf>,
    /// The prefixes whose reads the audit log records; `*` for all keys.
    pub audit_reads: Vec<String>,
    /// The rotation of the audit log. The default keeps ten files of 100 MiB.
    pub audit_log_rotation: Option<LogRotation>,
    /// All watch streams end when the member has not been known to be current for this time. Zero means never, as in etcd.
    pub watch_leaderless_timeout: Duration,
}

/// etcd's default quota, 2 GiB.
pub(crate) const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            data_dir: PathBuf::from("default.etcd"),
            wal_dir: None,
            listen_client_urls: vec!["http://localhost:2379".to_owned()],
            listen_client_http_urls: Vec::new(),
            advertise_client_urls: vec!["http://localhost:2379".to_owned()],
            listen_peer_urls: vec!["http://localhost:2380".to_owned()],
            initial_advertise_peer_urls: vec!["http://localhost:2380".to_owned()],
            initial_cluster: "default=http://localhost:2380".to_owned(),
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".to_owned(),
            discovery: Discovery::default(),
            force_new_cluster: false,
            config_file: None,
            auto_join: false,
            observer: false,
            leader_priority: 0,
            standby: StandbyOptions::default(),
            client_tls: ClientTls::default(),
            peer_tls: PeerTls::default(),
            self_signed_cert_validity: 1,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            snapshot_count: 10_000,
            pre_vote: true,
            initial_election_tick_advance: true,
            immediate_failover: true,
            snapshot_catchup_entries: 5000,
            quota_backend_bytes: Some(QUOTA_BYTES_DEFAULT),
            quota_auto_disarm: true,
            disk_reserve_bytes: 64 * 1024 * 1024,
            downgrade_check_time: Duration::from_secs(5),
            max_request_bytes: 1_572_864,
            answer_bytes_max: None,
            max_txn_ops: 128,
            max_concurrent_streams: u32::MAX,
            grpc_keepalive_min_time: Duration::from_secs(5),
            grpc_keepalive_interval: Duration::from_secs(2 * 60 * 60),
            grpc_keepalive_timeout: Duration::from_secs(20),
            watch_progress_notify_interval: Duration::from_secs(10 * 60),
            auto_compaction: AutoCompaction::default(),
            compaction_batch_limit: 1000,
            compaction_sleep_interval: Duration::from_millis(10),
            cache_bytes: None,
            strict_reconfig_check: true,
            max_learners: 1,
            auth_token: "simple".to_owned(),
            auth_token_ttl: Duration::from_secs(300),
            bcrypt_cost: ::auth::DEFAULT_BCRYPT_COST,
            corrupt_check_time: Duration::ZERO,
            initial_corrupt_check: false,
            compact_hash_check: false,
            compact_hash_check_time: Duration::from_secs(60),
            stop_grpc_service_on_defrag: false,
            cors: Vec::new(),
            host_whitelist: vec!["*".to_owned()],
            enable_grpc_gateway: true,
            enable_v2: false,
            compact_v2_history: true,
            socket_reuse_port: false,
            enable_grpc_reflection: false,
            warning_apply_duration: Duration::from_millis(100),
            warning_unary_request_duration: Duration::from_millis(300),
            listen_metrics_urls: Vec::new(),
            extensive_metrics: false,
            prefix_metrics: Vec::new(),
            enable_pprof: false,
            console: false,
            console_write: false,
            tracing: Tracing::default(),
            log_level: LevelFilter::INFO,
            log_format: LogFormat::Json,
            log_outputs: vec![LogOutput::Stderr],
            enable_log_rotation: false,
            log_rotation: LogRotation::default(),
            value_cache_bytes: None,
            peer_skip_url_verification: false,
            memory_limit_bytes: None,
            auth_root_password_file: None,
            auth_root_users: Vec::new(),
            json_cert_auth: false,
            client_cert_user_by_uri: false,
            backup_location: String::new(),
            backup_key_file: None,
            restore_request: String::new(),
            restore_from: String::new(),
            restore_hint: String::new(),
            audit_log: None,
            audit_reads: Vec::new(),
            audit_log_rotation: None,
            // The default outlasts elections and restarts, because some clients never reopen a watch.
            watch_leaderless_timeout: Duration::from_secs(30),
        }
    }
}

impl Config {
    /// Validates the configuration.
    ///
    /// # Errors
    /// [`Error::Config`] with etcd's message for the first invalid setting.
    pub fn check(&self) -> Result<()> {
        let log_files = self.log_outputs.iter().filter(|output| matches!(output, LogOutput::File(_)));
        if self.enable_log_rotation && log_files.count() != 1 {
            return Err(Error::config(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
            ));
        }
        self.check_urls()?;
        self.discovery.check(!self.initial_cluster.is_empty())?;
        if self.auto_join && self.discovery.is_set() {
            return Err(Error::config(
                "--auto-join needs --initial-cluster instead of discovery, whose list of members may be incomplete",
            ));
        }
        self.standby.check()?;
        self.client_tls.check()?;
        self.peer_tls.check()?;
        self.auto_compaction.retention()?;
        self.tracing.check()?;
        if self.serves_console() && !self.enable_grpc_gateway {
            return Err(Error::config(
                "--console requires --enable-grpc-gateway, through which the page reads",
            ));
        }
        let heartbeat = self.heartbeat_interval.as_millis();
        let election = self.election_timeout.as_millis();
        if heartbeat == 0 {
            return Err(Error::config("--heartbeat-interval must be >0 (set to 0ms)"));
        }
        if election == 0 {
            return Err(Error::config("--election-timeout must be >0 (set to 0ms)"));
        }
        if 5 * heartbeat > election {
            return Err(Error::config(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            )));
        }
        if election > 50_000 {
            return Err(Error::config(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than 50000ms"
            )));
        }
        Ok(())
    }

    fn check_urls(&self) -> Result<()> {
        for (flag, urls, may_be_empty) in [
            ("listen-peer-urls", &self.listen_peer_urls, false),
            ("listen-client-urls", &self.listen_client_urls, false),
            ("listen-client-http-urls", &self.listen_client_http_urls, true),
            ("listen-metrics-urls", &self.listen_metrics_urls, true),
        ] {
            if urls.is_empty() && may_be_empty {
                continue;
            }
            for url in parsed(urls)? {
                url.check_bind().map_err(|why| {
                    let urls = urls.join(",");
                    Error::Config(format!(
                        "--{flag} {urls:?} must have an IP address or localhost as host ({why})"
                    ))
                })?;
            }
        }
        if let Some(url) =
            self.listen_client_http_urls.iter().find(|url| self.listen_client_urls.contains(url))
        {
            return Err(Error::Config(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            )));
        }
        for url in parsed(&self.initial_advertise_peer_urls)? {
            url.check_advertised().map_err(|why| {
                let urls = self.initial_advertise_peer_urls.join(",");
                Error::Config(format!("--initial-advertise-peer-urls {urls:?} must be \"host:port\" ({why})"))
            })?;
        }
        for url in parsed(&self.advertise_client_urls)? {
            url.check_advertised().map_err(|why| {
                let urls = self.advertise_client_urls.join(",");
                Error::Config(format!(
                    "--advertise-client-urls {urls:?} must be in the format \"host:port\", \
                     \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" ({why})"
                ))
            })?;
        }
        Ok(())
    }

    /// The timeout of a request: five seconds and two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The shortest time to live of a lease, in whole seconds: one and a half election timeouts.
    pub fn min_lease_ttl(&self) -> i64 {
        let ticks = self.election_timeout.as_millis() / self.heartbeat_interval.as_millis().max(1);
        let millis = 3 * ticks / 2 * self.heartbeat_interval.as_millis();
        i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// Whether the console is on, with or without writes.
    pub const fn serves_console(&self) -> bool {
        self.console || self.console_write
    }

    /// As in etcd, the log level `debug` includes the profiles.
    pub fn serves_profiles(&self) -> bool {
        self.enable_pprof || self.log_level >= LevelFilter::DEBUG
    }
}

fn parsed(urls: &[String]) -> Result<Vec<Url>> {
    Url::parse_list(urls.iter().map(String::as_str))
}

impl Config {
    /// The configuration of a single test member on free ports, with its data below `dir`.
    pub fn on_free_ports(dir: &std::path::Path) -> Self {
        let free = || vec!["http://127.0.0.1:0".to_owned()];
        Self {
            data_dir: dir.join("data"),
            listen_client_urls: free(),
            listen_peer_urls: free(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(edit: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        edit(&mut config);
        config.check().err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn the_default_configuration_is_valid() {
        assert_eq!(check(|_| {}), "");
        assert_eq!(Config::default().min_lease_ttl(), 2);
        assert_eq!(Config::default().request_timeout(), Duration::from_secs(7));
    }

    #[test]
    fn refusals_have_etcds_texts() {
        assert_eq!(
            check(|c| c.enable_log_rotation = true),
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
        );
        assert_eq!(
            check(|c| c.listen_client_http_urls = c.listen_client_urls.clone()),
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://localhost:2379"
        );
        assert_eq!(
            check(|c| c.heartbeat_interval = Duration::from_millis(300)),
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]"
        );
        assert_eq!(
            check(|c| c.election_timeout = Duration::from_secs(60)),
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms"
        );
        assert_eq!(
            check(|c| c.listen_client_urls = vec!["http://example.org:1".to_owned()]),
            "--listen-client-urls \"http://example.org:1\" must have an IP address or localhost as host \
             (expected IP in URL for binding (http://example.org:1))"
        );
        assert_eq!(
            check(|c| c.listen_peer_urls = vec!["http://127.0.0.1:1/".to_owned()]),
            "URL must not contain a path: http://127.0.0.1:1/"
        );
        assert_eq!(
            check(|c| c.initial_advertise_peer_urls = vec!["http://:1".to_owned()]),
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))"
        );
        assert_eq!(
            check(|c| c.advertise_client_urls = vec!["http://:1".to_owned()]),
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" (unexpected empty host (http://:1))"
        );
    }
}
