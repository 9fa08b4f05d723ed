//! All settings of a node. The released [`Config`] can get no further field, so new settings go here.

use std::collections::BTreeMap;

use crate::config::{Config, Member};

/// The settings for [`Node::open_with`](crate::Node::open_with). Create them from a [`Config`].
/// A replica has [`ReplicaBuilder::settings`](crate::ReplicaBuilder::settings).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Settings {
    /// Most settings.
    pub config: Config,
    /// Admits a member that no other member can call, for example after a move or behind NAT. It then takes part over
    /// the connections that it opens. A copy of its directory may take its place while it is down, which can lose entries.
    pub skip_url_verification: bool,
    /// The members that a joining member greets until its log has a membership that lists it. Only a member that cannot
    /// be called needs them.
    pub contacts: BTreeMap<u64, Member>,
    /// The size of the entries from the leader that may wait for the disk. The default is 64 MiB. Below 16 MiB, the log
    /// also has fewer write buffers.
    pub received_bytes_max: usize,
    /// Whether [`check_log`](crate::check_log) has just accepted the log. The start then does not read all entries again.
    #[doc(hidden)]
    pub is_log_checked: bool,
    /// Whether the application may apply nothing for seconds. As the leader, the node then keeps serving the other members.
    #[doc(hidden)]
    pub application_pauses: bool,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Self {
        Self {
            config,
            skip_url_verification: false,
            contacts: BTreeMap::new(),
            received_bytes_max: 64 << 20,
            is_log_checked: false,
            application_pauses: false,
        }
    }
}
