//! `init`: writes the certificates, settings and scripts of a production cluster into a directory.
//!
//! A run first works out all its changes in memory, so an error leaves the directory as it was. It then writes whole
//! files, in an order that lets the next run complete an interrupted one.

mod authority;
mod certificate;
mod common_edits;
mod env_file;
mod file_changes;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod host_address;
mod next_steps;
mod plan;
mod request;
mod secrets;
pub(crate) mod share;
mod update;

use std::fs::{File, TryLockError};
use std::path::Path;

use self::file_changes::failed;
use self::request::{AUTHORITIES, InitRequest};
use self::update::DirectoryUpdate;
use crate::command::{Action, Command, Invocation};
use crate::failure::{Failure, Outcome};
use crate::flags::{Flag, Kind};
use crate::output::{err_line, out};

pub(crate) static COMMAND: Command = Command {
    name: "init",
    usage: "<directory> [NAME=ADDRESS[,ADDRESS...]]... [options]",
    short: "Writes the certificates and settings of a production cluster",
    long: "Writes a directory for each member and one for the administrator, and prints the next commands. It contacts\n\
           no host. The cluster has mTLS, RBAC, auto-compaction, a memory limit and auto-join.\n\
           \n\
           An ADDRESS is an IP address or a host name. Clients and peers use the first one. Also list each address that\n\
           the member connects from, because its peers verify that address.\n\
           \n\
           A later run remembers the earlier ones, and keeps the CAs and your edits. A new member gets the edits that all\n\
           members have. The directory may also come from `make-certs --cluster`. For example:\n\
           \n\
           etcd-rs-utl init prod node1=10.0.0.1 node2=10.0.0.2 node3=db3.example.com --backup s3://bucket/prod\n\
           etcd-rs-utl init prod node4=10.0.0.4\n\
           etcd-rs-utl init prod --client shop\n\
           etcd-rs-utl init prod --renew",
    flags: &[
        Flag::string(
            "backup",
            "",
            "run a continuous backup to s3://, gs:// or az://BUCKET/PREFIX, or to a directory that all hosts share",
        ),
        Flag::new(
            "client",
            Kind::List,
            "",
            "issue a certificate for the client NAME; NAME=USER names another user, and NAME= names none",
        ),
        Flag::bool("kubernetes", "leave compaction to kube-apiserver, and print its flags"),
        Flag::bool("renew", "replace all certificates and their keys, except the CAs"),
    ],
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
};

fn run(invocation: &Invocation) -> Outcome {
    let request = InitRequest::parse(&invocation.parsed).map_err(Failure::bad_args)?;
    let directory = &request.directory;
    if !directory.exists() {
        // A request that fails must not leave an empty directory.
        DirectoryUpdate::prepare(&request)?;
        durable::create_dirs(directory, 0o700).map_err(failed(directory))?;
    }
    let _lock = lock(directory)?;
    let mut update = DirectoryUpdate::prepare(&request)?;
    if update.unmarked_share().is_some_and(|share| share::mark(share).is_ok()) {
        update = DirectoryUpdate::prepare(&request)?;
    }
    update.changes.write()?;
    let holders = update.plan.members.keys().chain(update.clients.keys()).map(String::as_str);
    for name in holders.chain([AUTHORITIES]) {
        update.warnings.extend(secrets::protect(&directory.join(name)));
    }
    for warning in &update.warnings {
        err_line(format!("Warning: {warning}"));
    }
    Ok(out(next_steps::text(&request, &update))?)
}

/// Waits for other runs. Two first runs at once would mix the certificates of different CAs.
fn lock(directory: &Path) -> Outcome<File> {
    let file = File::open(directory).map_err(failed(directory))?;
    // Any other error means that the file system has no locks.
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        err_line(format!("Waiting for another process that writes {}", directory.display()));
        file.lock().map_err(failed(directory))?;
    }
    Ok(file)
}
