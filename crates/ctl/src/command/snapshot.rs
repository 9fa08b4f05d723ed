//! `snapshot save`. The binary adds the [offline commands](super::root_with).

mod save;

use super::{Action, Command};

pub(super) static COMMAND: Command = Command::new(
    "snapshot",
    "<subcommand>",
    "Saves, inspects and restores snapshots",
    Action::Parent(&[&save::COMMAND]),
);
