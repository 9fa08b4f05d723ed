//! The Debian packages: `etcd-rs`, and `etcd-rs-as-etcd` with the program names of etcd.
//!
//! A package is an `ar` archive of two compressed tar archives: the control files and the tree of files.

use std::fs;
use std::process::Command;

use super::tree::{Tree, gzip};
use super::{Input, SUMMARY, VERSION, completions, man, output, programs, read, write};

const SETTINGS: &str = "etc/etcd-rs/etcd-rs.env";

/// Debian's name of the architecture for which this task was built.
pub(super) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

pub(super) fn main_package(input: &Input) -> Result<Vec<u8>, String> {
    let contrib = |name: &str| read(&input.root.join("contrib").join(name));
    let mut data = Tree::default();
    programs(input, &mut data, "usr/bin");
    data.file("usr/lib/systemd/system/etcd-rs.service", 0o644, contrib("etcd-rs.service")?);
    data.file(SETTINGS, 0o644, contrib("etcd-rs.env")?);
    for (program, text) in man::pages(&input.programs)? {
        data.file(&format!("usr/share/man/man1/{program}.1.gz"), 0o644, gzip(&text)?);
    }
    completions(input, &mut data, "usr/share", "vendor-completions")?;
    let changes = read(&input.root.join("CHANGELOG.md"))?;
    data.file("usr/share/doc/etcd-rs/changelog.gz", 0o644, gzip(&changes)?);
    data.file("usr/share/doc/etcd-rs/copyright", 0o644, copyright());

    let mut control = Tree::default();
    for script in ["postinst", "prerm", "postrm"] {
        control.file(script, 0o755, contrib(&format!("debian/{script}"))?);
    }
    control.file("conffiles", 0o644, format!("/{SETTINGS}\n"));
    let fields =
        format!("Depends: {}, init-system-helpers, passwd\nSuggests: etcd-rs-as-etcd\n", libraries(input)?);
    let about = format!(
        "{SUMMARY}\n It serves the gRPC and JSON API of etcd 3.7, so that etcd's clients, etcdctl and Kubernetes use it\n \
         without changes.\n"
    );
    package("etcd-rs", architecture(), &fields, &about, data, control, input.time)
}

/// Links with the names of etcd's programs. Debian's own packages contain files of these names.
pub(super) fn names_package(input: &Input) -> Result<Vec<u8>, String> {
    let mut data = Tree::default();
    for (name, program) in [("etcd", "etcd-rs"), ("etcdctl", "etcd-rs-ctl"), ("etcdutl", "etcd-rs-utl")] {
        data.link(&format!("usr/bin/{name}"), program);
        data.link(&format!("usr/share/man/man1/{name}.1.gz"), &format!("{program}.1.gz"));
    }
    data.file("usr/share/doc/etcd-rs-as-etcd/copyright", 0o644, copyright());
    let fields = format!(
        "Depends: etcd-rs (>= {VERSION})\nProvides: etcd-server, etcd-client\n\
         Conflicts: etcd-server, etcd-client\nReplaces: etcd-server, etcd-client\n"
    );
    let about = "etcd-rs under the names etcd, etcdctl and etcdutl\n \
                 For scripts that call the programs by the names of etcd. It replaces Debian's packages of etcd.\n";
    package("etcd-rs-as-etcd", "all", &fields, about, data, Tree::default(), input.time)
}

fn package(
    name: &str,
    architecture: &str,
    fields: &str,
    about: &str,
    data: Tree,
    mut control: Tree,
    time: u64,
) -> Result<Vec<u8>, String> {
    let size = data.files().map(|(_, content)| content.len().div_ceil(1024)).sum::<usize>();
    let text = format!(
        "Package: {name}\nVersion: {VERSION}\nArchitecture: {architecture}\nMaintainer: The etcd-rs project\n\
         Installed-Size: {size}\n{fields}Section: database\nPriority: optional\n\
         Description: {about}"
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

/// The packages of the shared libraries that the server needs, in the syntax of `Depends`.
fn libraries(input: &Input) -> Result<String, String> {
    // The tool reads the name of the source package from a file in the working directory.
    let debian = input.scratch.join("debian");
    fs::create_dir_all(&debian).map_err(|error| format!("{}: {error}", debian.display()))?;
    write(&debian.join("control"), b"Source: etcd-rs\n")?;
    let mut tool = Command::new("dpkg-shlibdeps");
    let printed = output(tool.arg("-O").arg(input.programs.join("etcd-rs-ctl")).current_dir(&input.scratch))?;
    let printed = String::from_utf8_lossy(&printed).trim().to_owned();
    printed.strip_prefix("shlibs:Depends=").map(str::to_owned).ok_or(format!("dpkg-shlibdeps: {printed}"))
}

fn copyright() -> String {
    format!(
        "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\n\n\
         Files: *\nCopyright: the authors of etcd-rs\nLicense: Apache-2.0\n \
         On Debian systems, the full text is in /usr/share/common-licenses/Apache-2.0.\n"
    )
}
