//! What `init` knows about a cluster, and the settings that follow from it.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::host_address::HostAddress;
use super::mount;
use super::request::{BACKUP_USER, ROOT};

/// The line of root's `env` that exports the credentials for the bucket.
pub(super) const BUCKET_EXPORT: &str = "if [ -e \"$etcd_client_dir/bucket.env\" ]; then \
    eval \"$(LC_ALL=C awk -f \"$etcd_client_dir/bucket.awk\" <\"$etcd_client_dir/bucket.env\")\"; fi";
/// That line in 0.1.4, which ran the credentials as shell commands.
pub(super) const RELEASED_BUCKET_EXPORT: &str =
    r#"if [ -e "$etcd_client_dir/bucket.env" ]; then set -a; . "$etcd_client_dir/bucket.env"; set +a; fi"#;

/// The input of all generated settings. A run compares its plan with the stored one to tell its own values from edits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterPlan {
    pub(super) token: String,
    /// Each member, with the address in its URLs.
    pub(super) members: BTreeMap<String, HostAddress>,
    /// The cluster's original hosts that have had a member without interruption. `None` until the members or the
    /// backup change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) kept_hosts: Option<Vec<HostAddress>>,
    /// Whether `kept_hosts` is set, and [`Self::guards`] was true for every change since it was first set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_guarded: bool,
    pub(super) backup: Option<String>,
    /// Whether the backup is a directory with the mark of a network [`mount`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_marked: bool,
    pub(super) kubernetes: bool,
    /// The users that the members create for kube-apiserver and the backup. Only the first run of a new cluster sets them,
    /// because a running cluster would lack them until its next restart. Without its own user, each is root.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) own_users: Vec<String>,
}

impl ClusterPlan {
    /// Whether the members of `next` wait for a restore if none has data: they see this plan's backup, or notice
    /// that its network mount is missing.
    pub(super) fn guards(&self, next: &Self) -> bool {
        self.backup.is_some()
            && self.backup == next.backup
            && (self.is_marked || self.backup_directory().is_none())
    }

    /// Records which of the original hosts are among the `addresses` of this plan's members. A guarded move counts too,
    /// because a later run may replace the backup.
    pub(super) fn record_moves_since(&mut self, old: &Self, addresses: &[&HostAddress]) {
        let is_changed = (&old.members, &old.backup) != (&self.members, &self.backup);
        let first = || is_changed.then(|| old.members.values().cloned().collect());
        let Some(mut hosts) = old.kept_hosts.clone().or_else(first) else { return };
        hosts.retain(|host| addresses.contains(&host));
        self.kept_hosts = Some(hosts);
        self.is_guarded = (old.kept_hosts.is_none() || old.is_guarded) && old.guards(self);
    }

    pub(super) fn backup_user(&self) -> &'static str {
        if self.own_users.iter().any(|user| user == BACKUP_USER) { BACKUP_USER } else { ROOT }
    }

    /// The location of the backup, unless that is a bucket.
    pub(super) fn backup_directory(&self) -> Option<&Path> {
        self.backup.as_deref().map(Path::new).filter(|path| path.is_absolute())
    }

    pub(super) fn endpoints(&self) -> String {
        let urls = self.members.values().map(|address| format!("https://{}:2379", address.bracketed()));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Whether a text has the name or the address of a member, as a word or as the stem of one.
    pub(super) fn mentions(&self, member: &str, text: &str) -> bool {
        let address = self.members.get(member).map(HostAddress::to_string);
        let words = text.split(|letter: char| "/,=[]'\" ".contains(letter));
        let mut stems =
            words.flat_map(|word| [word, word.rsplit_once([':', '.']).map_or(word, |parts| parts.0)]);
        stems.any(|stem| stem == member || Some(stem) == address.as_deref())
    }

    /// The file `cluster.env` before the user has edited it.
    pub(super) fn cluster_defaults(&self) -> String {
        let retention = if self.kubernetes { "0" } else { "1h" };
        format!(
            "\
# The settings of all members. `etcd-rs-utl deploy` applies them. Each flag of `etcd-rs --help` is a variable: ETCD_
# followed by its name in capitals. An empty variable removes one that init generates. Every host gets the files in
# cluster-files, as /etc/etcd-rs/FILE.

# How long the history is kept. 0 leaves compaction to a client, such as kube-apiserver.
ETCD_AUTO_COMPACTION_RETENTION={retention}

# Allow 256 MiB plus 80 bytes per key.
ETCD_MEMORY_LIMIT_BYTES=1GiB
"
        )
    }

    /// The file `backup.env` before the user has edited it; `None` if the plan has no backup.
    pub(super) fn backup_defaults(&self) -> Option<String> {
        let text = "\
# The settings of the service etcd-rs-backup. `etcd-rs-utl deploy` applies them.

# `etcd-rs-ctl backup run --help` lists the flags.
BACKUP_FLAGS=\"--retention=7d --listen-metrics=:2382\"
";
        self.backup.as_ref().map(|_| text.to_owned())
    }

    /// The generated part of `etcd-rs.env`; `None` if the plan lacks the member.
    pub(super) fn member_settings(&self, name: &str) -> Option<String> {
        let address = self.members.get(name)?;
        let host = address.bracketed();
        // A member cannot listen on a host name. The wildcard covers IPv6, too.
        let listen = if address.ip().is_some() { &host } else { "0.0.0.0" };
        let peer =
            |(name, address): (_, &HostAddress)| format!("{name}=https://{}:2380", address.bracketed());
        let cluster = self.members.iter().map(peer).collect::<Vec<_>>().join(",");
        let token = &self.token;
        let users = match self.own_users.join(",") {
            none if none.is_empty() => none,
            users => {
                format!("# It also creates these users, with the role root.\nETCD_AUTH_ROOT_USERS={users}\n")
            }
        };
        let settings = format!(
            "\
# The settings of the member {name}. `etcd-rs-utl` derives them from cluster.env. An edit in the member's directory
# overrides the cluster's value for this member.

ETCD_NAME={name}
ETCD_DATA_DIR=/var/lib/etcd-rs/cluster/{name}

# A member without data bootstraps the cluster with the others, joins it, or replaces the member whose disk is lost.
ETCD_AUTO_JOIN=true
ETCD_INITIAL_CLUSTER={cluster}
ETCD_INITIAL_CLUSTER_TOKEN={token}

# Clients need a certificate from the client CA. Its common name is their user.
ETCD_LISTEN_CLIENT_URLS=https://{listen}:2379
ETCD_ADVERTISE_CLIENT_URLS=https://{host}:2379
ETCD_CERT_FILE=/etc/etcd-rs/server.crt
ETCD_KEY_FILE=/etc/etcd-rs/server.key
ETCD_TRUSTED_CA_FILE=/etc/etcd-rs/ca.crt
ETCD_CLIENT_CERT_AUTH=true

# The peer port bypasses RBAC, so it has its own CA.
ETCD_LISTEN_PEER_URLS=https://{listen}:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{host}:2380
ETCD_PEER_CERT_FILE=/etc/etcd-rs/peer.crt
ETCD_PEER_KEY_FILE=/etc/etcd-rs/peer.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd-rs/peer-ca.crt

# The member creates the user root and enables authentication before it serves its first client.
ETCD_AUTH_ROOT_PASSWORD_FILE=/etc/etcd-rs/root-password
{users}
# /livez, /readyz and /metrics, without TLS or authentication. They show no keys.
ETCD_LISTEN_METRICS_URLS=http://{listen}:2381
"
        );
        let backup = self.backup.as_ref().map(|location| {
            let (location, note) = match self.is_marked {
                true => (mount::through_mark(location), "\n# This path exists only while the share is mounted."),
                false => (location.clone(), ""),
            };
            format!(
                "
# If all members lose their data, they wait for ETCD_RESTORE_REQUEST instead of bootstrapping an empty cluster.{note}
ETCD_BACKUP_LOCATION='{location}'
ETCD_BACKUP_KEY_FILE=/etc/etcd-rs/backup.key
"
            )
        });
        Some(settings + &backup.unwrap_or_default())
    }

    /// The generated part of `etcd-rs-backup.env`; `None` if the plan has no backup.
    pub(super) fn backup_settings(&self) -> Option<String> {
        let location = self.backup.as_ref()?;
        let endpoints = self.endpoints();
        let user = self.backup_user();
        Some(format!(
            "\
# The settings of the service etcd-rs-backup, which `etcd-rs-utl` derives from backup.env. One host runs it.

BACKUP_LOCATION='{location}'

# The certificate names the user {user}.
ETCDCTL_ENDPOINTS={endpoints}
ETCDCTL_CACERT=/etc/etcd-rs/ca.crt
ETCDCTL_CERT=/etc/etcd-rs/backup-client.crt
ETCDCTL_KEY=/etc/etcd-rs/backup-client.key
"
        ))
    }

    /// The file `env` of a client. `directory` is the absolute path of its directory, quoted for a shell.
    pub(super) fn client_settings(&self, name: &str, directory: &str) -> String {
        let endpoints = self.endpoints();
        let mut settings = format!(
            "\
# Source this file to use etcd-rs-ctl or etcdctl as the client {name}.

etcd_client_dir={directory}
# bash and zsh also find the directory after it has moved.
if [ -n \"${{BASH_VERSION-}}${{ZSH_VERSION-}}\" ]; then
    etcd_client_dir=$(CDPATH='' cd -- \"$(dirname -- \"${{BASH_SOURCE:-$0}}\")\" >/dev/null && pwd)
fi

export ETCDCTL_ENDPOINTS='{endpoints}'
export ETCDCTL_CACERT=\"$etcd_client_dir/ca.crt\"
export ETCDCTL_CERT=\"$etcd_client_dir/client.crt\"
export ETCDCTL_KEY=\"$etcd_client_dir/client.key\"
"
        );
        if let Some(location) = self.backup.as_ref().filter(|_| name == ROOT) {
            settings += &format!(
                "
# For `etcd-rs-ctl backup` and `check cluster`.
{BUCKET_EXPORT}
export BACKUP='{location}'
"
            );
        }
        settings
    }

    /// The file `bucket.env` before the user has filled it in; `None` if the backup needs no credentials.
    pub(super) fn bucket_settings(&self) -> Option<String> {
        let variables = match self.backup.as_ref()?.split_once("://")?.0 {
            "s3" => {
                "#AWS_REGION=eu-central-1\n#AWS_ACCESS_KEY_ID=\n#AWS_SECRET_ACCESS_KEY=\n\
                 # For another server than Amazon's.\n#AWS_ENDPOINT_URL=https://s3.example.com\n"
            }
            "gs" => {
                "# Put the key file into the directory cluster-files.\n\
                 #GOOGLE_SERVICE_ACCOUNT=/etc/etcd-rs/service-account.json\n"
            }
            "az" => "#AZURE_STORAGE_ACCOUNT_NAME=\n#AZURE_STORAGE_ACCOUNT_KEY=\n",
            _ => return None,
        };
        Some(format!(
            "# The credentials for the bucket. Without them, each host uses its cloud identity.\n\n{variables}"
        ))
    }
}
