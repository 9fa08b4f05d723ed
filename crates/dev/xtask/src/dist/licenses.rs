//! Collects the licences of all code of others in the program: crates, the C and C++ libraries in them, and the
//! libraries of the compilers.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::crates::field;
use super::{list, read, text};

/// Code within a crate that has a licence of its own: the crate, the name of the code, and the file of the licence.
const BUNDLED: &[(&str, &str, &str)] = &[
    ("aws-lc-sys", "Fiat Cryptography", "aws-lc/third_party/fiat/LICENSE"),
    ("libmimalloc-sys", "mimalloc", "c_src/mimalloc/v3/LICENSE"),
    ("librocksdb-sys", "RocksDB", "rocksdb/LICENSE.Apache"),
    ("librocksdb-sys", "LevelDB", "rocksdb/LICENSE.leveldb"),
    ("librocksdb-sys", "xxHash", "rocksdb/util/xxhash.h"),
    ("lz4-sys", "LZ4", "liblz4/lib/LICENSE"),
    ("regex-syntax", "Unicode tables", "src/unicode_tables/LICENSE-UNICODE"),
    ("tracing-core", "spin", "src/spin/LICENSE"),
];

/// Crates that were published without their licence, each with a crate of the same project that has it.
const SIBLINGS: &[(&str, &str)] = &[("tonic-prost", "tonic")];

/// The libraries of the compilers: the Debian package, and the licence to which its copyright file refers.
const SYSTEM: [(&str, &str, &str); 2] =
    [("GNU C Library", "libc6", "LGPL-2.1"), ("libstdc++ and libgcc", "libstdc++6", "GPL-3")];

/// Texts of licences, each with the code to which it applies.
#[derive(Default)]
struct Notices(Vec<(String, Vec<String>)>);

impl Notices {
    fn add(&mut self, code: &str, file: &Path) -> Result<(), String> {
        let content = String::from_utf8_lossy(&read(file)?).replace('\r', "");
        let mut text = content.trim_matches('\n');
        if file.extension().is_some_and(|extension| extension == "h") {
            let comment = text.split_inclusive("*/").find(|part| part.contains("Redistribution"));
            let comment = comment.and_then(|part| Some(&part[part.find("/*")?..]));
            text = comment.ok_or(format!("{} has no licence in a comment", file.display()))?;
        }
        match self.0.iter_mut().find(|(known, _)| known == text) {
            Some((_, codes)) => codes.push(code.to_owned()),
            None => self.0.push((text.to_owned(), vec![code.to_owned()])),
        }
        Ok(())
    }
}

/// Returns the content of the file `THIRD-PARTY-LICENSES`. Fails for a crate whose licence has no text.
pub(super) fn of_program(root: &Path, crates: &[Value]) -> Result<String, String> {
    let mut notices = Notices::default();
    notices.add("The standard library of Rust (MIT OR Apache-2.0)", &root.join("LICENSE"))?;
    for package in crates {
        let [name, version, license] = ["name", "version", "license"].map(|key| field(package, key));
        let code = format!("{name} {version} ({license})");
        let sibling = SIBLINGS.iter().find(|(without, _)| *without == name);
        let source = sibling.and_then(|(_, with)| crates.iter().find(|other| other["name"] == *with));
        let mut files = list(directory(source.unwrap_or(package)))?;
        files.retain(|file| is_license(file));
        if files.is_empty() {
            // This licence is the same text for all authors.
            if !license.contains("Apache-2.0") || license.contains("AND") {
                return Err(format!("{code} has no licence file; add it to SIBLINGS in {}", file!()));
            }
            files.push(root.join("LICENSE"));
        }
        for file in files {
            notices.add(&code, &file)?;
        }
        for (_, part, file) in BUNDLED.iter().filter(|(within, ..)| *within == name) {
            notices.add(&format!("{part}, in {name} {version}"), &directory(package).join(file))?;
        }
    }
    for (library, package, license) in SYSTEM {
        let version =
            text(Command::new("dpkg-query").args(["--show", "--showformat=${Version}\n", package]))?;
        let code = format!("{library} {}", version.lines().next().unwrap_or_default());
        notices.add(&code, &Path::new("/usr/share/doc").join(package).join("copyright"))?;
        notices.add(&code, &Path::new("/usr/share/common-licenses").join(license))?;
    }

    let mut all =
        "The binary etcd-rs contains the following code of others, each with its licences.\n".to_owned();
    let rule = "=".repeat(79);
    for (text, codes) in notices.0 {
        all += &format!("\n{rule}\n{}\n{rule}\n\n{text}\n", codes.join("\n"));
    }
    Ok(all)
}

fn directory(package: &Value) -> &Path {
    Path::new(field(package, "manifest_path").trim_end_matches("Cargo.toml"))
}

fn is_license(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    let starts = ["LICENSE", "LICENCE", "UNLICENSE", "COPYING", "COPYRIGHT", "NOTICE"];
    file.is_file() && starts.iter().any(|start| name.starts_with(start))
}
