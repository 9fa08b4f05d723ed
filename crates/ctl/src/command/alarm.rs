//! `alarm list` and `alarm disarm`.

use api::MemberId;
use api::etcdserverpb::AlarmResponse;
use diagnosis::Fence;

use super::{Action, Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::printer::Answer;

pub(super) static COMMAND: Command =
    Command::new("alarm", "<subcommand>", "Lists and disarms alarms", Action::Parent(&[&DISARM, &LIST]));

static LIST: Command = Command::new("list", "", "Lists all alarms", run!(list));

static DISARM: Command = Command::new("disarm", "", "Disarms all alarms", run!(disarm))
    .flags(&[Flag::bool("force", "also lift a fence; first stop the promoted cluster, permanently")]);

async fn list(invocation: Invocation) -> Result {
    no_arguments(&invocation, "list")?;
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.alarms()).await?;
    session.print(&Answer::Alarms(&response))
}

async fn disarm(invocation: Invocation) -> Result {
    no_arguments(&invocation, "disarm")?;
    let force = invocation.parsed.on("force");
    let (session, client) = invocation.connect().await?;
    let disarmed = async {
        let mut alarms = Vec::new();
        let mut has_fence = false;
        for raised in client.alarms().await?.alarms {
            let member = MemberId::new(raised.member_id);
            let alarm = raised.alarm();
            match Fence::of(&raised) {
                None => alarms.extend(client.disarm(member, alarm).await?.alarms),
                Some(_) if force => alarms.extend(client.force_disarm(member, alarm).await?.alarms),
                // An etcd would not refuse.
                Some(_) => has_fence = true,
            }
        }
        Ok((AlarmResponse { header: None, alarms }, has_fence))
    };
    let (response, has_fence) = session.within(disarmed).await?;
    session.print(&Answer::Alarms(&response))?;
    if has_fence {
        return Err(Failure::error("the fence stays, because another cluster may be the primary").with_hint(
            "If no other cluster will take writes, run `etcd-rs-ctl alarm disarm --force`. See docs/standby.md.",
        ));
    }
    Ok(())
}

fn no_arguments(invocation: &Invocation, command: &str) -> Result {
    if invocation.args().is_empty() {
        return Ok(());
    }
    Err(Failure::bad_args(format!("alarm {command} command accepts no arguments")))
}
