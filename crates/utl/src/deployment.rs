//! The deployment commands of `etcd-rs-utl`.
//!
//! `init` writes a cluster directory on the workstation. `deploy` applies that directory to the hosts, and `restore` restores
//! their backup. `switch` replaces etcd in place, and needs no directory. `hosts` runs the scripts of all these
//! commands through ssh.

pub(crate) mod deploy;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod hosts;
pub(crate) mod init;
pub(crate) mod restore;
pub(crate) mod switch;
