//! Frees the space of a large deleted file.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;

const STEP_BYTES: u64 = 4 << 20;

/// Truncates a writable file in steps, unless it still has a name or a reader. The deletion must be durable.
///
/// A disk that discards freed blocks delays all syncs meanwhile, for about 100 ms if 200 MB are freed at once.
///
/// # Errors
/// The disk fails. Closing the file then frees the rest.
pub fn free_deleted_file(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() == 0 && metadata.len() > STEP_BYTES && is_only_handle(file) {
        for steps in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
            file.set_len(steps * STEP_BYTES)?;
            file.sync_data()?;
        }
    }
    Ok(())
}

/// Linux grants a write lease only if the file is not open elsewhere, as in a backup program.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "rustix has no leases")]
fn is_only_handle(file: &File) -> bool {
    const F_SETSIG: libc::c_int = 10;
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
    // SAFETY: The descriptor is open, and both commands take an integer.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(descriptor, command, value) } == 0;
    // An open through `/proc` breaks the lease. The default signal for that would end the process.
    set(F_SETSIG, libc::SIGURG) && set(libc::F_SETLEASE, libc::F_WRLCK)
}

#[cfg(not(target_os = "linux"))]
fn is_only_handle(_file: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_without_a_name_and_without_a_reader_is_truncated() {
        for (has_name, has_reader) in [(true, true), (true, false), (false, true), (false, false)] {
            let (file, name) = tempfile::NamedTempFile::new().unwrap().into_parts();
            file.set_len(3 * STEP_BYTES + 1).unwrap();
            let _reader = has_reader.then(|| File::open(&name).unwrap());
            let _name = has_name.then_some(name);
            free_deleted_file(&file).unwrap();
            let is_kept = has_name || has_reader || cfg!(not(target_os = "linux"));
            assert_eq!(file.metadata().unwrap().len(), if is_kept { 3 * STEP_BYTES + 1 } else { 0 });
        }
    }
}
