//! The Debian packages: `etcd-rs`, and `etcd-rs-as-etcd` with the program names of etcd.
//!
//! A package is an `ar` archive of two compressed tar archives: the control files and the tree of files.

use super::tree::{Tree, gzip};
use super::{DESCRIPTION, Input, NAMES, SUMMARY, VERSION, system_files};

/// Debian's tools demand an address. The project has none, so this one is in the domain reserved for that.
const MAINTAINER: &str = "The etcd-rs project <nobody@etcd-rs.invalid>";

const COPYRIGHT: &str = "\
Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Comment: The licences of the libraries in the program are in
 /usr/share/doc/etcd-rs/THIRD-PARTY-LICENSES.

Files: *
Copyright: 2026 the authors of etcd-rs
License: Apache-2.0
 On Debian systems, the full text is in /usr/share/common-licenses/Apache-2.0.
";

pub(super) fn main_package(input: &Input) -> Result<Vec<u8>, String> {
    let mut data = system_files(input, "vendor-completions")?;
    data.file("usr/share/lintian/overrides/etcd-rs", 0o644, input.contrib("debian/lintian-overrides")?);
    data.file("etc/dpkg/dpkg.cfg.d/etcd-rs", 0o644, input.contrib("debian/dpkg.cfg")?);
    data.file("usr/share/etcd-rs/keep-store", 0o755, input.contrib("debian/keep-store")?);

    let mut control = Tree::default();
    for script in ["postinst", "prerm", "postrm"] {
        control.file(script, 0o755, input.contrib(&format!("debian/{script}"))?);
    }
    let settings = data.files().filter(|(path, ..)| path.starts_with("etc/"));
    control.file("conffiles", 0o644, settings.map(|(path, ..)| format!("/{path}\n")).collect::<String>());
    let fields = format!(
        "Architecture: {}\nDepends: ca-certificates, passwd\nSuggests: etcd-rs-as-etcd, openssl\n\
         Description: {SUMMARY}\n {}\n",
        input.program.debian_arch,
        DESCRIPTION.join("\n "),
    );
    package(input, "etcd-rs", &fields, data, control)
}

/// Links with the names of etcd's programs. Debian's own packages contain files of these names.
pub(super) fn names_package(input: &Input) -> Result<Vec<u8>, String> {
    let mut data = Tree::default();
    for (name, program) in NAMES {
        data.link(&format!("usr/bin/{name}"), program);
        data.link(&format!("usr/share/man/man1/{name}.1.gz"), &format!("{program}.1.gz"));
    }
    let fields = format!(
        "Architecture: all\nDepends: etcd-rs (>= {VERSION})\nProvides: etcd-server, etcd-client\n\
         Conflicts: etcd-server, etcd-client\nReplaces: etcd-server, etcd-client\n\
         Description: etcd-rs under the names etcd, etcdctl and etcdutl\n \
         For scripts that call the programs by the names of etcd. It replaces Debian's\n packages of etcd.\n"
    );
    package(input, "etcd-rs-as-etcd", &fields, data, Tree::default())
}

fn package(
    input: &Input,
    name: &str,
    fields: &str,
    mut data: Tree,
    mut control: Tree,
) -> Result<Vec<u8>, String> {
    let time = input.time;
    let changes = format!(
        "{name} ({VERSION}) unstable; urgency=medium\n\n  \
         * The changes are in /usr/share/doc/etcd-rs/CHANGELOG.md.\n\n -- {MAINTAINER}  {}\n",
        input.date("--rfc-email")?
    );
    data.file(&format!("usr/share/doc/{name}/changelog.gz"), 0o644, gzip(changes.as_bytes())?);
    data.file(&format!("usr/share/doc/{name}/copyright"), 0o644, COPYRIGHT);
    let size = data.files().map(|(.., content)| content.len().div_ceil(1024)).sum::<usize>();
    let text = format!(
        "Package: {name}\nVersion: {VERSION}\nMaintainer: {MAINTAINER}\nInstalled-Size: {size}\n\
         Section: database\nPriority: optional\n{fields}"
    );
    control.file("control", 0o644, text);
    let mut archive = b"!<arch>\n".to_vec();
    for (member, content) in [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", gzip(&control.tar("", time)?)?),
        ("data.tar.gz", gzip(&data.tar("", time)?)?),
    ] {
        let size = content.len();
        archive.extend(format!("{member:<16}{time:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, "100644").bytes());
        archive.extend(content);
        if size % 2 == 1 {
            archive.push(b'\n');
        }
    }
    Ok(archive)
}
