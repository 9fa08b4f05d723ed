//! `cargo xtask dist`: packages built programs as a tarball, Debian packages and an image.
//!
//! The same programs at the same commit give the same bytes: archives are sorted, belong to root, and carry
//! the time of the commit, or that of the variable `SOURCE_DATE_EPOCH`.

mod deb;
mod image;
mod man;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use sha2::{Digest, Sha256};

use tree::Tree;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "etcd v3 server in Rust, with its command line tools";

/// What all packages are made from.
struct Input {
    /// The root of the workspace.
    root: PathBuf,
    /// The time of all files, in seconds since 1970.
    time: u64,
    /// The stripped program that is the server and the tools, by its name.
    program: Vec<u8>,
    /// Directory of the programs as they were built.
    programs: PathBuf,
    /// Directory for the files of the tools that are called.
    scratch: PathBuf,
}

/// Packages the programs in `programs` into the directory `out`.
pub(crate) fn run(root: &Path, programs: &Path, out: &Path) -> Result<(), String> {
    let scratch = out.join("scratch");
    fs::create_dir_all(&scratch).map_err(|error| format!("{}: {error}", scratch.display()))?;
    let done = make(root, programs, out, &scratch);
    let removed = fs::remove_dir_all(&scratch).map_err(|error| format!("{}: {error}", scratch.display()));
    done.and(removed)
}

fn make(root: &Path, programs: &Path, out: &Path, scratch: &Path) -> Result<(), String> {
    let input = Input {
        root: root.to_owned(),
        time: time(root)?,
        program: stripped(&programs.join("etcd-rs-ctl"), scratch)?,
        programs: programs.canonicalize().map_err(|error| format!("{}: {error}", programs.display()))?,
        scratch: scratch.to_owned(),
    };
    let arch = std::env::consts::ARCH;
    let name = format!("etcd-rs-{VERSION}-linux-{arch}");
    let packages = [
        (format!("{name}.tar.gz"), tree::gzip(&tarball(&input)?.tar(&format!("{name}/"), input.time)?)?),
        (format!("etcd-rs_{VERSION}_{}.deb", deb::architecture()), deb::main_package(&input)?),
        (format!("etcd-rs-as-etcd_{VERSION}_all.deb"), deb::names_package(&input)?),
        (format!("{name}.oci.tar"), image::archive(&input)?),
    ];

    let mut sums = String::new();
    for (file, bytes) in &packages {
        write(&out.join(file), bytes)?;
        sums += &format!("{}  {file}\n", sha256(bytes));
    }
    write(&out.join("SHA256SUMS"), sums.as_bytes())
}

/// The layout of the tarball fits into `/usr/local`.
fn tarball(input: &Input) -> Result<Tree, String> {
    let mut tree = Tree::default();
    programs(input, &mut tree, "bin");
    for (program, text) in man::pages(&input.programs)? {
        tree.file(&format!("share/man/man1/{program}.1"), 0o644, text);
    }
    completions(input, &mut tree, "share", "site-functions")?;
    tree.file("share/doc/etcd-rs/LICENSE", 0o644, license(input)?);
    Ok(tree)
}

fn programs(input: &Input, tree: &mut Tree, directory: &str) {
    tree.file(&format!("{directory}/etcd-rs"), 0o755, input.program.clone());
    tree.link(&format!("{directory}/etcd-rs-ctl"), "etcd-rs");
    tree.link(&format!("{directory}/etcd-rs-utl"), "etcd-rs");
}

/// Adds the completion scripts of the tools to the directories where the shells look for them.
fn completions(input: &Input, tree: &mut Tree, share: &str, zsh: &str) -> Result<(), String> {
    for program in ["etcd-rs-ctl", "etcd-rs-utl"] {
        for (shell, path) in [
            ("bash", format!("{share}/bash-completion/completions/{program}")),
            ("zsh", format!("{share}/zsh/{zsh}/_{program}")),
            ("fish", format!("{share}/fish/vendor_completions.d/{program}.fish")),
        ] {
            let script = output(Command::new(input.programs.join(program)).args(["completion", shell]))?;
            tree.file(&path, 0o644, script);
        }
    }
    Ok(())
}

fn license(input: &Input) -> Result<Vec<u8>, String> {
    read(&input.root.join("LICENSE"))
}

fn time(root: &Path) -> Result<u64, String> {
    let text = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(text) => text,
        Err(_) => {
            let log = output(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root))
                .map_err(|error| format!("{error}; outside a Git checkout set SOURCE_DATE_EPOCH"))?;
            String::from_utf8_lossy(&log).into_owned()
        }
    };
    text.trim().parse().map_err(|_| format!("SOURCE_DATE_EPOCH={text}: not a number of seconds"))
}

/// The program without debug information. It keeps the names of functions for profiles and backtraces.
fn stripped(program: &Path, scratch: &Path) -> Result<Vec<u8>, String> {
    if !program.exists() {
        return Err(format!("{} does not exist; run `make build`", program.display()));
    }
    let copy = scratch.join("stripped");
    output(Command::new("strip").arg("--strip-debug").arg("-o").arg(&copy).arg(program))?;
    read(&copy)
}

/// Runs a command and returns its standard output.
fn output(command: &mut Command) -> Result<Vec<u8>, String> {
    let name = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{name}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{name}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(output.stdout)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), String> {
    fs::write(path, bytes).map_err(|error| format!("{}: {error}", path.display()))
}

fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
