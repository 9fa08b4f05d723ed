//! Prompts for passwords and confirmations.

use std::io::{self, BufRead, Write};
use std::process::{Command as Process, Stdio};

use crate::failure::{Failure, Result};
use crate::output::{err_line, out, out_line};

/// Prompts for a password without echo. Without a terminal, reads a line of stdin.
pub fn ask(question: &str) -> io::Result<String> {
    // Disable the echo before the prompt appears, so that an early keystroke is not shown.
    echo("-echo");
    out(question)?;
    let read = line();
    echo("echo");
    out_line("")?;
    read
}

/// The next line of stdin, read without a prompt.
pub fn line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Asks on stderr, which stays visible if stdout is a pipe. Only `y` and `yes` agree.
pub fn agrees(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    Ok(["y", "yes"].contains(&&*line()?.trim().to_lowercase()))
}

/// Prompts twice for the password of a new user.
pub(crate) fn new_password(user: &str) -> Result<String> {
    let failed = |error| Failure::bad_args(format!("failed to ask password: {error}"));
    let password = ask(&format!("Password of {user}: ")).map_err(failed)?;
    if password.is_empty() {
        return Err(empty_password());
    }
    let again = ask(&format!("Type password of {user} again for confirmation: ")).map_err(failed)?;
    if password != again {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(password)
}

/// The first line of stdin as a new password, read without a prompt; `None` if the line is blank or missing.
pub(crate) fn piped_password() -> Result<Option<String>> {
    let password = line().map_err(|error| Failure::bad_args(format!("failed to read password: {error}")))?;
    if password.trim_start_matches('\u{feff}').trim().is_empty() {
        return Ok(None);
    }
    if password.starts_with('\u{feff}') {
        err_line("Warning: the password includes the byte order mark with which the input begins");
    }
    Ok(Some(password))
}

/// An empty password would log in. It usually comes from a failed generator or an unset variable.
pub(crate) fn empty_password() -> Failure {
    Failure::bad_args("empty password")
}

/// Switches the echo of the terminal; does nothing without a terminal.
fn echo(setting: &str) {
    io::stdout().flush().unwrap_or(());
    drop(Process::new("stty").arg(setting).stdin(Stdio::inherit()).stderr(Stdio::null()).status());
}
