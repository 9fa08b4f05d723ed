//! The record of the member to which a log belongs.

use prost::Message as _;

use super::disk::Meta;
use super::{LogStore, damaged};
use crate::dial::RequestHandler;
use crate::error::{Error, Result};
use crate::types::record::Identity;

impl LogStore {
    /// Records the ids and the [incarnation](RequestHandler::incarnation) in a new log. Refuses the log of another
    /// member, and one whose incarnation the application refuses. Returns the incarnation.
    pub(crate) async fn identify(
        &self,
        cluster: u64,
        member: u64,
        handler: &dyn RequestHandler,
    ) -> Result<u64> {
        let disk = &*self.shared.disk;
        let path = self.path().to_owned();
        let found = disk.meta(Meta::Identity)?.map(|bytes| Identity::decode(&*bytes)).transpose();
        let found = found.map_err(|error| damaged(disk, format!("cannot decode the identity: {error}")))?;
        if let Some(found) = found.as_ref().filter(|found| (found.cluster, found.member) != (cluster, member))
        {
            let found_id = found.member;
            let found_cluster = found.cluster;
            return Err(Error::Identity { path, found_id, found_cluster, id: member, cluster });
        }
        let incarnation =
            handler.incarnation(found.as_ref().map(|found| found.incarnation), self.random_number());
        let incarnation = incarnation.map_err(|reason| Error::ForeignLog { path, reason })?;
        let identity = Identity { cluster, member, incarnation };
        if found.as_ref() != Some(&identity) {
            self.shared.save(Meta::Identity, identity.encode_to_vec()).await?;
        }
        Ok(incarnation)
    }

    /// A part of the UUID that RocksDB has drawn for this log. A copy from before an upgrade then gets the same
    /// incarnation as the original did.
    pub(super) fn random_number(&self) -> u64 {
        let uuid = std::fs::read_to_string(self.path().join("IDENTITY")).unwrap_or_default();
        let digits: String = uuid.chars().filter(char::is_ascii_hexdigit).take(16).collect();
        u64::from_str_radix(&digits, 16).unwrap_or_else(|_| self.host().random()).max(1)
    }
}
