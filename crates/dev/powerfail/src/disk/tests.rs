//! Which data survives a power failure.

use super::*;
use tempfile::TempDir;

struct Stage {
    place: TempDir,
    disk: Disk,
}

impl Stage {
    fn new(early: u64) -> Self {
        let place = TempDir::new().unwrap();
        let disk = Disk::open(settings(&place, early)).unwrap();
        Self { place, disk }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.place.path().join("data").join(name)
    }

    /// Writes as a program does, from `offset` on.
    fn write(&mut self, name: &str, offset: u64, text: &str) -> File {
        let path = self.path(name);
        let file = File::options().create(true).truncate(false).write(true).open(&path).unwrap();
        file.write_all_at(text.as_bytes(), offset).unwrap();
        self.disk.changed(&file, &path, offset..offset + text.len() as u64).unwrap();
        file
    }

    fn sync(&mut self, name: &str) {
        assert!(self.try_sync(name), "{name}");
    }

    fn try_sync(&mut self, name: &str) -> bool {
        let path = self.path(name);
        self.disk.sync(&File::open(&path).unwrap(), &path).unwrap()
    }

    fn named(&self, name: &str) -> Named {
        let path = self.path(name);
        let number = fs::metadata(&path).unwrap().ino();
        Named { path, number, last_name: true }
    }

    fn power_failure(&mut self) {
        let early = self.disk.settings.early;
        self.disk = Disk::open(settings(&self.place, early)).unwrap();
    }

    fn text(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }
}

fn settings(place: &TempDir, early: u64) -> Settings {
    let at = |name| place.path().join(name);
    Settings { directory: at("data"), image: at("image"), early, seed: 7, lies: false }
}

#[test]
fn only_synced_data_is_durable() {
    let mut stage = Stage::new(0);
    stage.write("a", 0, "one");
    stage.sync("a");
    stage.sync("");
    stage.write("a", 3, " two");
    stage.power_failure();
    assert_eq!(stage.text("a").as_deref(), Some("one"));
    stage.write("a", 3, " two");
    stage.write("a", 0, "ONE");
    stage.sync("a");
    stage.power_failure();
    assert_eq!(stage.text("a").as_deref(), Some("ONE two"));
}

#[test]
fn contents_and_names_are_synced_separately() {
    let mut stage = Stage::new(0);
    stage.write("unnamed", 0, "text");
    stage.sync("unnamed");
    stage.power_failure();
    assert_eq!(stage.text("unnamed"), None);
    stage.write("empty", 0, "text");
    stage.sync("");
    stage.power_failure();
    assert_eq!(stage.text("empty").as_deref(), Some(""));
    fs::create_dir(stage.path("inner")).unwrap();
    stage.write("inner/a", 0, "text");
    stage.sync("inner/a");
    stage.sync("inner");
    stage.power_failure();
    assert!(!stage.path("inner").exists(), "the name of the directory was not synced");
}

#[test]
fn an_unsynced_rename_or_removal_is_undone() {
    let mut stage = Stage::new(0);
    for name in ["a", "b"] {
        stage.write(name, 0, name);
        stage.sync(name);
    }
    stage.sync("");
    for synced in [false, true] {
        let gone = stage.named("b");
        fs::rename(stage.path("a"), stage.path("b")).unwrap();
        stage.disk.names_changed(&[gone]).unwrap();
        if synced {
            stage.sync("");
        }
        stage.power_failure();
        let expected = if synced { [None, Some("a")] } else { [Some("a"), Some("b")] };
        assert_eq!(["a", "b"].map(|name| stage.text(name)), expected.map(|text| text.map(str::to_owned)));
    }
    let gone = stage.named("b");
    fs::remove_file(stage.path("b")).unwrap();
    stage.disk.names_changed(&[gone]).unwrap();
    // The file system may reuse the inode number of the deleted file.
    stage.write("c", 0, "c");
    stage.sync("c");
    stage.power_failure();
    assert_eq!(stage.text("b").as_deref(), Some("a"));
    assert_eq!(stage.text("c"), None);
}

#[test]
fn a_truncated_file_does_not_keep_its_old_tail() {
    let mut stage = Stage::new(0);
    let file = stage.write("a", 0, "0123456789");
    stage.sync("a");
    stage.sync("");
    file.set_len(2).unwrap();
    let path = stage.path("a");
    stage.disk.changed(&file, &path, 2..10).unwrap();
    stage.power_failure();
    assert_eq!(stage.text("a").as_deref(), Some("0123456789"), "not synced");
    let file = stage.write("a", 8, "x");
    file.set_len(2).unwrap();
    stage.disk.changed(&file, &path, 2..10).unwrap();
    stage.write("a", 4, "z");
    stage.sync("a");
    stage.power_failure();
    assert_eq!(stage.text("a").as_deref(), Some("01\0\0z"));
}

#[test]
fn some_unsynced_writes_survive_in_part() {
    let mut stage = Stage::new(100);
    stage.sync("");
    let text = "x".repeat(10 * 512);
    let mut kept = std::collections::BTreeSet::new();
    for round in 0..50 {
        let name = format!("{round}");
        stage.write(&name, 0, "");
        stage.sync(&name);
        stage.sync("");
        stage.write(&name, 0, &text);
        stage.power_failure();
        let text = stage.text(&name).unwrap();
        assert!(!text.contains('\0'), "a file grew over bytes that were not written");
        kept.insert(text.len());
    }
    assert!(kept.len() > 5, "{kept:?}");
    assert!(kept.iter().all(|length| length % 512 == 0), "whole sectors: {kept:?}");
}

#[test]
fn with_lying_syncs_nothing_is_durable() {
    let mut stage = Stage::new(0);
    stage.disk.settings.lies = true;
    stage.write("a", 0, "one");
    stage.sync("a");
    stage.sync("");
    stage.power_failure();
    assert_eq!(stage.text("a"), None);
}

#[test]
fn data_lost_by_a_failed_sync_stays_lost_after_the_next_sync() {
    let mut stage = Stage::new(0);
    stage.write("a", 0, "one");
    stage.sync("a");
    stage.write("a", 3, " two");
    std::os::unix::fs::symlink(stage.path("a"), stage.place.path().join("image/fault")).unwrap();
    stage.sync("");
    assert!(!stage.try_sync("a"));
    stage.sync("a");
    stage.power_failure();
    assert_eq!(stage.text("a").as_deref(), Some("one\0\0\0\0"));
}
