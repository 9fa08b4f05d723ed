//! What `init` prints: the commands that bring its changes to the hosts and clients.

use std::path::Path;

use super::request::{API_SERVER, InitRequest, ROOT};
use super::update::DirectoryUpdate;

/// kubeadm mounts this directory's parent into the pod of kube-apiserver.
const API_SERVER_FILES: &str = "/etc/kubernetes/pki/etcd-rs";

pub(super) fn text(request: &InitRequest, update: &DirectoryUpdate) -> String {
    let mut paragraphs = vec![summary(request, update)];
    let path = |name: &str| quoted(&update.changes.path(name));
    if request.backup.is_some() && update.plan.bucket_settings().is_some() {
        paragraphs.push(format!("Put the credentials for the bucket into {}.\n", path("root/bucket.env")));
    }
    if let Some(mount) = update.unmarked_mount().filter(|_| !update.plan.is_marked) {
        paragraphs.push(format!(
            "This workstation cannot write to {}. If that is a share, mount it on each new host before you deploy.\n\
             A new host cannot tell a missing share from an empty backup.\n",
            quoted(mount)
        ));
    }
    if let Some(mount) =
        update.plan.backup_directory().filter(|_| request.backup.is_some() && update.plan.is_marked)
    {
        paragraphs.push(format!(
            "New members wait until they see the directory .mounted in {}. It exists on this workstation. If the\n\
             hosts have another share there, create it on that share.\n",
            quoted(mount)
        ));
    }
    paragraphs.extend(members(request, update));
    paragraphs.extend(update.clients.iter().filter_map(|(name, user)| client(request, update, name, user)));
    if update.plan.kubernetes && (request.kubernetes.is_some() || has_new_key(update, API_SERVER)) {
        paragraphs.push(format!(
            "Copy {} to {API_SERVER_FILES} on each control plane host, and start kube-apiserver with:\n  \
             --etcd-servers={}\n  --etcd-cafile={API_SERVER_FILES}/ca.crt\n  \
             --etcd-certfile={API_SERVER_FILES}/client.crt\n  --etcd-keyfile={API_SERVER_FILES}/client.key\n",
            path(API_SERVER),
            update.plan.endpoints()
        ));
    }
    paragraphs.join("\n")
}

fn summary(request: &InitRequest, update: &DirectoryUpdate) -> String {
    let directory = request.directory.display();
    let members = update.plan.members.keys().cloned().collect::<Vec<_>>().join(", ");
    if update.changes.is_empty() {
        format!("{directory} is up to date. Its members are {members}.\n")
    } else if update.old.is_some() {
        format!("Updated {directory}. Its members are {members}.\n")
    } else {
        format!(
            "Wrote {directory} for {members}. It has all keys: keep it private, and keep a copy elsewhere.\n"
        )
    }
}

fn has_new_key(update: &DirectoryUpdate, name: &str) -> bool {
    update.changes.names_in(name).any(|file| file.ends_with(".key"))
}

fn members(request: &InitRequest, update: &DirectoryUpdate) -> Vec<String> {
    let DirectoryUpdate { changes, old, plan, .. } = update;
    let source = format!(". {}", quoted(&changes.path("root/env")));
    let mut paragraphs = Vec::new();
    for (name, address) in &plan.members {
        if let Some(before) =
            old.as_ref().and_then(|old| old.members.get(name)).filter(|before| *before != address)
        {
            // After a move that was never deployed, the name alone would select a healthy member.
            let member = format!(", {name}, https://{}:", before.bracketed());
            paragraphs.push(format!(
                "If {name} has run at {before}, remove that member, so that the new host can join:\n  {source}\n  \
                 etcd-rs-ctl member remove $(etcd-rs-ctl member list | grep -F '{member}' | cut -d, -f1)\n\
                 Deploy before you give another member a new address.\n"
            ));
        }
    }
    let has_changes = plan.members.keys().any(|name| changes.names_in(name).next().is_some());
    if has_changes || request.clients.is_empty() {
        paragraphs.push(format!(
            "Deploy the cluster. If a host lacks the etcd-rs package, add --package FILE:\n  etcd-rs-utl deploy {}\n",
            quoted(&request.directory)
        ));
        paragraphs.push(format!("Check the cluster:\n  {source}\n  etcd-rs-ctl check cluster\n"));
    }
    paragraphs
}

fn client(request: &InitRequest, update: &DirectoryUpdate, name: &str, user: &str) -> Option<String> {
    let [directory, grant] = [name, "root/grant"].map(|name| quoted(&update.changes.path(name)));
    if [ROOT, API_SERVER].contains(&name) && !request.clients.contains_key(name) {
        None
    } else if request.clients.contains_key(name) && !["", ROOT].contains(&user) {
        Some(format!(
            "Copy {directory} to its client, and give the user a prefix:\n  {grant} {user} {user}/\n"
        ))
    } else {
        let is_new = request.clients.contains_key(name) || has_new_key(update, name);
        is_new.then(|| format!("Copy {directory} to its client.\n"))
    }
}

/// A path as one word of a shell.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._:@-".contains(&byte)) {
        return text.into_owned();
    }
    crate::deployment::hosts::shell_word(&text)
}
