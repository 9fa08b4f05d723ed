//! All settings of a member. The released [`Config`] can get no further field, so new settings go here.

use super::Config;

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
    /// The memory for current values. The default is a quarter of the cgroup's limit or of the machine's memory.
    pub value_cache_bytes: Option<usize>,
    /// Admits a member that cannot be called at its peer URLs, as etcd does. A copy of its data may then take its place.
    pub peer_skip_url_verification: bool,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Self {
        Self { config, ..Self::default() }
    }
}
