//! Installs and runs the packages of `make dist`, made of the program under test. That program is linked
//! dynamically, unlike the one of `make dist`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use e2e::{programs, real_etcd, xtask};
use serde_json::Value;
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

/// Packages the program into a directory of this name. Returns the directory and what the task printed.
fn packaged(name: &str) -> (PathBuf, String) {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    drop(fs::remove_dir_all(&directory));
    // The symbols are a third of an unoptimised binary, which the task compresses four times.
    let scratch = TempDir::with_prefix("etcd-e2e-").unwrap();
    let binary = scratch.path().join("etcd-rs");
    run(Command::new("strip").arg("-o").arg(&binary).arg(&programs().server));
    let mut task = Command::new(xtask());
    task.arg("dist").arg(&binary).arg(&directory);
    // Otherwise a commit during the tests would change the files' time.
    task.env("SOURCE_DATE_EPOCH", "1700000000");
    let listed = run(task.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../..")));
    (directory, listed)
}

/// The packages, made once for all tests of a run. Those may be processes with one parent.
pub(super) fn packages() -> &'static Path {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    MADE.get_or_init(|| {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let lock = fs::File::create(directory.join("dist.lock")).unwrap();
        lock.lock().unwrap();
        let built = fs::metadata(&programs().ctl).unwrap().modified().unwrap();
        let stamp = directory.join("dist.run");
        let run = format!("{} {built:?}", std::os::unix::process::parent_id());
        if !fs::read_to_string(&stamp).is_ok_and(|made_in| made_in == run) {
            packaged("dist");
            fs::write(stamp, run).unwrap();
        }
        directory.join("dist")
    })
}

/// The package whose name ends so.
fn package(end: &str) -> PathBuf {
    let mut files = fs::read_dir(packages()).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.to_str().unwrap().ends_with(end)).unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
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
    let mut probe = Command::new("timeout");
    probe.args(command.get_args()).args(["mount", "-t", "proc", "proc", "/proc"]);
    e2e::privilege::require("root, or a user namespace with subordinate ids", &mut probe);
    command
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/setup/packages").join(name)
}

#[test]
fn the_same_program_makes_the_same_packages_and_all_are_listed() {
    let sums = |directory: &Path| fs::read_to_string(directory.join("SHA256SUMS")).unwrap();
    let first = sums(packages());
    assert_eq!(first.lines().count(), 6);
    run(Command::new("sha256sum").args(["--check", "--strict", "SHA256SUMS"]).current_dir(packages()));
    let (again, listed) = packaged("dist-again");
    assert_eq!(sums(&again), first);
    for file in fs::read_dir(again).unwrap() {
        assert!(listed.contains(file.unwrap().path().to_str().unwrap()), "{listed}");
    }
}

#[test]
fn the_sbom_describes_the_binary_of_the_packages() {
    let text = fs::read_to_string(package(".cdx.json")).unwrap();
    let sbom: Value = serde_json::from_str(&text).unwrap();
    let component = |name: &str| sbom["components"].as_array().unwrap().iter().find(|it| it["name"] == name);
    let depends = |from: &str, to: &str| {
        let [from, to] = [from, to].map(|name| &component(name).unwrap()["bom-ref"]);
        let entry = sbom["dependencies"].as_array().unwrap().iter().find(|it| it["ref"] == *from);
        entry.unwrap()["dependsOn"].as_array().unwrap().contains(to)
    };
    assert_eq!(component("etcd-rs").unwrap()["version"], env!("CARGO_PKG_VERSION"));
    // RocksDB's own version follows the plus.
    assert!(component("librocksdb-sys").unwrap()["version"].as_str().unwrap().contains('+'));
    assert!(depends("rustls", "aws-lc-rs") && depends("aws-lc-rs", "aws-lc-sys"));
    assert!(component("libc6").is_some() && component("libstdc++6").is_some());
    for unlinked in ["etcd-rs-testing", "proptest", "ring", "rpm", "bindgen", "serde_derive", "windows-sys"] {
        assert_eq!(component(unlinked), None);
    }
    assert!(depends("etcd-rs", "etcd-rs-server") && depends("etcd-rs-raftlog", "openraft"));
    // Only the tests of this crate use `bytes`.
    assert!(!depends("etcd-rs", "bytes"));

    let sum = run(Command::new("sha256sum").arg(unpacked_tarball().path().join("bin/etcd-rs")));
    assert_eq!(sbom["metadata"]["component"]["hashes"][0]["content"], sum[..64]);
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
    for directory in [checkout, packages()] {
        assert!(!text.contains(&format!("{}/", directory.display())), "{}", directory.display());
    }
}

fn unpacked_tarball() -> TempDir {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let mut tar = Command::new("tar");
    run(tar.arg("-xzf").arg(package(".tar.gz")).arg("--strip-components=1").current_dir(directory.path()));
    directory
}

#[test]
fn the_tarball_has_the_common_files() {
    let directory = unpacked_tarball();
    run(Command::new("bash").arg(script("common_files.sh")).arg(directory.path()));
}

/// Regression: the tarball had no unit, and the unit of the packages restarted an old binary in `/usr/bin`.
#[test]
fn the_units_of_the_tarball_name_its_own_files() {
    let directory = unpacked_tarball();
    for (service, binary) in [("etcd-rs", "etcd-rs\n"), ("etcd-rs-backup", "etcd-rs-ctl ")] {
        let unit = directory.path().join(format!("lib/systemd/system/{service}.service"));
        let unit = fs::read_to_string(unit).unwrap();
        assert!(unit.contains(&format!("\nExecStart=/usr/local/bin/{binary}")), "{unit}");
        assert!(unit.contains(&format!("/usr/local/share/etcd-rs/{service}.env")), "{unit}");
        assert!(["contrib/", "make install", "/usr/bin"].iter().all(|text| !unit.contains(text)), "{unit}");
        for (_, path) in unit.split_whitespace().filter_map(|word| word.split_once("/usr/local/")) {
            assert!(directory.path().join(path).is_file(), "{service} names {path}");
        }
    }
}

/// Regression: the tarball's unit lacked two lines of `ExecCondition`, and systemd refused to load it.
#[test]
fn the_units_of_the_tarball_have_the_settings_of_the_other_packages() {
    let directory = unpacked_tarball();
    let contrib = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../contrib");
    for unit in ["etcd-rs.service", "etcd-rs-backup.service"] {
        let settings = |folder: &Path| -> Vec<String> {
            let text =
                fs::read_to_string(folder.join(unit)).unwrap().replace("=/usr/local/bin/", "=/usr/bin/");
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
        };
        assert_eq!(settings(&directory.path().join("lib/systemd/system")), settings(&contrib));
    }
}

/// A static build of the whole program takes too long for a test. This runs the code that only such a build contains.
#[test]
fn a_static_program_needs_no_modules_of_glibc() {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bin/src/static_glibc.rs");
    run(isolated().arg("bash").arg(script("static_glibc.sh")).arg(module).current_dir(directory.path()));
}

/// Runs a script in a copy of the host's root directory.
fn on_a_copy_of_the_host(name: &str) {
    let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
    let overlay = "mount -t tmpfs tmpfs /dev && cd /dev && mkdir upper work root && \
                   mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root";
    e2e::privilege::require(
        "root, for an overlay of the root directory",
        isolated().args(["sh", "-c", overlay]),
    );
    let mut shell = isolated();
    shell.arg("bash").arg(script("host.sh")).arg(packages()).arg(real_etcd()).arg(name);
    run(shell.current_dir(directory.path()));
}

#[test]
fn the_debian_package_is_installed_upgraded_and_purged() {
    on_a_copy_of_the_host("deb.sh");
}

/// Regression: the package started an empty member, so the conversion failed with "not empty". After that, the
/// service could not read the converted files.
#[test]
fn the_debian_package_leaves_room_for_the_data_of_etcd() {
    on_a_copy_of_the_host("deb_after_etcd.sh");
}

#[test]
fn the_rpm_package_is_installed_upgraded_and_removed() {
    on_a_copy_of_the_host("rpm.sh");
}

#[test]
fn the_image_runs_the_commands_of_etcds_image_and_flags_alone() {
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
    let words = |list: &Value| {
        list.as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(config["Volumes"], serde_json::json!({"/var/lib/etcd": {}}));
    assert_eq!(config["Cmd"], Value::Null);

    let mut container = isolated();
    container.arg("bash").arg(script("image.sh")).arg(blob(&manifest["layers"][0]));
    container.env("user", config["User"].as_str().unwrap());
    container.env("directory", config["WorkingDir"].as_str().unwrap());
    container.env("variables", words(&config["Env"])).env("entrypoint", words(&config["Entrypoint"]));
    container.env("health", words(&config["Healthcheck"]["Test"]).strip_prefix("CMD ").unwrap());
    run(container.current_dir(directory.path()));

    let version = env!("CARGO_PKG_VERSION");
    let for_kubeadm = format!("{}-etcd-rs.{version}", server::flags::ETCD_VERSION);
    let tags = [&for_kubeadm, version, "latest"];
    assert_eq!(
        words(&json(&path("manifest.json"))[0]["RepoTags"]),
        format!("etcd-rs:{}", tags.join(" etcd-rs:"))
    );
    let by_tag = tags.map(|tag| format!("oci-archive:{}:{tag}", image.display()));
    for image in by_tag.into_iter().chain([format!("docker-archive:{}", image.display())]) {
        let shown = run(Command::new("skopeo").args(["inspect", "--config", &image]));
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap()["config"]["User"], config["User"]);
    }
}
