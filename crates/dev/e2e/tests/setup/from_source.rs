//! `make install`, `scripts/prepare` and `scripts/build-static` for a user who is not root. Stubs replace most programs
//! that they call.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

/// The Makefile and the scripts, in a directory that is also the whole `PATH`.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(TempDir::new().unwrap());
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        for name in ["Makefile", "scripts"] {
            symlink(root.join(name), checkout.path(name)).unwrap();
        }
        for name in "make sh env cat mkdir mktemp rm install ln uname".split(' ') {
            symlink(Path::new("/usr/bin").join(name), checkout.path(name)).unwrap();
        }
        for name in ["cc", "c++", "clang++", "ccache", "strip", "find"] {
            checkout.stub(name, "");
        }
        checkout.stub("id", "echo 1000");
        let built = "target/release/etcd-rs";
        checkout.stub(
            "cargo",
            &format!("mkdir -p target/release; echo built >{built}; echo {built}: source >{built}.d"),
        );
        fs::write(checkout.path("source"), "").unwrap();
        checkout
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn stub(&self, name: &str, script: &str) {
        fs::write(self.path(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(&self.0).env_clear();
        command.env("PATH", self.0.path()).env("LIBCLANG_PATH", "given");
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn refuses(&self, line: &str, advice: &str) {
        let output = self.run(line);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(advice),
            "{output:?}"
        );
    }
}

/// Regression: the build took half an hour, and then the copy lacked permission.
#[test]
fn make_install_builds_only_if_it_can_write_to_the_destination() {
    let checkout = Checkout::new();
    checkout.refuses("make install PREFIX=source/below", "make build && sudo make install");
    assert!(!checkout.path("target").exists());
    assert!(checkout.run("make install DESTDIR='a b' PREFIX=/usr").status.success());
    assert_eq!(fs::read_dir(checkout.path("a b/usr/bin")).unwrap().count(), 3);
    assert_eq!(fs::read_to_string(checkout.path("a b/usr/bin/etcd-rs-utl")).unwrap(), "built\n");
}

/// Regression: it said that Rust was missing.
#[test]
fn sudo_make_install_only_copies_a_current_build() {
    let checkout = Checkout::new();
    let install = "SUDO_USER=ada make install PREFIX=local";
    checkout.stub("id", "echo 0");
    checkout.refuses(install, "without sudo");
    assert!(checkout.run("make build").status.success());
    fs::rename(checkout.path("cargo"), checkout.path("cargo.away")).unwrap();
    assert!(checkout.run(install).status.success() && checkout.path("local/bin/etcd-rs").exists());
    for name in ["Cargo.lock", "source"] {
        let changed = fs::File::create(checkout.path(name)).unwrap();
        changed.set_modified(SystemTime::now() + Duration::from_secs(60)).unwrap();
        checkout.refuses(install, "out of date");
        changed.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    // In a shell of `sudo -i`, root builds in a checkout of its own.
    fs::rename(checkout.path("cargo.away"), checkout.path("cargo")).unwrap();
    checkout.stub("find", "echo .");
    assert!(checkout.run(install).status.success());
}

/// Regression: each `make dist` compiled the program again. This one is empty, and Cargo is real.
#[test]
fn a_static_build_compiles_nothing_twice_and_keeps_the_program_of_make_build() {
    let checkout = Checkout::new();
    fs::create_dir(checkout.path("src")).unwrap();
    for (name, text) in [
        ("Cargo.toml", "[workspace]\n[package]\nname = 'etcd-rs'\nedition = '2024'"),
        ("src/lib.rs", ""),
        ("src/main.rs", "fn main() {}"),
    ] {
        fs::write(checkout.path(name), text).unwrap();
    }
    let compiles = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        for name in ["CARGO_TARGET_DIR", "CARGO_BUILD_BUILD_DIR", "CARGO_BUILD_TARGET"] {
            shell.env_remove(name);
        }
        let output = shell.args(["-c", line]).current_dir(&checkout.0).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stderr).contains("Compiling")
    };
    let dynamic = || fs::read(checkout.path("target/release/etcd-rs")).unwrap();
    assert!(compiles("cargo build --release"));
    let built = dynamic();
    // The build with PGO names its target.
    for target in ["", "CARGO_BUILD_TARGET=$(rustc --print host-tuple)"] {
        let line = format!("rm -f static; {target} scripts/build-static static '' --release && ./static");
        assert_eq!([compiles(&line), compiles(&line)], [true, false], "{line}");
    }
    assert!(dynamic() == built && !compiles("cargo build --release"));
}

/// Regression: the build took an hour, and then the program crashed.
#[test]
#[cfg(target_arch = "x86_64")]
fn a_static_build_first_refuses_a_compiler_whose_programs_do_not_start() {
    let checkout = Checkout::new();
    checkout.stub("cc", "install /usr/bin/false target/static/probe");
    checkout
        .refuses("PATH=$PATH:/usr/bin scripts/build-static static", "links no static program that starts");
}

/// Regression: `ARCH=amd64`, which the manual prescribes, built a slower binary than the one that we measure.
#[test]
fn only_a_cross_build_of_the_packages_goes_without_pgo() {
    let checkout = Checkout::new();
    fs::remove_file(checkout.path("uname")).unwrap();
    for (host, arch, build) in [
        ("x86_64", "", "build-profiled target/static/etcd-rs "),
        ("x86_64", "amd64", "build-profiled target/static/amd64/etcd-rs "),
        ("x86_64", "x86_64", "build-profiled target/static/x86_64/etcd-rs "),
        ("x86_64", "arm64", "build-static target/static/arm64/etcd-rs "),
        ("aarch64", "arm64", "build-profiled target/static/arm64/etcd-rs "),
        ("aarch64", "amd64", "build-static target/static/amd64/etcd-rs "),
    ] {
        checkout.stub("uname", &format!("echo {host}"));
        let commands = String::from_utf8(checkout.run(&format!("make -n dist ARCH={arch}")).stdout).unwrap();
        assert!(
            commands.contains(build) && commands.contains(&format!(" dist/{arch}\n")),
            "{host}: {commands}"
        );
    }
}

/// Regression: it advised apt on every distribution.
#[test]
fn prepare_prints_the_command_of_the_distribution() {
    for (manager, advice) in [
        ("apt-get", "run: sudo apt-get install g++ ccache\n"),
        ("dnf", "run: sudo dnf install gcc-c++ ccache\n"),
        ("pacman", "run: sudo pacman -S --needed gcc ccache\n"),
        ("other", "install what Debian calls: g++\n"),
    ] {
        let checkout = Checkout::new();
        checkout.stub(manager, "exit 1");
        ["c++", "ccache"].into_iter().for_each(|name| fs::remove_file(checkout.path(name)).unwrap());
        checkout.refuses("scripts/prepare", advice);
    }
}

/// Regression: it accepted only a sudo without a password.
#[test]
fn prepare_lets_sudo_ask_only_on_a_terminal_and_only_for_what_the_build_needs() {
    for (missing, has_terminal, asks) in [("c++", true, true), ("c++", false, false), ("ccache", true, false)]
    {
        let checkout = Checkout::new();
        checkout.stub("sudo", r#"[ "$1" != -n ] && exec "$@""#);
        checkout.stub("apt-get", ": >installed");
        fs::remove_file(checkout.path(missing)).unwrap();
        let on_terminal =
            "SHELL=/bin/sh /usr/bin/script --quiet --return --command scripts/prepare /dev/null";
        let output = checkout.run(if has_terminal { on_terminal } else { "scripts/prepare" });
        let outcome = (checkout.path("installed").exists(), output.status.success());
        assert_eq!(outcome, (asks, has_terminal), "{missing}: {output:?}");
    }
}
