//! Flags with which members restore their cluster from its continuous backup.

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, path, put, text};
use crate::config::restore_request::RestoreRequest;

pub(super) const FLAGS: &[Flag] = flags! {
    "backup-location", Kind::Text, "", [settings.backup_location: text],
        "Location to which `backup run` saves this cluster. While it has data, members with --auto-join found no \
         empty cluster (only in etcd-rs, as the next flags).";
    "backup-key-file", Kind::Path, "", [settings.backup_key_file: path],
        "File with the keys of the backup.";
    "restore-request", Kind::Text, "", [settings.restore_request: request],
        "NUMBER, NUMBER@TIME or NUMBER@empty: move the data aside, and found the cluster again from the backup. \
         Each number has this effect once.";
    "restore-from", Kind::Text, "", [settings.restore_from: text],
        "Backup of another cluster, which --restore-request reads instead of --backup-location.";
    "auto-restore", Kind::Switch, "false", [settings.auto_restore: boolean],
        "If all listed members are empty, restore the newest point of --backup-location without a request.";
    "restore-hint", Kind::Text, "", [settings.restore_hint: text],
        "Command that a waiting member logs for the operator; {} stands for the request.";
};

fn request(value: &str) -> Result<String, String> {
    RestoreRequest::parse(value).map(|_| value.to_owned())
}
