//! `standby status`, `promote`, `fence`, `follow` and `forget`: which of two clusters takes the writes.

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{
    StandbyChangeResponse, StandbyPromoteRequest, StandbyStatusRequest, StandbyStatusResponse,
};
use backup::times;
use client::{Client, Code, Error};

use super::{Action, Command, Invocation, Session, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::printable;
use crate::output::err_line;
use crate::printer::{Format, json_message};

pub(super) static COMMAND: Command = Command::new(
    "standby",
    "<subcommand>",
    "Manages a standby cluster: replication status, failover and fencing",
    Action::Parent(&[&FENCE, &FOLLOW, &FORGET, &PROMOTE, &STATUS]),
);

static STATUS: Command = Command::new(
    "status",
    "",
    "Shows the role, the replication lag, and what would block a promotion",
    run!(status),
)
.long(
    "The lag is how long this member takes to reach a revision of the source.\n\
     \n\
     Obstacles to a promotion, and what to do:\n\
     - The lag exceeds a second, or the source is unreachable. Wait, reduce the\n\
     \x20 workload, or repair the network.\n\
     - The source rejects the credentials. Correct the --standby-* flags, and restart\n\
     \x20 each member.\n\
     - The standby has stale users. Check the log of its leader.\n\
     - Other clients watch an etcd source, such as backups and standbys. Move them,\n\
     \x20 or promote with --ignore-watchers.\n\
     - An etcd member serves no /metrics on its client URLs. Start that member, or\n\
     \x20 promote with --ignore-watchers.\n\
     - A cluster has the alarm NOSPACE or CORRUPT. See docs/space.md or\n\
     \x20 docs/recovery.md.\n\
     - The source is a standby, or another cluster has fenced it. Run\n\
     \x20 `standby follow` with the URLs of the current primary.",
);

static PROMOTE: Command =
    Command::new("promote", "[options]", "Promotes a standby: fails over from its source", run!(promote))
        .long(
            "Compares the data, fences the source with the alarm CORRUPT, waits for its last\n\
         revision, and accepts the writes. If that fails, the source accepts writes\n\
         again. If the old source is an etcd, stop it right after the promotion. This cluster\n\
         keeps the old source fenced until `standby forget`.",
        )
        .flags(&[
            Flag::bool(
                "force",
                "promote even if the source cannot be fenced; the writes that the standby lacks are lost",
            ),
            Flag::bool("ignore-watchers", "promote although other clients watch the source"),
        ]);

static FENCE: Command = Command::new("fence", "", "Makes this cluster reject writes", run!(fence)).long(
    "A snapshot then has all writes, and a cluster that is restored from it rejects\n\
     writes, too, until `standby follow`. `alarm disarm --force` lifts the fence.\n\
     \n\
     For a rollback to etcd, see \"Roll back online\" in docs/migration.md.",
);

static FOLLOW: Command = Command::new(
    "follow",
    "<url>[,<url>...]",
    "Makes a fenced cluster the standby of another one",
    run!(follow),
)
.long(
    "The other cluster must have all data of this one. The command also gives a\n\
         standby new URLs for its source. The members log in there with their flags\n\
         --standby-cert or --standby-user. The source's users replace the local ones.",
);

static FORGET: Command =
    Command::new("forget", "", "Stops a promoted cluster from fencing its old source", run!(forget)).long(
        "After a promotion, this cluster fences its old source again if the fence is lost.\n\
         This command stops that permanently. Run it when no client can reach the old source\n\
         any more. An existing fence stays until `alarm disarm --force` at the old source.",
    );

async fn connect(invocation: Invocation, name: &str) -> Result<(Session, Client)> {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args(format!("standby {name} command accepts no arguments")));
    }
    invocation.connect().await
}

/// Makes a call that may read all data. Only an explicit `--command-timeout` limits it.
async fn call<T>(
    session: &Session,
    client: &Client,
    call: impl Future<Output = client::Result<T>>,
) -> Result<T> {
    let first = client.standby_status(StandbyStatusRequest { check: false, serializable: true });
    session.within(first).await.map_err(|error| match error {
        Error::Rpc { code: Code::Unimplemented, .. } => {
            Failure::error("the server knows no standbys; it is an etcd")
                .with_hint("Give --endpoints the members of the standby, not those of its source.")
        }
        error => error.into(),
    })?;
    Ok(if session.globals.explicit_timeout().is_some() { session.within(call).await } else { call.await }?)
}

async fn status(invocation: Invocation) -> Result {
    let (session, client) = connect(invocation, "status").await?;
    // Without a quorum the member still tells what it knows.
    let request = StandbyStatusRequest { check: true, serializable: true };
    let status = call(&session, &client, client.standby_status(request)).await?;
    match session.format() {
        Format::Json => say(json_message("etcdrs.v1.StandbyStatusResponse", &status)),
        _ => {
            let mut lines = lines(&status);
            if !status.source.is_empty() {
                let mut errors = session.within(client.status()).await?.errors;
                errors.extend(session.within(client.standby_details()).await?.warnings);
                lines.extend(errors.iter().map(|error| format!("warning: {error}")));
            }
            lines.into_iter().try_for_each(|line| say(printable(line.as_bytes())))
        }
    }
}

fn lines(status: &StandbyStatusResponse) -> Vec<String> {
    let revision = status.header.unwrap_or_default().revision;
    let mut lines = vec![format!("role: {}", status.role().as_str_name().to_ascii_lowercase())];
    if [Role::Primary, Role::Fenced].contains(&status.role()) {
        lines.push(format!("revision: {revision}"));
        lines.extend(status.obstacles.iter().map(|warning| format!("warning: {warning}")));
        return lines;
    }
    lines.push(format!("source: {}", status.source.join(",")));
    lines.push(match status.source_revision {
        0 => format!("revision: {revision}"),
        seen => format!("revision: {revision} of {}", seen.max(revision)),
    });
    lines.push(format!("lag: {:.3} s", status.lag_seconds));
    lines.push(match status.compared_time {
        0 => "data: not compared yet".to_owned(),
        time => {
            let time = times::format(time.saturating_mul(1000)).replace(".000", "");
            format!("data: equal at revision {}, compared {time}", status.compared_revision)
        }
    });
    lines.extend(status.obstacles.iter().map(|obstacle| format!("obstacle: {obstacle}")));
    lines.extend(status.obstacles.is_empty().then(|| "obstacles: none".to_owned()));
    lines
}

/// Prints the result of a change. `texts` are those for a new role and for one that the cluster had already.
fn print(session: &Session, response: &StandbyChangeResponse, texts: [&str; 2]) -> Result {
    match session.format() {
        Format::Json => say(json_message("etcdrs.v1.StandbyChangeResponse", response)),
        _ => say(texts[usize::from(!response.changed)].replace("{}", &response.revision.to_string())),
    }
}

async fn promote(invocation: Invocation) -> Result {
    let force = invocation.parsed.on("force");
    let ignore_watchers = invocation.parsed.on("ignore-watchers");
    let (session, client) = connect(invocation, "promote").await?;
    let mut obstacles = vec!["unknown".to_owned()];
    if force {
        let request = StandbyStatusRequest { check: true, ..StandbyStatusRequest::default() };
        obstacles =
            session.within(client.standby_status(request)).await.map_or(obstacles, |status| status.obstacles);
    }
    let response =
        call(&session, &client, client.standby_promote(StandbyPromoteRequest { force, ignore_watchers }))
            .await?;
    if force && response.changed {
        let found = if obstacles.is_empty() { "none".to_owned() } else { obstacles.join("; ") };
        err_line(format!(
            "Warning: a source that did not respond is not fenced. If it runs again, two clusters take writes; watch \
             `standby status`. A source that did respond is fenced now, also if it was restored. \
             The revision was raised and the history compacted, so clients read their keys again. \
             Obstacles that --force has overridden: {}",
            printable(found.as_bytes())
        ));
    }
    print(&session, &response, ["Promoted at revision {}", "Already promoted at revision {}"])
}

async fn fence(invocation: Invocation) -> Result {
    let (session, client) = connect(invocation, "fence").await?;
    let response = call(&session, &client, client.standby_fence()).await?;
    print(&session, &response, ["Fenced at revision {}", "Already fenced at revision {}"])
}

async fn follow(invocation: Invocation) -> Result {
    let source: Vec<String> = (0..invocation.args().len()).map(|index| invocation.text(index)).collect();
    if source.is_empty() {
        return Err(Failure::bad_args("standby follow command needs the client URLs of the source"));
    }
    let (session, client) = invocation.connect().await?;
    let response = call(&session, &client, client.standby_follow(source)).await?;
    print(&session, &response, ["Following from revision {}", "Already following, at revision {}"])
}

async fn forget(invocation: Invocation) -> Result {
    let (session, client) = connect(invocation, "forget").await?;
    let response = call(&session, &client, client.standby_forget()).await?;
    print(&session, &response, ["Forgot the old source", "No old source is watched"])
}
