//! Installs and runs the packages of `make dist`, made of the programs under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use e2e::programs;
use serde_json::Value;
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

/// Packages the programs into a directory of this name.
fn packaged(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    drop(fs::remove_dir_all(&directory));
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut task = Command::new(cargo);
    task.args(["xtask", "dist"]).arg(programs().server.parent().unwrap()).arg(&directory);
    // `scripts/run-tests` sets this for the test itself. For a compiler it changes most crates.
    task.env_remove("RUSTC_BOOTSTRAP");
    // Otherwise a commit during the tests would change the files' time.
    task.env("SOURCE_DATE_EPOCH", "1700000000");
    run(task.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../..")));
    directory
}

/// The packages, made once for all tests.
pub(super) fn packages() -> &'static Path {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    MADE.get_or_init(|| packaged("dist"))
}

/// The package whose name ends so.
fn package(end: &str) -> PathBuf {
    let mut files = fs::read_dir(packages()).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.to_str().unwrap().ends_with(end)).unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{stdout}{stderr}", output.status);
    stdout.into_owned()
}

/// A command with mounts, a network and processes of its own, in which it is root.
fn isolated() -> Command {
    let mut command = Command::new("timeout");
    command.args(["5m", "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child"]);
    if run(Command::new("id").arg("-u")).trim() != "0" {
        command.args(["--map-root-user", "--map-auto"]);
    }
    command
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/setup/packages").join(name)
}

#[test]
fn the_same_programs_make_the_same_packages() {
    let sums = |directory: &Path| fs::read_to_string(directory.join("SHA256SUMS")).unwrap();
    let first = sums(packages());
    assert_eq!(first.lines().count(), 4);
    run(Command::new("sha256sum").args(["--check", "--strict", "SHA256SUMS"]).current_dir(packages()));
    assert_eq!(sums(&packaged("dist-again")), first);
}

/// The host's own files are the lower layer of the root, into which the package is installed.
#[test]
fn the_debian_package_is_installed_upgraded_and_purged() {
    if Command::new("dpkg").arg("--version").output().is_err() {
        eprintln!("not tested: this host has no dpkg");
        return;
    }
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    run(isolated().arg("bash").arg(script("deb.sh")).arg(packages()).current_dir(directory.path()));
}

#[test]
fn the_image_serves_clients_as_its_own_user_and_reports_its_health() {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let path = |name: &str| directory.path().join(name);
    let image = package(".oci.tar");
    run(Command::new("tar").arg("-xf").arg(&image).arg("-C").arg(directory.path()));
    let blob =
        |descriptor: &Value| path("blobs").join(descriptor["digest"].as_str().unwrap().replace(':', "/"));
    let json = |path: &Path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
    let manifest = json(&blob(&json(&path("index.json"))["manifests"][0]));
    let image_config = json(&blob(&manifest["config"]));
    let config = &image_config["config"];
    let words = |list: &Value| -> Vec<String> {
        list.as_array().unwrap().iter().map(|word| word.as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(config["Volumes"], serde_json::json!({"/var/lib/etcd": {}}));
    let health = words(&config["Healthcheck"]["Test"]);
    assert_eq!(health[0], "CMD");

    let mut container = isolated();
    container.arg("bash").arg(script("image.sh")).arg(blob(&manifest["layers"][0]));
    container.args([config["User"].as_str().unwrap(), config["WorkingDir"].as_str().unwrap()]);
    container.arg(health[1..].join(" "));
    container.args(words(&config["Entrypoint"])).args(words(&config["Cmd"]));
    run(container.current_dir(directory.path()));

    if Command::new("skopeo").arg("--version").output().is_err() {
        eprintln!("not inspected: skopeo is not installed");
        return;
    }
    for transport in ["oci-archive", "docker-archive"] {
        let image = format!("{transport}:{}", image.display());
        let shown = run(Command::new("skopeo").args(["inspect", "--config", &image]));
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap()["config"]["User"], config["User"]);
    }
}
