//! The lock of a directory whose last owner may still be stopping in the background.

use std::fs::{File, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// Locks an open directory until it is closed. Waits up to five seconds for another owner, unless the caller `gives_up`.
///
/// # Errors
/// The directory is still locked, or its file system has no locks.
pub fn lock_directory(dir: &File, gives_up: &dyn Fn() -> bool) -> Result<(), TryLockError> {
    let begun = Instant::now();
    loop {
        match dir.try_lock() {
            Err(TryLockError::WouldBlock) if begun.elapsed() < TIMEOUT && !gives_up() => thread::sleep(POLL),
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_when_the_owner_unlocks_or_the_caller_gives_up() {
        let dir = tempfile::tempdir().unwrap();
        let [owner, next] = [(); 2].map(|()| File::open(dir.path()).unwrap());
        lock_directory(&owner, &|| true).unwrap();
        let unlock_and = |gives_up| owner.unlock().map(|()| gives_up).unwrap();
        assert!(matches!(lock_directory(&next, &|| unlock_and(true)), Err(TryLockError::WouldBlock)));
        lock_directory(&owner, &|| true).unwrap();
        lock_directory(&next, &|| unlock_and(false)).unwrap();
        assert!(matches!(owner.try_lock(), Err(TryLockError::WouldBlock)));
    }
}
