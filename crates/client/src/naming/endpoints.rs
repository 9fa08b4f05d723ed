//! The registered addresses of a service, and their changes.

use std::collections::BTreeMap;

use super::Endpoint;
use super::record::decode;
use crate::Result;
use crate::recipes::Mirror;

/// The registered addresses of a service. [`changed`](Self::changed) updates them.
#[derive(Debug)]
pub struct Endpoints {
    keys: Mirror,
}

impl Endpoints {
    pub(super) fn new(keys: Mirror) -> Self {
        Self { keys }
    }

    /// The registered addresses, each once, in order.
    #[must_use]
    pub fn list(&self) -> Vec<Endpoint> {
        let found = self.keys.keys().values().filter_map(|kv| decode(&kv.value));
        let by_address: BTreeMap<String, Endpoint> =
            found.map(|endpoint| (endpoint.address.clone(), endpoint)).collect();
        by_address.into_values().collect()
    }

    /// Waits until an address was added or removed, or its metadata has changed.
    ///
    /// # Cancel safety
    /// Cancel safe: no change is lost.
    ///
    /// # Errors
    /// As [`Mirror::changed`].
    pub async fn changed(&mut self) -> Result<()> {
        self.keys.changed().await
    }
}
