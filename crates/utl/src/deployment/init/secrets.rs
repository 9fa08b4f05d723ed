//! Keeps the secrets of a directory private. git and some archives drop the permissions of files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ctl::go;

use super::request::PLAN_FILE;

/// Makes the secrets in these directories private if all users may read them. Access for a group is deliberate, and stays.
/// Returns one warning for the files that are private now, and one for the others.
pub(super) fn protect(directories: impl Iterator<Item = PathBuf>) -> Vec<String> {
    let is_secret = |path: &Path| {
        path.extension()
            .is_some_and(|extension| ["key", "env", "json"].iter().any(|secret| extension == *secret))
            && !path.ends_with(PLAN_FILE)
            || path.ends_with("root-password")
    };
    let files = directories.flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut protected = BTreeSet::new();
    let mut exposed = BTreeMap::new();
    for path in files.filter(|path| is_secret(path)) {
        // A link may lead to a file that others rely on.
        let mode = path
            .symlink_metadata()
            .ok()
            .filter(fs::Metadata::is_file)
            .map_or(0, |metadata| metadata.permissions().mode());
        if mode & 0o006 != 0 {
            match fs::set_permissions(&path, Permissions::from_mode(mode & 0o700)) {
                Ok(()) => protected.extend([path]),
                Err(error) => exposed.extend([(path, go::os_error(&error))]),
            }
        }
    }
    let files = |first: &Path, count: usize| match count {
        1 => first.display().to_string(),
        _ => format!("{count} secret files, such as {}", first.display()),
    };
    let pronoun = if protected.len() == 1 { "it" } else { "each" };
    let protected = protected.first().map(|first| {
        format!("all users could read {}; {pronoun} is private now", files(first, protected.len()))
    });
    let exposed = exposed
        .first_key_value()
        .map(|(first, error)| format!("all users can read {}: {error}", files(first, exposed.len())));
    protected.into_iter().chain(exposed).collect()
}
