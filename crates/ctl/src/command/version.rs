//! `version`, for both programs.

use super::{Action, Command};
use crate::output::out;
use crate::program::Program;

/// The version of etcd's API that the client supports.
const API: &str = "3.7";

/// The version of etcdctl and etcdutl that this program is compatible with. Tools parse it.
const ETCD: &str = "3.7.1";

pub static COMMAND: Command = Command::new(
    "version",
    "",
    "Shows the version",
    Action::Run(|invocation| Box::pin(async move { Ok(out(text(Program::of(invocation.path[0])))?) })),
);

/// The output of the command.
pub fn text(program: Program) -> String {
    let tool = match program {
        Program::Ctl => "ctl",
        Program::Utl => "utl",
    };
    format!(
        "etcd{tool} version: {ETCD}\nAPI version: {API}\netcd-rs-{tool} version: {}\n",
        env!("CARGO_PKG_VERSION")
    )
}
