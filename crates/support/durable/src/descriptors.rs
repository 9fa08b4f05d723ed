//! Waits for a file descriptor, because a burst of connections can take all of them for a moment.
//!
//! An open that fails for this reason has changed nothing, so it is safe to retry. Its caller only sees a slow disk.

use std::any::Any;
use std::fmt::Display;
use std::time::{Duration, Instant};
use std::{io, thread};

/// How long [`retry`] waits. After that, the process probably leaks descriptors or its limit is too low.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(5);
/// `ENFILE` and `EMFILE`, on Linux and macOS.
const CODES: [i32; 2] = [23, 24];

/// Whether an error says that the process or the system has no free descriptor.
///
/// An error of the system is judged by its number. RocksDB's errors have only a message, and so has an error to which
/// an embedder's state machine has added a path.
pub fn are_exhausted(error: &(impl Display + Any)) -> bool {
    if let Some(code) = (error as &dyn Any).downcast_ref().and_then(io::Error::raw_os_error) {
        return CODES.contains(&code);
    }
    let message = error.to_string();
    CODES.into_iter().any(|code| {
        let known = io::Error::from_raw_os_error(code).to_string();
        known.split(" (os error").next().is_some_and(|text| message.contains(text))
    })
}

/// Runs `open` again while it finds no free descriptor, for up to [`TIMEOUT`].
///
/// # Errors
/// The last error of `open`.
pub fn retry<T, E: Display + Any>(open: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    retry_for(TIMEOUT, open)
}

/// Like [`retry`], with another timeout.
///
/// # Errors
/// The last error of `open`.
pub fn retry_for<T, E: Display + Any>(
    timeout: Duration,
    mut open: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut since = None;
    loop {
        let error = match open() {
            Err(error) if are_exhausted(&error) => error,
            result => return result,
        };
        let since = since.get_or_insert_with(|| {
            tracing::warn!(%error, "waiting for a free file descriptor; raise the limit of open files");
            Instant::now()
        });
        if since.elapsed() >= timeout {
            return Err(error);
        }
        thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_system_errors_only_a_lack_of_descriptors_is_retried() {
        let is_retried = |code: &i32| {
            let mut error = Some(io::Error::from_raw_os_error(*code));
            retry(|| error.take().map_or(Ok(()), Err)).is_ok()
        };
        assert_eq!((1..200).filter(is_retried).collect::<Vec<_>>(), [23, 24]);
    }

    #[test]
    fn an_error_without_a_number_is_judged_by_its_message() {
        let messages = |code| {
            let message = format!("cannot open a: {}", io::Error::from_raw_os_error(code));
            [are_exhausted(&message), are_exhausted(&io::Error::other(message))]
        };
        assert_eq!([23, 24, 28].map(messages), [[true; 2], [true; 2], [false; 2]]);
    }

    #[test]
    fn a_lasting_lack_returns_its_cause() {
        let failed = retry_for(3 * PAUSE, || Err::<(), _>(io::Error::from_raw_os_error(24)));
        assert_eq!(failed.unwrap_err().raw_os_error(), Some(24));
    }
}
