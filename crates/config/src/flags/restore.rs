//! Flags with which members restore their cluster from its continuous backup.

use super::table::{Flag, Kind, flag, flags};
use super::value::{path, put, text};
use crate::restore_request::RestoreRequest;

pub(super) const FLAGS: &[Flag] = flags! {
    "backup-location", Kind::Text, "", [backup_location: text],
        "Location to which `backup run` saves this cluster. While the backup holds data, members with \
         --auto-join do not bootstrap an empty cluster (only in etcd-rs, like the flags below).";
    "backup-key-file", Kind::Path, "", [backup_key_file: path],
        "File with the encryption keys of the backup.";
    "restore-request", Kind::Text, "", [restore_request: request],
        "NUMBER, NUMBER@TIME or NUMBER@empty: move the data aside, and bootstrap the cluster from the \
         backup. TIME selects a point-in-time restore. Append @cluster=ID to replace only that cluster. \
         Each number takes effect only once.";
    "restore-from", Kind::Text, "", [restore_from: text],
        "Backup of another cluster, which --restore-request reads instead of --backup-location.";
    "restore-hint", Kind::Text, "", [restore_hint: text],
        "Command that a waiting member logs for the operator; {} stands for the request.";
};

fn request(value: &str) -> Result<String, String> {
    RestoreRequest::parse(value).map(|_| value.to_owned()).map_err(|error| error.to_string())
}
