//! Tests of the files that `etcd-rs-utl init` writes. The end-to-end tests run clusters with them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

const THREE: &str = "prod a=10.0.0.1 b=FD00::2 c=db3.example.com,10.0.0.3";

const DEPLOY: &str = "  etcd-rs-utl deploy prod\n";

/// The working directory of an administrator.
struct Workstation(TempDir);

impl Workstation {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn with_cluster(flags: &str) -> Self {
        let workstation = Self::new();
        assert_eq!(workstation.init(&format!("{THREE} {flags}")).1, "");
        workstation
    }

    fn command(&self, line: &str) -> Command {
        let mut command = crate::program("etcd-rs-utl");
        command.current_dir(self.0.path()).env_clear().arg("init").args(line.split_whitespace());
        command
    }

    /// Returns stdout and stderr of a run that must succeed.
    fn init(&self, line: &str) -> (String, String) {
        let Output { status, stdout, stderr } = self.command(line).output().unwrap();
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(status.success(), "{line}: {stderr}");
        (stdout, stderr)
    }

    fn expect_refusal(&self, line: &str, reason: &str) {
        let before = self.files();
        let output = self.command(line).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(reason), "{line}: {stderr}");
        assert_eq!(self.files(), before, "{line}");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("prod").join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn edit(&self, name: &str, from: &str, to: &str) {
        assert!(self.read(name).contains(from), "{name} lacks {from}");
        fs::write(self.path(name), self.read(name).replace(from, to)).unwrap();
    }

    /// Replaces a file, as an editor does that saves by renaming.
    fn write(&self, name: &str, text: &str) {
        drop(fs::remove_file(self.path(name)));
        fs::write(self.path(name), text).unwrap();
    }

    /// Like [`write`](Self::write), with permissions that cause no warning.
    fn write_private(&self, name: &str, text: &str) {
        self.write(name, text);
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// Appends a line to a file, and returns the number of that line.
    fn append(&self, name: &str, line: &str) -> usize {
        self.write_private(name, &format!("{}{line}\n", self.read(name)));
        self.read(name).lines().count()
    }

    /// Removes what 0.1.4 did not write.
    fn make_released(&self) {
        fs::remove_dir_all(self.path("cluster-files")).unwrap();
        for name in ["cluster.env", "backup.env", "derived.json", "a/.versions", "b/.versions", "c/.versions"]
        {
            fs::remove_file(self.path(name)).unwrap();
        }
    }

    fn setting(&self, member: &str, name: &str) -> String {
        let settings = self.read(&format!("{member}/etcd-rs.env"));
        settings.lines().find_map(|line| line.strip_prefix(&format!("ETCD_{name}="))).unwrap().to_owned()
    }

    /// The inode and the contents of everything in the working directory, by the names below `prod`.
    fn files(&self) -> BTreeMap<String, (u64, String)> {
        let mut files = BTreeMap::new();
        let mut directories = vec![self.0.path().to_owned()];
        while let Some(directory) = directories.pop() {
            for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                let name = path.strip_prefix(self.path("")).unwrap_or(&path).display().to_string();
                let inode = path.symlink_metadata().unwrap().ino();
                files.insert(name, (inode, fs::read_to_string(&path).unwrap_or_default()));
                directories.extend(path.is_dir().then_some(path));
            }
        }
        files
    }

    /// The existing files that a run replaces, without the histories.
    fn replaced_by(&self, line: &str) -> String {
        let before = self.files();
        self.init(line);
        let after = self.files();
        before
            .keys()
            .filter(|name| after.get(*name).is_some_and(|file| *file != before[*name]))
            .filter(|name| !name.ends_with(".versions"))
            .cloned()
            .collect::<Vec<_>>()
            .join(" ")
    }
}

#[test]
fn each_kind_of_address_gives_urls_and_commands() {
    let workstation = Workstation::new();
    let (steps, _) = workstation.init(THREE);
    let cluster = "a=https://10.0.0.1:2380,b=https://[fd00::2]:2380,c=https://db3.example.com:2380";
    for (member, listened) in [("a", "10.0.0.1"), ("b", "[fd00::2]"), ("c", "0.0.0.0")] {
        assert_eq!(workstation.setting(member, "INITIAL_CLUSTER"), cluster);
        assert_eq!(workstation.setting(member, "LISTEN_PEER_URLS"), format!("https://{listened}:2380"));
    }
    assert!(steps.contains(DEPLOY), "{steps}");
    let token = |workstation: &Workstation, member| workstation.setting(member, "INITIAL_CLUSTER_TOKEN");
    assert_eq!(token(&workstation, "a"), token(&workstation, "c"));
    assert_ne!(token(&workstation, "a"), token(&Workstation::with_cluster(""), "a"));
}

#[test]
fn keys_are_private_and_those_of_the_cas_have_no_copy() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod --client shop");
    let files = workstation.files();
    for name in files.keys().filter(|name| !name.ends_with(".crt") && *name != "cluster.json") {
        assert_eq!(workstation.path(name).metadata().unwrap().mode() & 0o077, 0, "{name}");
    }
    let copies = |name: &str| files.values().filter(|(_, text)| text.contains(&files[name].1)).count();
    assert_eq!(["authorities/ca.key", "authorities/peer-ca.key"].map(copies), [1, 1]);
    assert_eq!(["root/backup.key", "root/root-password"].map(copies), [4, 4]);
}

#[test]
fn secrets_that_all_users_can_read_become_private_again() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    let modes = [
        ("authorities/ca.key", 0o644, 0o600),
        ("root/bucket.env", 0o666, 0o600),
        ("a/root-password", 0o444, 0o400),
        ("a/server.key", 0o640, 0o640),
        ("a/server.crt", 0o644, 0o644),
    ];
    for (name, before, _) in modes {
        fs::set_permissions(workstation.path(name), fs::Permissions::from_mode(before)).unwrap();
    }
    let warning =
        "Warning: all users could read 3 secret files, such as prod/a/bucket.env; each is private now\n";
    assert_eq!(workstation.init("prod").1, warning);
    for (name, _, after) in modes {
        assert_eq!(workstation.path(name).metadata().unwrap().mode() & 0o777, after, "{name}");
    }
}

/// Regression: the shell ran `bucket.env`, and so read other secrets than systemd does on the hosts.
#[test]
fn the_credentials_for_the_bucket_stay_text() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    // The line of 0.1.4.
    let line = workstation.read("root/env").lines().find(|line| line.contains("awk")).unwrap().to_owned();
    let released = r#"if [ -e "$etcd_client_dir/bucket.env" ]; then set -a; . "$etcd_client_dir/bucket.env"; set +a; fi"#;
    workstation.edit("root/env", &line, released);
    fs::remove_file(workstation.path("root/bucket.awk")).unwrap();
    workstation.init("prod");
    fs::write(workstation.path("root/bucket.env"), "exit 1\nAWS_KEY=pa$word&`id`\n").unwrap();
    for shell in ["sh", "bash"] {
        let mut command = Command::new(shell);
        command.args(["-ec", ". ./root/env; printenv AWS_KEY"]).current_dir(workstation.path(""));
        let output = command.output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "pa$word&`id`\n", "{output:?}");
    }
}

#[test]
fn only_a_new_backup_directory_or_one_with_a_backup_is_marked() {
    let workstation = Workstation::new();
    let share = workstation.0.path().join("share");
    let is_marked = || {
        let location = workstation.setting("a", "BACKUP_LOCATION");
        [share.join(".mounted").is_dir(), location.ends_with("/share/.mounted/..'")]
    };
    assert!(workstation.init(&format!("{THREE} --backup {}", share.display())).0.contains("cannot write to"));
    fs::create_dir(&share).unwrap();
    workstation.init("prod");
    assert_eq!(is_marked(), [false, false], "it may be a bare mount point");
    fs::create_dir(share.join("cdf818194e3a8c32-a907536d1011")).unwrap();
    assert!(workstation.init("prod").0.contains(DEPLOY));
    assert_eq!(is_marked(), [true, true]);

    fs::remove_dir_all(&share).unwrap();
    fs::create_dir(&share).unwrap();
    workstation.init("prod d=10.0.0.4 e=10.0.0.5");
    assert_eq!(is_marked(), [false, true], "the share is not mounted");
    workstation.init("prod --backup s3://bucket/prod");
    workstation.init(&format!("prod --backup {}", share.display()));
    assert_eq!(is_marked(), [true, true]);
}

#[test]
fn the_script_of_an_earlier_release_is_replaced_unless_it_was_edited() {
    let workstation = Workstation::with_cluster("");
    let released = include_str!("init/install-0.1.4");
    let current = workstation.read("a/install");
    let with_crlf = include_str!("init/install-0.1.5").replace('\n', "\r\n");
    let scripts = [released.to_owned(), with_crlf, format!("{released}true\n")];
    for (member, script) in ["a", "b", "c"].iter().zip(&scripts) {
        fs::write(workstation.path(&format!("{member}/install")), script).unwrap();
    }
    let (steps, warnings) = workstation.init("prod");
    assert!(
        steps.contains(DEPLOY) && warnings.contains("kept your edit of prod/c/install"),
        "{steps}{warnings}"
    );
    assert_eq!(
        ["a/install", "b/install", "c/install"].map(|name| workstation.read(name)).each_ref(),
        [&current, &current, &scripts[2]]
    );
    for released in [include_str!("init/install-0.1.6"), include_str!("init/install-0.2.0")] {
        workstation.write("c/install", released);
        assert_eq!(workstation.init("prod").1, "");
        assert_eq!(workstation.read("c/install"), current);
    }
}

#[test]
fn a_second_run_changes_nothing() {
    let flags = "--backup s3://bucket/prod --client shop,proxy= --kubernetes";
    let workstation = Workstation::with_cluster(flags);
    workstation.edit("root/bucket.env", "#AWS_REGION", "AWS_REGION");
    workstation.edit("a/etcd-rs.env", "1GiB", "4GiB");
    assert_eq!(workstation.replaced_by("prod"), "derived.json");
    workstation.edit("b/install", "set -eu", "set -eux");
    fs::remove_file(workstation.path("shop/client.key")).unwrap();
    let before = workstation.files();
    for line in [&format!("{THREE} {flags}"), "prod", "prod/ --client proxy"] {
        let (steps, warnings) = workstation.init(line);
        assert!(steps.contains("is up to date") && warnings.is_empty(), "{steps}{warnings}");
        assert_eq!(workstation.files(), before);
    }
}

#[test]
fn invalid_requests_write_nothing() {
    let workstation = Workstation::new();
    for (line, reason) in [
        ("", "must be a directory"),
        ("a=10.0.0.1 b=10.0.0.2", "must be a directory"),
        ("prod --renew", "prod has no members"),
        ("prod 10.0.0.1", "is not NAME=ADDRESS"),
        ("prod a=10.0.0.1 a=10.0.0.2", "a is given twice"),
        ("prod a=10.0.0.1 --client a", "a is given twice"),
        ("prod a=db1 b=DB1.", "both have the address db1"),
        ("prod a=10.0.0.1,b=10.0.0.2", "has several members"),
        ("prod a=10.0.0.1 b=10.0.0.256", "b: \"10.0.0.256\" is neither"),
        ("prod a=https://10.0.0.1:2380", "without a scheme, port"),
        ("prod a=*.example.com", "no address for its URLs"),
        ("prod ../a=10.0.0.1", "cannot name a member"),
        ("prod ..=10.0.0.1", "cannot name a member"),
        ("prod a=10.0.0.1 --client /tmp/b", "cannot name a member or a client"),
        ("prod a=10.0.0.1 --client shop=shop/", "cannot name a user"),
        ("prod authorities=10.0.0.1", "is reserved"),
        ("prod root=10.0.0.1", "both a member and a client"),
        ("prod a=10.0.0.1 --backup s3:/bucket", "is not a location"),
        ("prod a=10.0.0.1 --backup backups", "is a relative path"),
        ("prod a=10.0.0.1 --backup /it's", "has a quote"),
    ] {
        workstation.expect_refusal(line, reason);
    }
    workstation.init(
        "./x=y/prod a..b=db1,*.example.com,10.0.0.9 b=db2,10.0.0.9 c=localhost --backup file:///nonexistent",
    );
}

#[test]
fn only_an_even_number_of_voters_causes_a_warning() {
    let workstation = Workstation::with_cluster("");
    assert!(workstation.init("prod d=10.0.0.4").1.starts_with("Warning: 4 voters"));
    assert_eq!(workstation.init("prod e=10.0.0.5").1, "");
}

#[test]
fn an_added_member_gets_the_secrets_and_the_others_keep_their_edits() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    workstation.edit("a/etcd-rs.env", "1GiB", "4GiB");
    workstation.edit("b/etcd-rs.env", "a=https://10.0.0.1", "a=https://db1");
    fs::remove_file(workstation.path("root/backup.key")).unwrap();
    let (steps, warnings) = workstation.init("prod 0=10.0.0.4 1=10.0.0.5");
    assert!(steps.contains(DEPLOY), "{steps}");
    assert!(warnings.starts_with("Warning: kept your edit in prod/b/etcd-rs.env"), "{warnings}");
    assert!(workstation.setting("b", "INITIAL_CLUSTER").starts_with("a=https://db1"));
    assert_eq!(workstation.setting("a", "MEMORY_LIMIT_BYTES"), "4GiB");
    for name in ["INITIAL_CLUSTER", "INITIAL_CLUSTER_TOKEN", "BACKUP_LOCATION"] {
        assert_eq!(workstation.setting("0", name), workstation.setting("a", name));
    }
    for file in ["backup.key", "root-password", "bucket.env", "ca.crt", "peer-ca.crt"] {
        assert_eq!(workstation.read(&format!("0/{file}")), workstation.read(&format!("a/{file}")));
    }
    assert!(workstation.read("root/env").contains("https://10.0.0.5:2379"));
    assert!(!workstation.path("0/etcd-rs-backup.env").exists(), "the backup stays on its host");
}

/// Regression: a checkout that ignored these files gave the hosts a new key, or the default settings.
#[test]
fn a_missing_source_is_no_change() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    for name in ["cluster.env", "backup.env", "root/bucket.env"] {
        let text = workstation.read(name);
        fs::remove_file(workstation.path(name)).unwrap();
        workstation.expect_refusal("prod", &format!("{name}: the file is missing"));
        workstation.write(name, &text);
    }
    for file in ["root-password", "backup.key"] {
        let source = format!("root/{file}");
        let secret = workstation.read(&format!("root/{file}"));
        // A member's edit is no copy.
        workstation.write(&format!("a/{file}"), "edited");
        fs::remove_file(workstation.path(&source)).unwrap();
        workstation.init("prod");
        assert_eq!(workstation.read(&source), secret);
        for holder in ["root", "b", "c"] {
            fs::remove_file(workstation.path(&format!("{holder}/{file}"))).unwrap();
        }
        workstation.expect_refusal("prod", &format!("{source}: the file is missing"));
        workstation.write(&source, &secret);
        workstation.init("prod");
    }
    workstation.write("root/bucket.env", "");
    workstation.init("prod");
    assert_eq!(workstation.read("b/bucket.env"), "");
    fs::remove_file(workstation.path("root/bucket.env")).unwrap();
    workstation.init("prod --backup /nonexistent/backups");
}

/// Regression: a new member lacked the revocation list of the others.
#[test]
fn an_added_member_gets_the_edits_that_all_members_have() {
    let workstation = Workstation::with_cluster("");
    let bundle = workstation.read("a/ca.crt") + &Workstation::with_cluster("").read("a/ca.crt");
    for (member, line_end) in [("a", "\n"), ("b", "\r\n"), ("c", "")] {
        let name = format!("{member}/etcd-rs.env");
        let write = |name: &str, text: &str| {
            fs::write(workstation.path(name), text).unwrap();
        };
        workstation.edit(&name, "1GiB", "4GiB");
        workstation.edit(&name, "ETCD_AUTH_ROOT", "#ETCD_AUTH_ROOT");
        let added =
            format!("ETCD_WAL_DIR=/{member}\nETCD_ENABLE_V2=true\nETCD_CLIENT_CRL_FILE=/crl.pem{line_end}");
        write(&name, &(workstation.read(&name) + &added));
        for (file, text) in [("crl.pem", "revoked"), ("ca.crt", &bundle), ("own.pem", member)] {
            write(&format!("{member}/{file}"), text);
        }
    }
    workstation.init("prod d=10.0.0.4");
    workstation.init("prod e=10.0.0.5");
    for member in ["d", "e"] {
        let settings = ["NAME", "MEMORY_LIMIT_BYTES", "ENABLE_V2", "CLIENT_CRL_FILE"];
        assert_eq!(
            settings.map(|name| workstation.setting(member, name)),
            [member, "4GiB", "true", "/crl.pem"]
        );
        assert_eq!(workstation.setting(member, "INITIAL_CLUSTER").split(',').count(), 5);
        let text = workstation.read(&format!("{member}/etcd-rs.env"));
        assert!(!text.contains("ETCD_AUTH_ROOT") && !text.contains("WAL_DIR"), "{text}");
        let files = ["crl.pem", "ca.crt"].map(|file| workstation.read(&format!("{member}/{file}")));
        assert_eq!(files, ["revoked", &bundle]);
        assert!(!workstation.path(&format!("{member}/own.pem")).exists());
    }
}

#[test]
fn the_edits_of_a_sole_member_about_itself_stay_its_own() {
    let workstation = Workstation::new();
    workstation.init("prod a=10.0.0.1");
    workstation.edit("a/etcd-rs.env", "1GiB", "4GiB");
    workstation.edit("a/etcd-rs.env", "/var/lib/etcd-rs/cluster/a", "/data/a");
    workstation.edit("a/etcd-rs.env", "http://10.0.0.1:2381", "http://10.0.0.1:9100");
    workstation.edit(
        "a/etcd-rs.env",
        "ADVERTISE_CLIENT_URLS=https://10.0.0.1",
        "ADVERTISE_CLIENT_URLS=https://db1",
    );
    workstation.init("prod b=10.0.0.2 c=10.0.0.3");
    assert_eq!(workstation.setting("b", "ADVERTISE_CLIENT_URLS"), "https://10.0.0.2:2379");
    assert_eq!(
        ["MEMORY_LIMIT_BYTES", "DATA_DIR", "LISTEN_METRICS_URLS"].map(|name| workstation.setting("b", name)),
        ["4GiB", "/var/lib/etcd-rs/cluster/b", "http://10.0.0.2:2381"]
    );
}

/// Regression: after a copy that followed the links, the members kept the old credentials.
#[test]
fn new_credentials_replace_copies_but_not_the_edits_of_members() {
    // What the members have, and what they get. Root had `A=old` at the last run, and has `A=new` now.
    for (is_released, texts, expected) in [
        (false, ["A=new"; 3], ["A=new"; 3]),
        (false, ["A=old"; 3], ["A=new"; 3]),
        // Regression: the members kept what the user had appended to root's file before correcting it.
        (false, ["A=appended"; 3], ["A=new"; 3]),
        (false, ["A=old", "A=old", "A=own"], ["A=new", "A=new", "A=own"]),
        (true, ["../root/bucket.env"; 3], ["A=new"; 3]),
        (true, ["A=old"; 3], ["A=new"; 3]),
        (true, ["A=new", "A=new", "A=own"], ["A=new", "A=new", "A=own"]),
    ] {
        let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
        workstation.write("root/bucket.env", "A=old");
        workstation.init("prod");
        if is_released {
            workstation.make_released();
        }
        let members = ["a", "b", "c"].map(|name| format!("{name}/bucket.env"));
        for (name, text) in members.iter().zip(texts) {
            workstation.write(name, text);
            fs::File::open(workstation.path(name)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        workstation.write("root/bucket.env", "A=new");
        let (_, warnings) = workstation.init("prod");
        for (name, expected) in members.iter().zip(expected) {
            assert_eq!(workstation.read(name), expected);
            assert_eq!(warnings.contains(&format!("kept prod/{name}")), expected != "A=new", "{warnings}");
        }
    }
}

#[test]
fn appended_credentials_reach_the_members_without_another_run() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    fs::remove_file(workstation.path("b/bucket.env")).unwrap();
    std::os::unix::fs::symlink("../root/bucket.env", workstation.path("b/bucket.env")).unwrap();
    workstation.init("prod");
    workstation.edit("root/bucket.env", "#AWS_REGION", "AWS_REGION");
    for name in ["a/bucket.env", "b/bucket.env"] {
        assert!(workstation.read(name).contains("\nAWS_REGION") && !workstation.path(name).is_symlink());
    }
}

#[test]
fn members_follow_the_settings_of_the_cluster_unless_they_override_them() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod --client shop");
    workstation.edit("a/etcd-rs.env", "1GiB", "4GiB");
    workstation.write("c/crl.pem", "own");
    let added = "export ETCD_ENABLE_V2=true\nETCD_LISTEN_METRICS_URLS=\nETCD_DATA_DIR=/data";
    workstation.edit(
        "cluster.env",
        "ETCD_MEMORY_LIMIT_BYTES=1GiB",
        &format!("ETCD_MEMORY_LIMIT_BYTES=2GiB\n{added}"),
    );
    workstation.edit("backup.env", "7d", "30d");
    workstation.write("cluster-files/crl.pem", "first");
    workstation.write("cluster-files/ca.crt", &workstation.read("a/ca.crt").repeat(2));
    workstation.write("root/root-password", "changed");
    let (_, warnings) = workstation.init("prod");
    assert!(
        warnings.contains("prod/a/etcd-rs.env, so ETCD_MEMORY_LIMIT_BYTES")
            && warnings.contains("prod/c/crl.pem")
    );
    assert_eq!(warnings.matches("kept").count(), 2, "{warnings}");
    for (member, limit, list) in [("a", "4GiB", "first"), ("b", "2GiB", "first"), ("c", "2GiB", "own")] {
        let settings =
            ["MEMORY_LIMIT_BYTES", "ENABLE_V2", "DATA_DIR"].map(|name| workstation.setting(member, name));
        assert_eq!(settings, [limit, "true", "/data"]);
        assert!(!workstation.read(&format!("{member}/etcd-rs.env")).contains("METRICS_URLS"));
        assert_eq!(
            ["crl.pem", "root-password"].map(|file| workstation.read(&format!("{member}/{file}"))),
            [list, "changed"]
        );
    }
    assert!(workstation.read("a/etcd-rs-backup.env").contains("30d"));
    assert_eq!(workstation.read("shop/ca.crt"), workstation.read("cluster-files/ca.crt"));

    workstation.edit("cluster.env", added, "");
    fs::remove_file(workstation.path("cluster-files/crl.pem")).unwrap();
    assert_eq!(workstation.init("prod").1, "");
    assert_eq!(workstation.setting("b", "DATA_DIR"), "/var/lib/etcd-rs/cluster/b");
    assert!(
        workstation.read("b/etcd-rs.env").contains("METRICS_URLS")
            && !workstation.read("b/etcd-rs.env").contains("V2")
    );
    assert_eq!(["b/crl.pem", "c/crl.pem"].map(|name| workstation.path(name).exists()), [false, true]);

    for (text, reason) in [
        ("A=1\nETCD_ENABLE_V2: true", "line 2 is neither"),
        ("ETCD_NAME=a", "for each member"),
        ("A\0", "UTF-8"),
    ] {
        workstation.write("cluster.env", text);
        workstation.expect_refusal("prod", reason);
    }
}

/// Regression: the backup's retention left with its member.
#[test]
fn no_change_of_members_changes_another_setting() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    workstation.make_released();
    workstation.edit("a/etcd-rs-backup.env", "7d", "30d");
    for member in ["b", "c"] {
        workstation.edit(&format!("{member}/etcd-rs.env"), "1GiB", "4GiB");
        workstation.write(&format!("{member}/own.pem"), "own");
    }
    workstation.init("prod");
    let sources = || ["cluster.env", "backup.env"].map(|name| workstation.read(name));
    let before = sources();
    for (leaving, line) in [("a", "prod"), ("c", "prod"), ("", "prod d=10.0.0.4 e=10.0.0.5"), ("b", "prod")] {
        if !leaving.is_empty() {
            fs::remove_dir_all(workstation.path(leaving)).unwrap();
        }
        workstation.init(line);
        workstation.init("prod");
        assert_eq!(sources(), before);
    }
    assert_eq!(workstation.setting("d", "MEMORY_LIMIT_BYTES"), "1GiB");
    assert!(
        workstation.read("d/etcd-rs-backup.env").contains("30d") && !workstation.path("d/own.pem").exists()
    );

    // An edit becomes the cluster's when the last member gets it.
    for (member, is_common) in [("d", false), ("e", true)] {
        workstation.edit(&format!("{member}/etcd-rs.env"), "1GiB", "8GiB");
        workstation.init("prod");
        assert_eq!(workstation.read("cluster.env").contains("8GiB"), is_common);
    }
}

/// Regression: a line that was appended to a missing `cluster.env` removed the defaults, and a new key stayed with root.
#[test]
fn the_documented_edits_also_work_before_the_conversion() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    workstation.make_released();
    workstation.write("cluster.env", "ETCD_ENABLE_V2=true\n");
    workstation
        .write("root/backup.key", &format!("{}{}\n", workstation.read("a/backup.key"), "0".repeat(64)));
    workstation.init("prod");
    assert_eq!(
        ["ENABLE_V2", "MEMORY_LIMIT_BYTES"].map(|name| workstation.setting("b", name)),
        ["true", "1GiB"]
    );
    assert_eq!(workstation.read("b/backup.key"), workstation.read("root/backup.key"));

    // As if 0.1.4 had added this member afterwards.
    workstation.edit("c/etcd-rs.env", "ETCD_ENABLE_V2=true", "");
    fs::remove_file(workstation.path("c/.versions")).unwrap();
    workstation.init("prod");
    assert_eq!(workstation.setting("c", "ENABLE_V2"), "true");
}

#[test]
fn a_backup_keeps_its_retention_if_its_settings_have_left_before_the_conversion() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    workstation.make_released();
    fs::remove_dir_all(workstation.path("a")).unwrap();
    workstation.init("prod");
    assert!(!workstation.read("b/etcd-rs-backup.env").contains("--retention"));
}

#[test]
fn line_ends_and_permissions_from_git_or_zip_are_no_edits() {
    let variants: [fn(&str) -> String; 2] =
        [|text| text.replace('\n', "\r\n"), |text| text.trim_end().to_owned()];
    for variant in variants {
        let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
        let history = workstation.read("a/.versions");
        for (name, (_, text)) in
            workstation.files().iter().filter(|(name, _)| workstation.path(name).is_file())
        {
            workstation.write(name, &variant(text));
        }
        let (_, warnings) = workstation.init("prod");
        assert!(warnings.lines().all(|line| line.ends_with("is private now")), "{warnings}");
        assert_eq!(workstation.read("a/.versions").trim(), history.trim());
        for script in ["a/install", "root/grant", "root/revoke", "root/env", "root/bucket.awk"] {
            assert!(!workstation.read(script).contains('\r'), "{script}");
        }
        assert_eq!(workstation.path("a/install").metadata().unwrap().mode() & 0o777, 0o700);
        workstation.edit("cluster.env", "1GiB", "2GiB");
        workstation.write("root/bucket.env", "A=new");
        workstation.init("prod d=10.0.0.4 e=10.0.0.5");
        for member in ["a", "e"] {
            assert_eq!(workstation.setting(member, "MEMORY_LIMIT_BYTES"), "2GiB");
            assert_eq!(workstation.read(&format!("{member}/bucket.env")), "A=new");
        }
    }
}

/// Regression: with CR alone as the line end, `init` took a whole file for the comment in its first line.
#[test]
fn a_carriage_return_ends_a_line_of_settings() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    let backup = workstation.read("a/etcd-rs-backup.env");
    workstation.edit("cluster.env", "1GiB", "2GiB");
    for name in ["cluster.env", "backup.env", "b/etcd-rs.env"] {
        workstation.edit(name, "\n", "\r");
    }
    assert_eq!(workstation.init("prod").1, "");
    assert_eq!(workstation.read("a/etcd-rs-backup.env"), backup);
    for member in ["a", "b"] {
        assert_eq!(workstation.setting(member, "MEMORY_LIMIT_BYTES"), "2GiB");
        assert_eq!(workstation.setting(member, "AUTO_COMPACTION_RETENTION"), "1h");
    }
}

#[test]
fn a_comment_that_would_continue_over_a_setting_is_refused() {
    let workstation = Workstation::with_cluster("");
    workstation.append("cluster.env", "#ETCD_CORS=a,\\\n#b\nETCD_METRICS=extensive");
    assert_eq!(workstation.init("prod").1, "");
    workstation.append("cluster.env", "# Was D:\\wal\\\nETCD_WAL_DIR=/wal");
    workstation.expect_refusal("prod", "ends with a backslash");
}

#[test]
fn a_member_moves_to_a_new_address_and_leaves_with_its_directory() {
    let workstation = Workstation::with_cluster("--backup /nonexistent/backups");
    let certificate = workstation.read("c/peer.crt");
    // Regression: the printed command selected the name alone, and so removed a healthy member when a move was undone.
    let removal =
        "member remove $(etcd-rs-ctl member list | grep -F ', c, https://db3.example.com:' | cut -d, -f1)";
    assert!(workstation.init("prod c=10.0.0.9").0.contains(removal));
    assert_ne!(workstation.read("c/peer.crt"), certificate);
    assert_eq!(workstation.setting("c", "LISTEN_PEER_URLS"), "https://10.0.0.9:2380");

    fs::rename(workstation.path("a"), workstation.path("../a")).unwrap();
    assert!(workstation.init("prod").0.contains(DEPLOY));
    assert_eq!(
        workstation.setting("b", "INITIAL_CLUSTER"),
        "b=https://[fd00::2]:2380,c=https://10.0.0.9:2380"
    );
    assert!(workstation.path("b/etcd-rs-backup.env").exists());
}

/// Regression: new addresses for all members started a second, empty cluster.
#[test]
fn one_member_must_stay_on_its_host_unless_the_backup_guards_the_new_hosts() {
    let all = "prod a=10.0.1.1 b=10.0.1.2 c=10.0.1.3";
    let reason = "second, empty cluster";
    for flags in ["", "--backup /nonexistent/backups"] {
        let workstation = Workstation::with_cluster(flags);
        workstation.expect_refusal(all, reason);
        workstation.expect_refusal(&format!("{all} --backup s3://bucket/new"), "one member at a time");
        assert_eq!(workstation.init("prod a=10.0.1.1,10.0.0.1 b=10.0.1.2 c=10.0.1.3").1, "");
        assert_eq!(workstation.init(all).1, "");
        for member in ["a", "b", "c"] {
            fs::rename(workstation.path(member), workstation.path(&format!("../{member}"))).unwrap();
        }
        workstation.expect_refusal("prod d=10.0.2.1", reason);
    }
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    workstation.expect_refusal(&format!("{all} --backup s3://bucket/new"), reason);
    assert!(workstation.init(all).1.contains("keep 10.0.0.1, fd00::2, db3.example.com off, and restore"));
}

/// Regression: a variable moved only the backup's writer, so a restore served an old point.
#[test]
fn the_backup_has_one_location() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    for (name, line) in [
        ("backup.env", "BACKUP_LOCATION=s3://bucket/new"),
        ("backup.env", "AWS_ENDPOINT_URL=https://new.example.com"),
        ("cluster.env", "ETCD_BACKUP_LOCATION=s3://bucket/new"),
        ("root/bucket.env", "export BACKUP_LOCATION=s3://bucket/new"),
        ("a/etcd-rs-backup.env", "BACKUP_LOCATION=/new"),
        ("b/etcd-rs.env", "ETCD_BACKUP_LOCATION=s3://bucket/new"),
    ] {
        let before = workstation.read(name);
        workstation.append(name, line);
        workstation.expect_refusal("prod", "`etcd-rs-utl init prod --backup LOCATION`");
        workstation.write_private(name, &before);
    }
    workstation.append("root/bucket.env", "AWS_ENDPOINT_URL=https://new.example.com");
    workstation.append("backup.env", "BACKUP_LOCATION=file:///nonexistent/new/");
    workstation.init("prod --backup /nonexistent/new");
    workstation.append("cluster.env", "ETCD_BACKUP_LOCATION=/nonexistent/new/.mounted/..");
    workstation.init("prod");
    workstation.append("b/etcd-rs.env", "ETCD_BACKUP_LOCATION=/mounted/elsewhere");
    assert_eq!(workstation.init("prod").1, "");
    workstation.expect_refusal("prod --backup /nonexistent/third", "would override --backup");
}

/// Regression: `init` passed these lines on without a word.
#[test]
fn a_mistaken_line_is_named_but_not_quoted() {
    let workstation = Workstation::with_cluster("--backup s3://bucket/prod");
    let [comment, no_assignment, unread] =
        ["the comment in line N ", "line N is neither", "the variable in line N."];
    for (name, line, cause) in [
        ("cluster.env", "ETCD_WAL_DIR=/marker # own disk", comment),
        ("cluster.env", "ETCD_WAL_DIR=\"/marker\"#disk", comment),
        ("cluster.env", "ETCD_WAL_DIR=/marker; own disk", comment),
        ("backup.env", "BACKUP_FLAGS='--retention=30d' # marker", comment),
        ("root/bucket.env", "AWS_REGION=marker # near", comment),
        ("b/bucket.env", "AWS_REGION=marker # near", comment),
        ("b/etcd-rs.env", "ETCD_WAL_DIR=/marker # own disk", comment),
        ("root/bucket.env", "[marker]", no_assignment),
        ("cluster.env", "QUOTA_BACKEND_BYTES=marker", unread),
        ("cluster.env", "ETCD_QUOTA_BYTES=marker", unread),
        ("cluster.env", "BACKUP_FLAGS=marker", unread),
        ("backup.env", "BACKUP_FLAG=marker", unread),
        ("root/bucket.env", "aws_access_key_id = marker", unread),
        ("root/bucket.env", "marker==", unread),
        ("b/etcd-rs.env", "ETCDCTL_ENDPOINTS=marker", unread),
    ] {
        let before = workstation.read(name);
        let number = workstation.append(name, line);
        let output = workstation.command("prod").output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), cause == unread, "{line}: {stderr}");
        let parts = [format!("prod/{name}: "), cause.replace('N', &number.to_string())];
        assert!(
            parts.iter().all(|part| stderr.contains(part)) && !stderr.contains("marker"),
            "{line}: {stderr}"
        );
        workstation.write_private(name, &before);
        assert_eq!(workstation.init("prod").1, "", "{line}");
    }
    workstation
        .append("cluster.env", "# A comment.\nETCD_STANDBY_USER='root:a #b'\nTZ=UTC\nhttps_proxy=proxy:3128");
    workstation.append("backup.env", "ETCDCTL_DIAL_TIMEOUT=1m");
    workstation.append("root/bucket.env", "export AWS_SECRET_ACCESS_KEY=a#b");
    assert_eq!(workstation.init("prod").1, "");
}

#[test]
fn a_comment_that_the_hosts_have_already_only_causes_a_warning() {
    let workstation = Workstation::with_cluster("");
    // The same value as an earlier release has passed on.
    workstation.append("cluster.env", "ETCD_WAL_DIR='/wal # own disk'");
    workstation.init("prod");
    workstation.edit("cluster.env", "'/wal # own disk'", "/wal # own disk");
    assert!(workstation.init("prod").1.starts_with("Warning: prod/cluster.env: the comment in line"));
}

#[test]
fn a_backup_and_kubernetes_can_be_added_later() {
    let workstation = Workstation::with_cluster("");
    assert_eq!(workstation.setting("a", "AUTO_COMPACTION_RETENTION"), "1h");
    let (steps, _) = workstation.init("prod --kubernetes --backup gs://bucket/prod");
    let servers =
        "--etcd-servers=https://10.0.0.1:2379,https://[fd00::2]:2379,https://db3.example.com:2379\n";
    assert!(steps.contains(servers) && steps.contains(DEPLOY), "{steps}");
    assert_eq!(workstation.setting("a", "AUTO_COMPACTION_RETENTION"), "0");
    let direct = Workstation::with_cluster("--kubernetes --backup gs://bucket/prod");
    let variables = |workstation: &Workstation| {
        let text = workstation.read("a/etcd-rs.env");
        let lines = text.lines().filter(|line| line.starts_with("ETCD_") && !line.contains("_TOKEN="));
        lines.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let own_users = "ETCD_AUTH_ROOT_USERS=etcd-rs-backup,kube-apiserver".to_owned();
    assert_eq!(&variables(&workstation) | &[own_users].into(), variables(&direct));
}

#[test]
fn only_a_new_cluster_has_own_users_for_kubernetes_and_the_backup() {
    let flags = "--kubernetes --backup gs://bucket/prod";
    let users = |workstation: &Workstation| {
        ["kube-apiserver/client.crt", "a/backup-client.crt"].map(|file| {
            let pem = workstation.read(file);
            let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
            pem.parse_x509().unwrap().subject().to_string()
        })
    };
    let new = Workstation::with_cluster(flags);
    new.init("prod --renew");
    assert_eq!(users(&new), ["CN=kube-apiserver", "CN=etcd-rs-backup"]);
    let existing = Workstation::with_cluster("");
    existing.init(&format!("prod {flags}"));
    let standby = Workstation::with_cluster(&format!("{flags} --standby-of http://10.0.9.1:2379"));
    new.init("prod --standby-of http://10.0.9.1:2379");
    for workstation in [existing, standby, new] {
        assert_eq!(users(&workstation), ["CN=root", "CN=root"]);
        assert!(!workstation.read("a/etcd-rs.env").contains("ROOT_USERS"));
    }
}

#[test]
fn a_renewal_replaces_only_the_certificates_of_its_cas_and_their_keys() {
    let workstation = Workstation::with_cluster("--client shop");
    // This certificate has another issuer than the client CA.
    for extension in ["crt", "key"] {
        let [from, to] = ["peer", "server"].map(|stem| workstation.path(&format!("c/{stem}.{extension}")));
        fs::copy(from, to).unwrap();
    }
    let stems = ["a/peer", "a/server", "b/peer", "b/server", "c/peer", "root/client", "shop/client"];
    assert_eq!(
        workstation.replaced_by("prod --renew"),
        stems.map(|stem| format!("{stem}.crt {stem}.key")).join(" ")
    );
    assert_eq!(workstation.replaced_by(THREE), "", "the addresses are the same");
    assert!(workstation.init("prod --renew").1.contains("kept prod/c/server.crt"));
}

#[test]
fn a_trusted_ca_is_never_replaced() {
    let workstation = Workstation::with_cluster("");
    let other = Workstation::with_cluster("");
    for file in ["authorities/ca.key", "authorities/peer-ca.crt", "authorities"] {
        fs::rename(workstation.path(file), workstation.path("../aside")).unwrap();
        workstation.expect_refusal("prod --renew", "a new CA would not match");
        fs::rename(workstation.path("../aside"), workstation.path(file)).unwrap();
    }
    let take = |file: &str| fs::copy(other.path(file), workstation.path(file)).unwrap();
    take("authorities/ca.key");
    workstation.expect_refusal("prod --renew", "does not match its key");
    take("authorities/ca.crt");
    workstation.expect_refusal("prod --renew", "prod/a/ca.crt: it lacks prod/authorities/ca.crt");

    // In a rotation, all holders trust both CAs first.
    let bundle = workstation.read("a/ca.crt") + &other.read("a/ca.crt").replace('\n', "\r\n");
    for holder in ["a", "b", "c", "root"] {
        fs::write(workstation.path(&format!("{holder}/ca.crt")), &bundle).unwrap();
    }
    assert!(workstation.replaced_by("prod --renew").contains("a/server.crt"));
    assert_eq!(workstation.read("a/ca.crt"), bundle);
}

/// A directory in the place of a temporary file ends the run just before it writes that file.
#[test]
fn a_run_that_was_interrupted_at_any_file_can_be_repeated() {
    let line = "prod a=10.0.0.1 b=10.0.0.2 --backup /nonexistent/backups";
    let complete = Workstation::new();
    complete.init(line);
    let names: Vec<String> = complete.files().into_keys().collect();
    for name in names.iter().filter(|name| complete.path(name).is_file()) {
        let workstation = Workstation::new();
        interrupt(&workstation, line, &workstation.path(name));
        let mut written = workstation.files();
        // A key may be replaced until it has a certificate.
        let has_certificate = |name: &str| workstation.path(name).with_extension("crt").exists();
        written
            .retain(|name, _| !name.ends_with(".part") && (!name.ends_with(".key") || has_certificate(name)));
        workstation.init(line);
        let files = workstation.files();
        assert!(files.keys().eq(&names), "{name}: {:?}", files.keys());
        assert!(written.iter().all(|(name, file)| files[name] == *file), "{name}");
        for file in ["ca.crt", "peer-ca.crt", "root-password", "backup.key"] {
            assert_eq!(files[&format!("a/{file}")].1, files[&format!("b/{file}")].1, "{name}");
        }
        assert!(workstation.init("prod").0.contains("is up to date"), "{name}");
    }

    interrupt(&complete, "prod --renew", &complete.path("b/peer.crt"));
    assert_eq!(complete.replaced_by("prod"), "b/peer.crt b/peer.key");
    interrupt(&complete, "prod c=10.0.0.3", &complete.path("b/etcd-rs.env"));
    assert_eq!(complete.init("prod c=10.0.0.3").1, "");
    assert_eq!(complete.setting("b", "INITIAL_CLUSTER"), complete.setting("c", "INITIAL_CLUSTER"));
}

fn interrupt(workstation: &Workstation, line: &str, file: &Path) {
    let obstacle = format!("{}.part", file.display());
    fs::create_dir_all(&obstacle).unwrap();
    assert!(!workstation.command(line).output().unwrap().status.success(), "{obstacle}");
    fs::remove_dir(&obstacle).unwrap();
    fs::write(&obstacle, "the first half").unwrap();
}

#[test]
fn concurrent_first_runs_share_their_cas() {
    let workstation = Workstation::new();
    let start =
        |number| workstation.command(&format!("prod m{number}=db{number}")).stdout(Stdio::null()).spawn();
    for run in [1, 2, 3].map(start) {
        assert!(run.unwrap().wait().unwrap().success());
    }
    for member in ["m1", "m2", "m3"] {
        assert_eq!(workstation.read(&format!("{member}/ca.crt")), workstation.read("authorities/ca.crt"));
        assert_eq!(workstation.setting(member, "INITIAL_CLUSTER").split(',').count(), 3);
    }
}
