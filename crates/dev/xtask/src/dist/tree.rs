//! A tree of files in memory, and its archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{EntryType, Header};

/// The files of a package by path, without the leading slash.
#[derive(Default)]
pub(crate) struct Tree {
    entries: BTreeMap<String, Entry>,
}

struct Entry {
    kind: EntryType,
    mode: u16,
    /// The user. The group is that of root.
    owner: u64,
    /// The target of a link.
    target: String,
    content: Vec<u8>,
}

impl Tree {
    pub(crate) fn file(&mut self, path: &str, mode: u16, content: impl Into<Vec<u8>>) {
        let content = content.into();
        self.add(path, Entry { kind: EntryType::Regular, mode, owner: 0, target: String::new(), content });
    }

    pub(super) fn link(&mut self, path: &str, target: &str) {
        let target = target.to_owned();
        self.add(path, Entry { kind: EntryType::Symlink, mode: 0o777, owner: 0, target, content: vec![] });
    }

    /// Adds a directory for a user. The directories above files need not be added.
    pub(super) fn directory(&mut self, path: &str, mode: u16, owner: u64) {
        let entry = Entry { kind: EntryType::Directory, mode, owner, target: String::new(), content: vec![] };
        self.add(path, entry);
    }

    fn add(&mut self, path: &str, entry: Entry) {
        self.entries.insert(path.to_owned(), entry);
    }

    /// The path, the mode and the content of each regular file.
    pub(super) fn files(&self) -> impl Iterator<Item = (&str, u16, &[u8])> {
        let files = self.entries.iter().filter(|(_, entry)| entry.kind == EntryType::Regular);
        files.map(|(path, entry)| (&**path, entry.mode, &*entry.content))
    }

    /// The path and the target of each link.
    pub(super) fn links(&self) -> impl Iterator<Item = (&str, &str)> {
        let links = self.entries.iter().filter(|(_, entry)| entry.kind == EntryType::Symlink);
        links.map(|(path, entry)| (&**path, &*entry.target))
    }

    /// A tar archive with `prefix` before each path, and with the directories above each file.
    pub(crate) fn tar(&self, prefix: &str, time: u64) -> Result<Vec<u8>, String> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut known = BTreeSet::new();
        for (path, entry) in &self.entries {
            let path = format!("{prefix}{path}");
            for (end, _) in path.match_indices('/') {
                let above = &path[..=end];
                if known.insert(above.to_owned()) {
                    let mut header = header(EntryType::Directory, 0o755, 0, time);
                    archive.append_data(&mut header, above, &[][..]).map_err(|error| error.to_string())?;
                }
            }
            let mut header = header(entry.kind, entry.mode, entry.owner, time);
            let done = match entry.kind {
                EntryType::Symlink => archive.append_link(&mut header, path, &entry.target),
                EntryType::Directory => {
                    known.insert(format!("{path}/"));
                    archive.append_data(&mut header, format!("{path}/"), &[][..])
                }
                _ => {
                    header.set_size(entry.content.len() as u64);
                    archive.append_data(&mut header, path, &*entry.content)
                }
            };
            done.map_err(|error| error.to_string())?;
        }
        archive.into_inner().map_err(|error| error.to_string())
    }
}

fn header(kind: EntryType, mode: u16, owner: u64, time: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode.into());
    header.set_uid(owner);
    header.set_gid(0);
    header.set_mtime(time);
    header.set_size(0);
    header
}

/// Compresses without a name and a time. Debian's policy demands the best compression for documentation; for the
/// program it would take much longer and save little.
pub(super) fn gzip(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let level = if bytes.len() < 1 << 20 { Compression::best() } else { Compression::default() };
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(bytes).and_then(|()| encoder.finish()).map_err(|error| error.to_string())
}
