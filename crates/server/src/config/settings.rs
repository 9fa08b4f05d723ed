//! All settings of a member. The released [`Config`] can get no further field, so new settings go here.

use std::path::PathBuf;
use std::time::Duration;

use super::{Config, LogRotation};

/// The default of `--watch-leaderless-timeout`. It outlasts elections and restarts, because some clients never reopen a watch.
pub(crate) const WATCH_LEADERLESS_TIMEOUT: Duration = Duration::from_secs(30);

/// A field for each flag, for [`Server::start_with`](crate::Server::start_with).
///
/// ```
/// let mut settings = etcd_rs_server::Settings::default();
/// settings.config.data_dir = "./my.etcd".into();
/// settings.value_cache_bytes = Some(64 << 20);
/// ```
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// Most settings, among them all of etcd's.
    pub config: Config,
    /// The memory for current values. The default is 32 MiB, and up to a quarter of the memory limit for values that are
    /// read often. Many keys leave less.
    pub value_cache_bytes: Option<usize>,
    /// Admits a member that cannot be called at its peer URLs, as etcd does. A copy of its data may then take its place.
    pub peer_skip_url_verification: bool,
    /// The memory of the whole member. The default is the cgroup's limit, or the machine's memory.
    pub memory_limit_bytes: Option<usize>,
    /// A file with the password of root, with which the member enables authentication before it serves clients.
    pub auth_root_password_file: Option<PathBuf>,
    /// Whether a client certificate also names the user of a JSON request.
    pub json_cert_auth: bool,
    /// Whether the only URI in a client certificate takes the place of the common name, if that user exists.
    pub client_cert_user_by_uri: bool,
    /// The location of the continuous backup of this cluster. Reading a backup needs the feature `program`.
    pub backup_location: String,
    /// The file with the keys of the backup.
    pub backup_key_file: Option<PathBuf>,
    /// Asks once for a restore, as `--restore-request` does.
    pub restore_request: String,
    /// The backup that a request reads instead of `backup_location`.
    pub restore_from: String,
    /// The command that a waiting member logs. `{}` stands for the request.
    pub restore_hint: String,
    /// The file of the audit log, or `stdout`.
    pub audit_log: Option<PathBuf>,
    /// The prefixes whose reads the audit log records; `*` for all keys.
    pub audit_reads: Vec<String>,
    /// The default keeps ten files of 100 MiB.
    pub audit_log_rotation: Option<LogRotation>,
    /// The time without a leader after which all watch streams end. The default is 30 s. Zero means never, as in etcd.
    pub watch_leaderless_timeout: Option<Duration>,
    /// Whether flags have set these fields of `config`, perhaps to their default values.
    pub(crate) has_cache_bytes: bool,
    pub(crate) has_answer_bytes: bool,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Self {
        Self { config, ..Self::default() }
    }
}
