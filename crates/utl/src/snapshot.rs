//! `snapshot status` and `snapshot restore`, for both programs, and `snapshot save` from a data directory.

pub(crate) mod restore;
mod save;
pub(crate) mod status;

use ctl::command::{Action, Command};

pub(crate) static COMMAND: Command = Command::new(
    "snapshot",
    "<subcommand>",
    "Saves, inspects and restores snapshots",
    Action::Parent(&[&restore::COMMAND, &save::COMMAND, &status::COMMAND]),
);
