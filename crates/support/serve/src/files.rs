//! The limit of file descriptors, which bounds the number of connections.

/// The limit of open files of this process.
#[must_use]
pub fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// `OPEN_MAX` of macOS. There the hard limit is usually infinite, but the kernel allows only `kern.maxfilesperproc`,
/// which by default is at least this number.
const MACOS_FILES_MAX: u64 = 10_240;

/// Raises the soft limit of open files to the hard limit; on macOS to 10,240 at most.
pub fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let current = if cfg!(target_os = "macos") {
        let allowed = limit.maximum.unwrap_or(u64::MAX).min(MACOS_FILES_MAX);
        limit.current.map(|current| current.max(allowed))
    } else {
        limit.maximum
    };
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
        tracing::warn!(%error, "cannot raise the file descriptor limit");
    }
}
