//! Required flags.

use ctl::command::{Invocation, help};
use ctl::failure::{Failure, Result};

/// Rejects a command line without these flags, with cobra's message.
pub(crate) fn flags(invocation: &Invocation, names: &[&str]) -> Result {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| !invocation.parsed.is_set(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let error = Failure::error(format!("required flag(s) {} not set", missing.join(", ")));
    Err(error.with_hint(help::usage(&invocation.path)))
}
