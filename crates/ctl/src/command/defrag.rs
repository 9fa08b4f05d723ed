//! `defrag`.

use tokio::time::Instant;

use super::{Command, Invocation, endpoint, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::output::err_line;

pub(super) static COMMAND: Command =
    Command::new("defrag", "", "Defragments the members at --endpoints to free disk space", run!(run))
        .flags(&[Flag::bool("cluster", "use the endpoints of all members of the cluster")]);

async fn run(invocation: Invocation) -> Result {
    let (session, parsed) = invocation.session()?;
    let mut failed = false;
    for endpoint in endpoint::endpoints(&session, parsed.on("cluster")).await? {
        let client = session.globals.connect_to(vec![endpoint.clone()]).await?;
        let started = Instant::now();
        let outcome = session.while_responding(&client, "defragmenting", client.defragment()).await;
        let took = go::Duration::from(started.elapsed());
        match outcome {
            Ok(_) => say(format!("Finished defragmenting etcd member[{endpoint}]. took {took}"))?,
            Err(error) => {
                err_line(format!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})"));
                failed = true;
            }
        }
    }
    if failed { Err(Failure::silent(1)) } else { Ok(()) }
}
