//! Wall clocks that tests can change while a member runs.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::programs::powerfail_library;

/// The command prefix that runs a program with a wall clock controlled by `file`.
pub fn inside(file: &Path) -> [String; 3] {
    let library = format!("LD_PRELOAD={}", powerfail_library().display());
    ["env".to_owned(), library, format!("POWERFAIL_CLOCK={}", file.display())]
}

/// Sets the offset of the clock that `file` controls, in seconds relative to the true time.
///
/// # Panics
/// If the file cannot be written.
pub fn set(file: &Path, ahead: i64) {
    let opened = File::options().create(true).truncate(false).write(true).open(file);
    opened.and_then(|file| file.write_all_at(&ahead.to_ne_bytes(), 0)).expect("a file can be written");
}
