//! `cargo xtask dist`: packages the program of `scripts/build-static` as a tarball, Debian packages, an RPM package
//! and an image, and writes its SBOM.
//!
//! The same program at the same commit gives the same bytes: archives are sorted, belong to root, and carry
//! the time of the commit, or that of the variable `SOURCE_DATE_EPOCH`.

mod crates;
mod deb;
mod image;
mod licenses;
mod man;
mod program;
mod rpm;
mod sbom;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use aws_lc_rs::digest::{SHA256, digest};

use crates::Crates;
use program::Program;
pub(crate) use tree::Tree;
use tree::gzip;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "etcd v3 server in Rust, with its command line tools";
const DESCRIPTION: [&str; 2] = [
    "It serves the gRPC and JSON API of etcd 3.7, so that etcd's clients, etcdctl",
    "and Kubernetes use it without changes.",
];

/// The names of etcd's programs, and ours.
const NAMES: [(&str, &str); 3] =
    [("etcd", "etcd-rs"), ("etcdctl", "etcd-rs-ctl"), ("etcdutl", "etcd-rs-utl")];

/// What all packages are made from.
struct Input {
    /// The root of the workspace.
    root: PathBuf,
    /// The time of all files, in seconds since 1970.
    time: u64,
    program: Program,
    /// The manual page of each name of the program.
    pages: Vec<(&'static str, Vec<u8>)>,
    /// The licences of the code of others in the program.
    licenses: String,
}

impl Input {
    fn contrib(&self, name: &str) -> Result<Vec<u8>, String> {
        read(&self.root.join("contrib").join(name))
    }

    /// The commit's time in a format of `date`.
    fn date(&self, format: &str) -> Result<String, String> {
        let date = text(Command::new("date").args(["-u", format, "-d", &format!("@{}", self.time)]))?;
        Ok(date.trim().to_owned())
    }
}

/// Packages `program` into the directory `out`, and lists the files.
#[expect(clippy::print_stdout, reason = "the list is the result of the task")]
pub(crate) fn run(root: &Path, program: &Path, out: &Path) -> Result<(), String> {
    fs::create_dir_all(out).map_err(|error| format!("{}: {error}", out.display()))?;
    let program = Program::read(program, out)?;
    let crates = Crates::of_program(root, program.arch)?;
    let input = Input {
        root: root.to_owned(),
        time: time(root)?,
        pages: man::pages(&program)?,
        licenses: licenses::of_program(root, &crates.of_others)?,
        program,
    };
    let arch = input.program.arch;
    let debian_arch = input.program.debian_arch;
    let name = format!("etcd-rs-{VERSION}-linux-{arch}");
    let tarball = gzip(&tarball(&input)?.tar(&format!("{name}/"), input.time)?)?;
    let tags = image::tags(&input)?;
    let image = format!("container image etcd-rs, tagged {}", tags.join(", "));
    let packages = [
        (format!("{name}.tar.gz"), "tarball for /usr/local", tarball),
        (format!("etcd-rs_{VERSION}_{debian_arch}.deb"), "Debian package", deb::main_package(&input)?),
        (format!("etcd-rs-as-etcd_{VERSION}_all.deb"), "etcd's names for it", deb::names_package(&input)?),
        (format!("etcd-rs-{VERSION}-{}.{arch}.rpm", rpm::RELEASE), "RPM package", rpm::package(&input)?),
        (format!("{name}.oci.tar"), &image, image::archive(&input, &tags)?),
        (format!("{name}.cdx.json"), "SBOM", sbom::document(&input, &crates, out)?),
    ];

    let sums: String =
        packages.iter().map(|(file, _, bytes)| format!("{}  {file}\n", sha256(bytes))).collect();
    let sums = ("SHA256SUMS".to_owned(), "checksums", sums.into_bytes());
    for (file, about, bytes) in packages.iter().chain([&sums]) {
        let path = out.join(file);
        write(&path, bytes)?;
        println!("{:<50} {:>7} kB  {about}", path.display(), bytes.len().div_ceil(1000));
    }
    Ok(())
}

/// The layout of the tarball fits into `/usr/local`.
fn tarball(input: &Input) -> Result<Tree, String> {
    let mut tree = common_files(input, "")?;
    for (program, text) in &input.pages {
        tree.file(&format!("share/man/man1/{program}.1"), 0o644, text.clone());
    }
    tree.file("share/etcd-rs/takeover.Dockerfile", 0o644, input.contrib("takeover.Dockerfile")?);
    tree.file("share/etcd-rs/kubeadm-backup.yaml", 0o644, input.contrib("kubeadm-backup.yaml")?);
    completions(input, &mut tree, "share", "site-functions")?;
    for service in ["etcd-rs", "etcd-rs-backup"] {
        let unit = format!("{service}.service");
        let settings = format!("{service}.env");
        let text = unit_for_tarball(&String::from_utf8_lossy(&input.contrib(&unit)?));
        tree.file(&format!("lib/systemd/system/{unit}"), 0o644, text);
        tree.file(&format!("share/etcd-rs/{settings}"), 0o644, input.contrib(&settings)?);
    }
    Ok(tree)
}

/// Gives a unit the paths of the tarball. Unpacking replaces the steps in its comment that install the binary and
/// the unit, because systemd also searches `/usr/local/lib/systemd/system`.
fn unit_for_tarball(unit: &str) -> String {
    let is_done = |line: &str| {
        line.starts_with('#') && (line.contains("make install") || line.contains("/etc/systemd/system/"))
    };
    let unit: String = unit.split_inclusive('\n').filter(|line| !is_done(line)).collect();
    unit.replace("=/usr/bin/", "=/usr/local/bin/").replace(" contrib/", " /usr/local/share/etcd-rs/")
}

/// The files that every package has below its `prefix`.
fn common_files(input: &Input, prefix: &str) -> Result<Tree, String> {
    let mut tree = Tree::default();
    tree.file(&format!("{prefix}bin/etcd-rs"), 0o755, input.program.stripped.clone());
    tree.link(&format!("{prefix}bin/etcd-rs-ctl"), "etcd-rs");
    tree.link(&format!("{prefix}bin/etcd-rs-utl"), "etcd-rs");
    for (file, mode) in [
        ("grafana/etcd-rs.json", 0o644),
        ("prometheus/etcd-rs.rules.yaml", 0o644),
        ("prometheus/etcd-rs-backup.rules.yaml", 0o644),
        ("make-certs", 0o755),
    ] {
        tree.file(&format!("{prefix}share/etcd-rs/{file}"), mode, input.contrib(file)?);
    }
    // Errors, findings and alerts cite these pages.
    for folder in ["docs", "docs/reference"] {
        let files = list(&input.root.join(folder))?;
        for page in files.iter().filter(|path| path.extension().is_some_and(|it| it == "md")) {
            let name = page.file_name().unwrap_or_default().display();
            tree.file(&format!("{prefix}share/doc/etcd-rs/{folder}/{name}"), 0o644, read(page)?);
        }
    }
    for name in ["CHANGELOG.md", "LICENSE"] {
        tree.file(&format!("{prefix}share/doc/etcd-rs/{name}"), 0o644, read(&input.root.join(name))?);
    }
    tree.file(&format!("{prefix}share/doc/etcd-rs/THIRD-PARTY-LICENSES"), 0o644, input.licenses.clone());
    Ok(tree)
}

/// The files of the Debian package and the RPM package. `zsh` is the distribution's directory for completions.
fn system_files(input: &Input, zsh: &str) -> Result<Tree, String> {
    let mut tree = common_files(input, "usr/")?;
    // The settings of the backup contain credentials.
    for (service, mode) in [("etcd-rs", 0o644), ("etcd-rs-backup", 0o600)] {
        let unit = format!("{service}.service");
        let settings = format!("{service}.env");
        tree.file(&format!("usr/lib/systemd/system/{unit}"), 0o644, input.contrib(&unit)?);
        tree.file(&format!("etc/etcd-rs/{settings}"), mode, input.contrib(&settings)?);
    }
    for (program, text) in &input.pages {
        tree.file(&format!("usr/share/man/man1/{program}.1.gz"), 0o644, gzip(text)?);
    }
    completions(input, &mut tree, "usr/share", zsh)?;
    Ok(tree)
}

/// Adds the completion scripts of the tools to the directories where the shells look for them.
fn completions(input: &Input, tree: &mut Tree, share: &str, zsh: &str) -> Result<(), String> {
    for program in ["etcd-rs-ctl", "etcd-rs-utl"] {
        for (shell, path) in [
            ("bash", format!("{share}/bash-completion/completions/{program}")),
            ("zsh", format!("{share}/zsh/{zsh}/_{program}")),
            ("fish", format!("{share}/fish/vendor_completions.d/{program}.fish")),
        ] {
            tree.file(&path, 0o644, text(input.program.command(program).args(["completion", shell]))?);
        }
    }
    Ok(())
}

fn time(root: &Path) -> Result<u64, String> {
    let time = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(time) => time,
        Err(_) => text(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root))
            .map_err(|error| format!("{error}; outside a Git checkout set SOURCE_DATE_EPOCH"))?,
    };
    time.trim().parse().map_err(|_| format!("SOURCE_DATE_EPOCH={time}: not a number of seconds"))
}

/// Runs a command and returns its standard output.
pub(crate) fn text(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{name}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{name}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The paths in a directory, sorted.
pub(crate) fn list(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(|error| format!("{}: {error}", directory.display()))?;
    paths.sort();
    Ok(paths)
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    fs::write(path, bytes).map_err(|error| format!("{}: {error}", path.display()))
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
