//! Keeps the secrets of a directory private. git and some archives drop the permissions of files.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::request::PLAN_FILE;
use crate::go;

/// Makes the secrets in a directory private if all users may read them. Access for a group is deliberate, and stays.
/// Returns a warning for each such file.
pub(super) fn protect(directory: &Path) -> Vec<String> {
    let is_secret = |path: &Path| {
        path.extension().is_some_and(|extension| ["key", "env", "json"].iter().any(|it| extension == *it))
            && !path.ends_with(PLAN_FILE)
            || path.ends_with("root-password")
    };
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let protect_file = |path: &Path| {
        // A link may lead to a file that others rely on.
        let mode = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?.permissions().mode();
        (mode & 0o006 != 0).then(|| match fs::set_permissions(path, Permissions::from_mode(mode & 0o700)) {
            Ok(()) => format!("all users could read {}; it is private now", path.display()),
            Err(error) => format!("all users can read {}: {}", path.display(), go::os_error(&error)),
        })
    };
    files.filter(|path| is_secret(path)).filter_map(|path| protect_file(&path)).collect()
}
