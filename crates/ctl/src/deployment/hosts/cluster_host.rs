//! A host of a cluster from `init`, with the files that the cluster directory has for it.

use std::ops::Deref;

use super::host::Host;
use crate::deployment::init::MemberDirectory;

#[derive(Debug)]
pub(crate) struct ClusterHost {
    pub(super) host: Host,
    pub(crate) member: MemberDirectory,
}

impl Deref for ClusterHost {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}
