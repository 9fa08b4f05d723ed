//! Error messages of Go's `os/exec`.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use super::{os_error, quote};

/// The message for a program that could not be started. A name without a slash was searched in `$PATH`.
pub(crate) fn not_started(program: &[u8], error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied if !program.contains(&b'/') => {
            format!("exec: {}: executable file not found in $PATH", quote(program))
        }
        _ => format!("fork/exec {}: {}", String::from_utf8_lossy(program), os_error(error)),
    }
}

/// The message for the exit status of a program.
pub fn ended(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or(0));
    };
    let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        5 => "trace/breakpoint trap",
        6 => "aborted",
        7 => "bus error",
        8 => "floating point exception",
        9 => "killed",
        10 => "user defined signal 1",
        11 => "segmentation fault",
        12 => "user defined signal 2",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        _ => return format!("signal: signal {signal}{dumped}"),
    };
    format!("signal: {name}{dumped}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_errors_depend_on_whether_path_was_searched() {
        let told =
            |program: &str, kind: io::ErrorKind| not_started(program.as_bytes(), &io::Error::from(kind));
        let nowhere = "exec: \"lost\": executable file not found in $PATH";
        assert_eq!(told("lost", io::ErrorKind::NotFound), nowhere);
        assert_eq!(told("lost", io::ErrorKind::PermissionDenied), nowhere);
        assert_eq!(
            told("./script", io::ErrorKind::PermissionDenied),
            "fork/exec ./script: permission denied"
        );
    }

    #[test]
    fn exit_codes_and_signals_are_named() {
        let told = |raw| ended(ExitStatus::from_raw(raw));
        assert_eq!(told(7 << 8), "exit status 7");
        assert_eq!(told(9), "signal: killed");
        assert_eq!(told(11 | 0x80), "signal: segmentation fault (core dumped)");
        assert_eq!(told(64), "signal: signal 64");
    }
}
