//! `member list`, `add`, `remove`, `update` and `promote`.

mod shrink;

use api::MemberId;
use api::etcdserverpb::MemberAddResponse;

use super::{Action, Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::{self, quote};
use crate::printer::{Answer, Format};

pub(super) static COMMAND: Command = Command::new(
    "member",
    "<subcommand>",
    "Lists and changes the members of the cluster",
    Action::Parent(&[&ADD, &LIST, &PROMOTE, &REMOVE, &shrink::COMMAND, &UPDATE]),
);

const PEER_URLS: Flag = Flag::string("peer-urls", "", "peer URLs of the member, separated by commas");

static ADD: Command =
    Command::new("add", "<memberName> [options]", "Adds a member to the cluster", run!(add))
        .long("Prints the environment variables to start the new member with.")
        .flags(&[
            Flag::bool("learner", "add the member as a learner, which has no vote until it is promoted"),
            PEER_URLS,
        ]);

static REMOVE: Command =
    Command::new("remove", "<memberID>", "Removes a member from the cluster", run!(remove));

static UPDATE: Command =
    Command::new("update", "<memberID> [options]", "Changes the peer URLs of a member", run!(update))
        .flags(&[PEER_URLS]);

static PROMOTE: Command =
    Command::new("promote", "<memberID>", "Promotes a learner to a voting member", run!(promote))
        .long("The learner must have caught up with the leader.");

static LIST: Command = Command {
    name: "list",
    usage: "",
    short: "Lists the members of the cluster",
    long: "With --write-out=simple, prints for each member: ID, status, name, peer URLs, client URLs, is learner.",
    flags: &[Flag::string(
        "consistency",
        "l",
        "consistency of the read: l (linearizable) or s (serializable, from one member)",
    )],
    action: run!(list),
};

async fn list(invocation: Invocation) -> Result {
    let serializable = match invocation.parsed.get("consistency").unwrap_or("l") {
        "l" => false,
        "s" => true,
        // etcdctl prints the default instead of the given value.
        _ => return Err(Failure::bad_feature("unknown consistency flag \"l\"")),
    };
    let (session, client) = invocation.connect().await?;
    let response = if serializable {
        session.within(client.members_serializable()).await?
    } else {
        session.within(client.members()).await?
    };
    session.print(&Answer::Members(&response))
}

async fn add(invocation: Invocation) -> Result {
    let name = match invocation.args().len() {
        0 => return Err(Failure::bad_args("member name not provided")),
        1 => invocation.text(0),
        count => return Err(too_many((0..count).map(|index| invocation.text(index)))),
    };
    let typed = typed_urls(&invocation)?;
    let learner = invocation.parsed.on("learner");
    let (session, client) = invocation.connect().await?;
    let urls = peer_urls(&typed)?;
    let response = if learner {
        session.within(client.member_add_as_learner(urls)).await?
    } else {
        session.within(client.member_add(urls)).await?
    };
    session.print(&Answer::MemberAdd(&response))?;
    match session.format() {
        Format::Simple => print_environment(&response, &name, &typed),
        Format::Json | Format::Fields | Format::Table | Format::Protobuf => Ok(()),
    }
}

/// Prints the environment variables for starting the new member.
fn print_environment(response: &MemberAddResponse, name: &str, typed: &str) -> Result {
    let new = response.member.as_ref().map_or(0, |member| member.id);
    let mut cluster = Vec::new();
    for member in &response.members {
        let name = if member.id == new { name } else { &member.name };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    let quoted = |text: &str| quote(text.as_bytes());
    say("")?;
    say(format!("ETCD_NAME={}", quoted(name)))?;
    say(format!("ETCD_INITIAL_CLUSTER={}", quoted(&cluster.join(","))))?;
    say(format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quoted(typed)))?;
    say("ETCD_INITIAL_CLUSTER_STATE=\"existing\"")
}

async fn remove(invocation: Invocation) -> Result {
    let member = member_id(&invocation)?;
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.member_remove(member)).await?;
    session.print(&Answer::MemberRemove(&response, member))
}

async fn update(invocation: Invocation) -> Result {
    let member = member_id(&invocation)?;
    let typed = typed_urls(&invocation)?;
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.member_update(member, peer_urls(&typed)?)).await?;
    session.print(&Answer::MemberUpdate(&response, member))
}

async fn promote(invocation: Invocation) -> Result {
    let member = member_id(&invocation)?;
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.member_promote(member)).await?;
    session.print(&Answer::MemberPromote(&response, member))
}

fn too_many(args: impl Iterator<Item = String>) -> Failure {
    let urls = args.filter(|arg| arg.to_lowercase().starts_with("http"));
    let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
    Failure::bad_args(format!("too many arguments{hints}"))
}

fn member_id(invocation: &Invocation) -> Result<MemberId> {
    if invocation.args().len() != 1 {
        return Err(Failure::bad_args("member ID is not provided"));
    }
    go::parse_uint(&invocation.text(0), 16)
        .map(MemberId::new)
        .map_err(|why| Failure::bad_args(format!("bad member ID arg ({why}), expecting ID in Hex")))
}

/// The value of `--peer-urls`, unparsed.
fn typed_urls(invocation: &Invocation) -> Result<String> {
    match invocation.parsed.get("peer-urls") {
        None | Some("") => Err(Failure::bad_args("member peer urls not provided")),
        Some(urls) => Ok(urls.to_owned()),
    }
}

/// Splits the list and rejects invalid URLs before the request, as etcd's client does.
fn peer_urls(typed: &str) -> Result<Vec<String>> {
    typed
        .split(',')
        .map(|url| {
            check_url(url.trim()).map_err(Failure::error)?;
            Ok(url.to_owned())
        })
        .collect()
}

fn check_url(url: &str) -> Result<(), String> {
    let no_scheme = || format!("URL scheme must be http, https, unix, or unixs: {url}");
    let Some((scheme, rest)) = url.split_once("://") else {
        let first = url.split(['/', '?']).next().unwrap_or("");
        return match first.split_once(':') {
            Some((name, _)) if !name.starts_with(|c: char| c.is_ascii_alphabetic()) => Err(format!(
                "parse {}: first path segment in URL cannot contain colon",
                quote(url.as_bytes())
            )),
            _ => Err(no_scheme()),
        };
    };
    match scheme.to_ascii_lowercase().as_str() {
        "unix" | "unixs" => return Ok(()),
        "http" | "https" => {}
        _ => return Err(no_scheme()),
    }
    let (authority, path) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
    let after_host = authority.rsplit(']').next().unwrap_or(authority);
    if after_host.matches(':').count() != 1 {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }
    if let Some((_, port)) = after_host.split_once(':')
        && !port.bytes().all(|byte| byte.is_ascii_digit())
    {
        return Err(format!("parse {}: invalid port \":{port}\" after host", quote(url.as_bytes())));
    }
    match path.is_empty() {
        true => Ok(()),
        false => Err(format!("URL must not contain a path: {url}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_peer_urls_are_rejected_before_the_request() {
        let refused = |url: &str| peer_urls(url).unwrap_err().message.unwrap();
        assert_eq!(refused("x"), "URL scheme must be http, https, unix, or unixs: x");
        assert_eq!(refused("localhost:1"), "URL scheme must be http, https, unix, or unixs: localhost:1");
        assert_eq!(
            refused("127.0.0.1:1"),
            "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon"
        );
        assert_eq!(
            refused("http://a:1,http://b"),
            "URL address does not have the form \"host:port\": http://b"
        );
        assert_eq!(refused("http://a:x"), "parse \"http://a:x\": invalid port \":x\" after host");
        assert_eq!(refused("http://a:1/"), "URL must not contain a path: http://a:1/");
        assert_eq!(peer_urls("https://[::1]:1,unix://m").unwrap(), ["https://[::1]:1", "unix://m"]);
    }
}
