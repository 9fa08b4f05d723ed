//! A host of a cluster from `init`, with the files that the cluster directory has for it.

use std::cell::Cell;
use std::ops::Deref;

use ctl::failure::Result;
use ctl::output::err_line;

use super::host::Host;
use crate::deployment::init::MemberDirectory;

#[derive(Debug)]
pub(crate) struct ClusterHost {
    host: Host,
    pub(crate) member: MemberDirectory,
    /// Whether a failure of this host ends the run.
    is_needed: bool,
    is_given_up: Cell<bool>,
}

impl ClusterHost {
    pub(super) fn new(mut host: Host, member: MemberDirectory, is_needed: bool) -> Self {
        host.limit_scripts(is_needed);
        Self { host, member, is_needed, is_given_up: Cell::new(false) }
    }

    /// Runs a step. If it fails on a host that the run does not need, the run warns and gives that host up. The result is
    /// then `None`, also for all later steps.
    pub(crate) fn attempt<T>(&self, step: impl FnOnce(&Self) -> Result<T>) -> Result<Option<T>> {
        match self.is_reached().then(|| step(self)).transpose() {
            Err(failure) if !self.is_needed => {
                err_line(format!("Warning: {}", failure.message.unwrap_or_default()));
                self.is_given_up.set(true);
                Ok(None)
            }
            result => result,
        }
    }

    /// Whether the run still uses this host.
    pub(crate) fn is_reached(&self) -> bool {
        !self.is_given_up.get()
    }
}

impl Deref for ClusterHost {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}
