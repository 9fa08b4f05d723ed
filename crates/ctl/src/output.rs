//! Output to stdout and stderr. Only this module, `progress` and `prompt` write to a terminal.

use std::io::{self, IsTerminal as _, Write};

/// Writes to stdout and flushes, so that a reader of a pipe gets each event at once.
pub fn out(bytes: impl AsRef<[u8]>) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes.as_ref())?;
    stdout.flush()
}

/// Writes a line to stdout.
pub fn out_line(line: impl AsRef<[u8]>) -> io::Result<()> {
    out([line.as_ref(), b"\n"].concat())
}

/// Writes a [redacted](crate::secrets::redact) line to stderr. A failure is ignored: there is no other place to report it.
pub fn err_line(line: impl AsRef<[u8]>) {
    let line = crate::secrets::redact(&String::from_utf8_lossy(line.as_ref())) + "\n";
    io::stderr().lock().write_all(line.as_bytes()).unwrap_or(());
}

/// Writes the final error message. On a terminal its first word is red, unless `NO_COLOR` is set or the
/// terminal has no colours. The message is escaped, because a server's message can contain text from other users.
pub(crate) fn error_line(message: &str) {
    let message = crate::go::printable_lines(message.as_bytes());
    err_line(format!("{} {message}", if coloured() { RED_ERROR } else { "Error:" }));
}

const RED_ERROR: &str = "\x1b[1;31mError:\x1b[0m";

fn coloured() -> bool {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    io::stderr().is_terminal() && set("NO_COLOR").is_none() && set("TERM").is_some_and(|term| term != "dumb")
}
