//! Keys as files: the path below the directory is the key without its prefix, and the content is the value.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::{FileEntry, file_error};
use crate::failure::{Failure, Outcome};
use crate::go::quote;
use crate::output::err_line;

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

/// Finds the paths of keys that arrive in order.
pub(super) struct KeyPaths {
    prefix: Vec<u8>,
    /// The earlier paths with which the last one begins.
    open: Vec<Vec<u8>>,
}

impl KeyPaths {
    pub(super) fn new(prefix: &[u8]) -> Self {
        Self { prefix: with_slash(prefix), open: Vec::new() }
    }

    /// A relative path that stays inside the directory, or why the key has none.
    pub(super) fn next(&mut self, key: &[u8]) -> Result<PathBuf, String> {
        let path = key.strip_prefix(&self.prefix[..]).ok_or_else(|| {
            format!("it is not below {}, which may be the prefix that you mean", quote(&self.prefix))
        })?;
        let obstacle = path.split(|byte| *byte == b'/').find_map(|name| match name {
            b"" if path.starts_with(b"/") => {
                Some("its path would begin with a slash; add the slash to the prefix")
            }
            b"" => Some("it ends with a slash, or has two in a row"),
            b"." | b".." => Some("it has . or .. as a name"),
            _ if name.contains(&0) => Some("it has a zero byte"),
            _ if name.len() > NAME_BYTES_MAX || path.len() > PATH_BYTES_MAX => Some("it is too long"),
            _ => is_ignored(name).then_some("import would ignore a file with that name"),
        });
        if let Some(obstacle) = obstacle {
            return Err(obstacle.to_owned());
        }
        self.open.retain(|earlier| path.starts_with(earlier));
        if let Some(file) = self.open.iter().find(|earlier| path.get(earlier.len()) == Some(&b'/')) {
            return Err(format!(
                "its directory {} is a key, too",
                quote(&key[..self.prefix.len() + file.len()])
            ));
        }
        self.open.push(path.to_vec());
        Ok(crate::files::path(path))
    }
}

/// Passes each file to `add`. Symbolic links are followed inside the directory.
pub(super) fn read(root: &Path, prefix: &[u8], add: &mut dyn FnMut(FileEntry) -> Outcome) -> Outcome {
    walk(root, prefix, &[&root.canonicalize().map_err(file_error(root))?], add)
}

/// `parents` are the real paths from the root to `dir`.
fn walk(dir: &Path, prefix: &[u8], parents: &[&Path], add: &mut dyn FnMut(FileEntry) -> Outcome) -> Outcome {
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let name = entry.map_err(file_error(dir))?.file_name();
        let (path, key) = (dir.join(&name), [prefix, name.as_bytes()].concat());
        if is_ignored(name.as_bytes()) {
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
            found if found.is_dir() => walk(&path, &with_slash(&key), &[parents, &[&real]].concat(), add)?,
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
        keys.retain(|key| key != b"p/-");
        keys.sort();
        let (dir, mut paths, mut found) = (tempfile::tempdir().unwrap(), KeyPaths::new(b"p"), Vec::new());
        keys.retain(|key| {
            let Ok(path) = paths.next(key) else { return false };
            assert!(
                path.components().all(|part| matches!(part, std::path::Component::Normal(_))),
                "{path:?}"
            );
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::File::create_new(path)).unwrap();
            true
        });
        let mut add = |entry: FileEntry| {
            found.push(entry.key);
            Ok(())
        };
        read(dir.path(), b"p/", &mut add).unwrap();
        found.sort();
        assert!(found == keys && keys.contains(&b"p/-/.a".to_vec()));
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
