//! Errors of commands: an exit code and, usually, a message.

use std::io;

/// The result of a command.
pub type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// An unsuccessful end of the program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub code: u8,
    /// Printed as `Error: <message>`; `None` if the command has already printed the error.
    pub message: Option<String>,
    /// Printed after the message: the usage of the command, or where to find help.
    pub hint: Option<String>,
}

impl Failure {
    fn new(code: u8, message: impl ToString) -> Self {
        Self { code, message: Some(message.to_string()), hint: None }
    }

    /// A rejected request or an invalid flag.
    pub fn error(message: impl ToString) -> Self {
        Self::new(1, message)
    }

    /// The client could not be created.
    pub(crate) fn bad_connection(message: impl ToString) -> Self {
        Self::new(2, message)
    }

    /// Another process has the files open. etcdutl panics in this case, which exits with code 2.
    pub fn locked(message: impl ToString) -> Self {
        Self::new(2, message)
    }

    /// Invalid input on stdin.
    pub fn invalid_input(message: impl ToString) -> Self {
        Self::new(3, message)
    }

    /// An unknown output format or option value.
    pub(crate) fn bad_feature(message: impl ToString) -> Self {
        Self::new(4, message)
    }

    /// The server ended a stream.
    pub fn interrupted(message: impl ToString) -> Self {
        Self::new(5, message)
    }

    /// Invalid arguments.
    pub fn bad_args(message: impl ToString) -> Self {
        Self::new(128, message)
    }

    /// The command has already printed its errors.
    pub fn silent(code: u8) -> Self {
        Self { code, message: None, hint: None }
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        Self::error(crate::trouble::readable(error))
    }
}

/// A failed write to stdout. A closed pipe is not reported; the exit code is the one a shell reports for
/// SIGPIPE.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(141),
            _ => Self::error(error),
        }
    }
}
