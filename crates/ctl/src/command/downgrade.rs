//! `downgrade validate`, `enable` and `cancel`.

use api::etcdserverpb::downgrade_request::DowngradeAction;

use super::{Action, Command, Invocation};
use crate::failure::{Failure, Result};
use crate::printer::Answer;

pub(super) static COMMAND: Command = Command::new(
    "downgrade",
    "<subcommand>",
    "Manages a downgrade of the cluster",
    Action::Parent(&[&CANCEL, &ENABLE, &VALIDATE]),
);

static VALIDATE: Command = Command::new(
    "validate",
    "<TARGET_VERSION>",
    "Checks whether the cluster can be downgraded to a version",
    Action::Run(|invocation| {
        Box::pin(async { ask(target(&invocation)?, DowngradeAction::Validate, invocation).await })
    }),
);

static ENABLE: Command = Command::new(
    "enable",
    "<TARGET_VERSION>",
    "Starts a downgrade of the cluster to a version",
    Action::Run(|invocation| {
        Box::pin(async { ask(target(&invocation)?, DowngradeAction::Enable, invocation).await })
    }),
);

static CANCEL: Command = Command::new(
    "cancel",
    "",
    "Cancels a downgrade; the cluster keeps its current version",
    Action::Run(|invocation| Box::pin(ask(String::new(), DowngradeAction::Cancel, invocation))),
);

fn target(invocation: &Invocation) -> Result<String> {
    match invocation.args() {
        [] => Err(Failure::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::bad_args("target version not provided")),
        [_] => Ok(invocation.text(0)),
        _ => Err(Failure::bad_args("too many arguments")),
    }
}

async fn ask(version: String, action: DowngradeAction, invocation: Invocation) -> Result {
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.downgrade(action, version)).await?;
    let name = match action {
        DowngradeAction::Validate => "validate",
        DowngradeAction::Enable => "enable",
        DowngradeAction::Cancel => "cancel",
    };
    session.print(&Answer::Downgrade(name, &response))
}
