//! `init`: writes the certificates, settings and scripts of a production cluster into a directory.
//!
//! A run first works out all its changes in memory, so an error leaves the directory as it was. It then writes whole
//! files, in an order that lets the next run complete an interrupted one.

mod authority;
pub(crate) mod backup_location;
mod certificate;
mod cluster_directory;
mod derivation;
pub(crate) mod env_file;
mod file_changes;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod host_address;
mod mistakes;
mod mount;
mod next_steps;
mod plan;
mod request;
mod secrets;
mod shared_files;
mod shared_variables;
mod standby;
mod update;
pub(crate) mod versions;

use std::fs::{File, TryLockError};
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use ctl::command::{Action, Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::flags::{Flag, Kind};
use ctl::output::{err_line, out};

pub(crate) use self::certificate::has_issuer;
pub(crate) use self::cluster_directory::{ClusterDirectory, MemberDirectory};
pub(crate) use self::file_changes::failed;
pub(crate) use self::mistakes::{is_backup_variable, is_member_variable};
pub(crate) use self::next_steps::quoted;
use self::request::{AUTHORITIES, InitRequest};
use self::shared_files::{CLUSTER_FILES, link_credentials};
use self::update::DirectoryUpdate;

/// Copies a member's directory into `/etc/etcd-rs`. It runs on hosts of every release, so it is a script.
pub(crate) const INSTALL: &str = include_str!("init/scripts/install");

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
           The cluster's settings are in cluster.env, backup.env and cluster-files. A later run remembers the earlier\n\
           ones, keeps the CAs, and derives the members' files again. An edit in a member's directory overrides the\n\
           cluster's value, and becomes the cluster's once all members have it. The directory may also come from\n\
           `make-certs --cluster`. For example:\n\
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
        Flag::string(
            "standby-cacert",
            "",
            "the CA of the source; the cluster also accepts the clients that it has certified",
        ),
        Flag::string(
            "standby-cert",
            "",
            "a client certificate for the source; with authentication, that of root",
        ),
        Flag::string("standby-key", "", "the key of --standby-cert"),
        Flag::string("standby-of", "", "begin as a standby of the etcd at these client URLs, with its users"),
    ],
    action: Action::Run(|invocation| Box::pin(async move { run(&invocation) })),
};

fn run(invocation: &Invocation) -> Result {
    let request = InitRequest::parse(&invocation.parsed).map_err(Failure::bad_args)?;
    let update = apply(&request)?;
    update.print_warnings();
    Ok(out(next_steps::text(&request, &update))?)
}

fn apply(request: &InitRequest) -> Result<DirectoryUpdate> {
    let directory = &request.directory;
    if !directory.exists() {
        // A request that fails must not leave an empty directory.
        DirectoryUpdate::prepare(request)?;
        durable::create_dirs(directory, 0o700).map_err(failed(directory))?;
    }
    let _lock = lock(directory)?;
    let mut update = DirectoryUpdate::prepare(request)?;
    if update.unmarked_mount().is_some_and(|path| mount::mark(path).is_ok()) {
        update = DirectoryUpdate::prepare(request)?;
    }
    update.changes.write()?;
    let holders = update.plan.members.keys().chain(update.clients.keys()).map(String::as_str);
    let directories = holders.chain([AUTHORITIES, CLUSTER_FILES, ""]).map(|name| directory.join(name));
    update.warnings.extend(secrets::protect(directories));
    // A cluster may have no credentials, and a file system may not support hard links.
    update.plan.members.keys().for_each(|name| drop(link_credentials(directory, name)));
    Ok(update)
}

/// Waits for other runs. Two first runs at once would mix the certificates of different CAs.
fn lock(directory: &Path) -> Result<File> {
    let file = File::open(directory).map_err(failed(directory))?;
    // Any other error means that the file system has no locks.
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        err_line(format!("Waiting for another process that writes {}", directory.display()));
        file.lock().map_err(failed(directory))?;
    }
    Ok(file)
}

/// A hash that ignores what git and editors do to line ends.
fn checksum(bytes: &[u8]) -> String {
    let text = str::from_utf8(bytes).ok().map(file_changes::clean_text);
    let bytes = text.as_ref().map_or(bytes, |text| text.trim_end_matches('\n').as_bytes());
    hex(&digest(&SHA256, bytes).as_ref()[..12])
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
