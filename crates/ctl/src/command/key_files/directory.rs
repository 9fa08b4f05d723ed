//! Keys as files: the path below the directory is the key without its prefix, and the content is the value.
//!
//! A key that names a directory is a file inside it, [`MARKER`] or [`VALUE`]. No other key gets such a name, because
//! names that begin with two dots are [ignored](is_ignored).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::{FileEntry, file_error};
use crate::failure::{Failure, Result};
use crate::go::quote;
use crate::output::err_line;

/// `a/..marker` is the key `a/`.
const MARKER: &str = "..marker";
/// `a/..value` is the key `a`, which has other keys below it.
const VALUE: &str = "..value";
const NAME_BYTES_MAX: usize = 255;
/// Leaves a quarter of Linux's limit for the directory.
const PATH_BYTES_MAX: usize = 3072;
/// No cluster takes such a value, so it is not read into memory.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// The prefix that a directory stands for.
pub(super) fn with_slash(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() || prefix.ends_with(b"/") { prefix.to_vec() } else { [prefix, b"/"].concat() }
}

/// Whether a path belongs to git, an editor, a file manager or the mount of a `ConfigMap`.
pub(super) fn is_ignored(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').any(|name| {
        matches!(
            name,
            b".git"
                | b".gitignore"
                | b".gitattributes"
                | b".gitkeep"
                | b".DS_Store"
                | b"Thumbs.db"
                | b".github"
                | b".idea"
                | b".vscode"
                | b".editorconfig"
                | b"desktop.ini"
        ) || matches!(
            name,
            [.., b'~'] | [b'#', .., b'#'] | [b'.', b'.' | b'#' | b'_', ..] | [b'.', .., b'.', b's', b'w', _]
        )
    })
}

/// Where a key belongs. The paths are relative, and stay inside the directory.
pub(super) struct KeyPath {
    pub(super) file: PathBuf,
    /// An earlier file that must become a directory, and move to [`VALUE`] in it.
    displaced: Option<PathBuf>,
}

/// Finds the paths of keys that arrive in order.
pub(super) struct KeyPaths {
    prefix: Vec<u8>,
    /// The earlier files with which the last one begins.
    open: Vec<Vec<u8>>,
}

impl KeyPaths {
    pub(super) fn new(prefix: &[u8]) -> Self {
        Self { prefix: with_slash(prefix), open: Vec::new() }
    }

    /// The path of the key, or why it has none.
    pub(super) fn next(&mut self, key: &[u8]) -> Result<KeyPath, String> {
        let path = key.strip_prefix(&self.prefix[..]).ok_or_else(|| {
            format!("it is not below {}, which may be the prefix that you mean", quote(&self.prefix))
        })?;
        let mut names = path.split(|byte| *byte == b'/');
        let is_marker = key.ends_with(b"/");
        if is_marker {
            names.next_back();
        }
        let obstacle = names.find_map(|name| match name {
            b"" if path.starts_with(b"/") => {
                Some("its path would begin with a slash; add the slash to the prefix")
            }
            b"" => Some("it has two slashes in a row"),
            b"." | b".." => Some("it has . or .. as a name"),
            _ if name.contains(&0) => Some("it has a zero byte"),
            _ if name.len() > NAME_BYTES_MAX || path.len() > PATH_BYTES_MAX => Some("it is too long"),
            _ => is_ignored(name).then_some("import would ignore a file with that name"),
        });
        if let Some(obstacle) = obstacle {
            return Err(obstacle.to_owned());
        }
        self.open.retain(|earlier| path.starts_with(earlier));
        let displaced = self.open.iter().position(|earlier| path.get(earlier.len()) == Some(&b'/'));
        let displaced = displaced.map(|at| crate::files::path(&self.open.remove(at)));
        let mut file = crate::files::path(path);
        if is_marker {
            file.push(MARKER);
        } else {
            self.open.push(path.to_vec());
        }
        Ok(KeyPath { file, displaced })
    }
}

impl KeyPath {
    /// Creates the file below `root`. `spare` is a free path on the same file system.
    pub(super) fn write(&self, root: &Path, spare: &Path, value: &[u8]) -> io::Result<()> {
        if let Some(displaced) = &self.displaced {
            let dir = root.join(displaced);
            fs::rename(&dir, spare)?;
            fs::create_dir(&dir)?;
            fs::rename(spare, dir.join(VALUE))?;
        }
        let path = root.join(&self.file);
        fs::create_dir_all(path.with_file_name(""))?;
        File::create_new(path)?.write_all(value)
    }
}

/// Passes each file to `add`. Symbolic links are followed inside the directory.
pub(super) fn read(root: &Path, prefix: &[u8], add: &mut dyn FnMut(FileEntry) -> Result) -> Result {
    walk(root, prefix, &[&root.canonicalize().map_err(file_error(root))?], add)
}

/// `parents` are the real paths from the root to `dir`.
fn walk(dir: &Path, prefix: &[u8], parents: &[&Path], add: &mut dyn FnMut(FileEntry) -> Result) -> Result {
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let name = entry.map_err(file_error(dir))?.file_name();
        let path = dir.join(&name);
        let own_key = match name.to_str() {
            Some(MARKER) if !prefix.is_empty() => Some(prefix),
            // At the root, this key would lack the prefix.
            Some(VALUE) if parents.len() > 1 => prefix.strip_suffix(b"/"),
            _ => None,
        };
        let key = own_key.map_or_else(|| [prefix, name.as_bytes()].concat(), <[u8]>::to_vec);
        if own_key.is_none() && is_ignored(name.as_bytes()) {
            err_line(format!("Ignored {}", quote(path.as_os_str().as_bytes())));
            continue;
        }
        let invalid = |why: &str| Err(Failure::invalid_input(format!("{} {why}", path.display())));
        let real = path.canonicalize().map_err(file_error(&path))?;
        match real.metadata().map_err(file_error(&path))? {
            _ if !real.starts_with(parents[0]) => {
                return invalid("is a link that leads outside the directory");
            }
            _ if parents.contains(&&*real) => return invalid("is a link that forms a loop"),
            found if found.is_dir() && own_key.is_none() => {
                walk(&path, &with_slash(&key), &[parents, &[&real]].concat(), add)?;
            }
            found if !found.is_file() => return invalid("is not a regular file"),
            found if found.len() > FILE_BYTES_MAX => return invalid("is too large for a value"),
            _ => add(FileEntry { key, value: Some(fs::read(&real).map_err(file_error(&path))?) })?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes each accepted key of up to five of these characters, and reads the directory back.
    #[test]
    fn every_accepted_key_is_a_file_of_its_own_inside_the_directory() {
        let mut keys = vec![b"p".to_vec()];
        for at in 0..(0..5).map(|length| 5_usize.pow(length)).sum() {
            keys.extend(b"\0-./a".map(|byte| [&keys[at][..], &[byte]].concat()));
        }
        keys.extend(["p/..marker", "p/a/..marker", "p/a/..value"].map(Vec::from));
        keys.sort();
        let dir = tempfile::tempdir().unwrap();
        let mut paths = KeyPaths::new(b"p");
        let mut found = Vec::new();
        let root = dir.path().join("keys");
        let spare = dir.path().join("spare");
        keys.retain(|key| {
            let Ok(path) = paths.next(key) else { return false };
            assert!(
                path.file.components().all(|part| matches!(part, std::path::Component::Normal(_))),
                "{key:?}"
            );
            path.write(&root, &spare, key).unwrap();
            true
        });
        let mut add = |entry: FileEntry| {
            assert_eq!(entry.value.as_ref(), Some(&entry.key));
            found.push(entry.key);
            Ok(())
        };
        read(&root, b"p/", &mut add).unwrap();
        found.sort();
        assert_eq!(found, keys);
        for key in ["p/", "p/-", "p/-/", "p/-/.a", "p/a/a", "p/a/a/"] {
            assert!(keys.contains(&key.into()), "{key}");
        }
    }

    #[test]
    fn only_links_inside_the_directory_are_followed() {
        for (target, expected) in
            [("..data", Ok(())), ("..", Err("outside")), (".", Err("loop")), ("gone", Err("no such"))]
        {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("..data"), "v").unwrap();
            std::os::unix::fs::symlink(target, dir.path().join("link")).unwrap();
            let result = read(dir.path(), b"", &mut |_| Ok(())).map_err(|failure| failure.message.unwrap());
            assert_eq!(
                result.map_err(|error| expected.is_err_and(|cause| error.contains(cause))),
                expected.map_err(|_| true)
            );
        }
    }
}
