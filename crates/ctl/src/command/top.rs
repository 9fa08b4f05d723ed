//! `top`: which keys and prefixes are read, written and watched most, and by which clients.

mod screen;

use std::io::{IsTerminal as _, stdout};
use std::time::Duration;

use api::etcdrs::v1::top_request::Order;
use api::etcdrs::v1::{ClusterLoadResponse, LoadResponse, TopRequest, UsageRequest};
use client::{Client, Code, Error};

use self::screen::{Screen, shorten};
use super::du::{SEPARATOR, is_json, number, request};
use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::output::{err_line, out};
use crate::printer::json_message;

/// The time between two updates on a terminal.
const INTERVAL: Duration = Duration::from_secs(2);
/// The number of rows by default.
const ROWS: i64 = 20;
/// Clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J";

pub(super) static COMMAND: Command = Command {
    name: "top",
    usage: "[options] [prefix]",
    short: "Shows which keys and prefixes are used most",
    long: "Shows which keys and prefixes are used most, and the five busiest clients of\n\
           the cluster by user and address. On a terminal the tables are cut to its size\n\
           and updated until Ctrl+C; otherwise, and as JSON, they are printed once.\n\
           \n\
           READS/S     ranges read per second\n\
           WRITES/S    keys put and deleted per second\n\
           REFUSED/S   calls refused for lack of resources, permission or credentials\n\
           BYTES/S     size of what was read and written, per second\n\
           WATCHERS    watchers of these keys only\n\
           KEY/PREFIX  the key, or the prefix, which includes the keys below it\n\
           \n\
           For a client, every call counts. Logins and lease changes count as writes.\n\
           Watch events do not count. Clients behind a proxy have the proxy's address.\n\
           \n\
           Rates are averages of the last 10 seconds. Above 800 reads and writes per\n\
           second on a member they are estimated from a sample, and keys that are seldom\n\
           used are left out. Requires the role root.",
    flags: &[
        Flag::uint("depth", "2", "how many levels of prefixes to sum up"),
        Flag::uint("limit", "20", "maximum number of rows"),
        Flag::bool("local", "show only the reads, watchers and clients of the first endpoint"),
        Flag::string("separator", SEPARATOR, "the text that ends a level"),
        Flag::string("sort", "ops", "sort order: ops (reads and writes), reads, writes, bytes or watchers"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let UsageRequest { prefix, separator, depth, .. } = request(&invocation, "top")?;
    let limit = number(&invocation, "limit", ROWS);
    let order = order(invocation.parsed.get("sort").unwrap_or_default())?.into();
    let request = TopRequest { limit, prefix, separator, depth, order };
    let (session, parsed) = invocation.session()?;
    let is_json = is_json(&session, "top")?;
    let is_local = parsed.on("local");
    let mut endpoints = session.globals.endpoints().await?;
    if is_local {
        endpoints.truncate(1);
    }
    let client = session.globals.connect_to(endpoints).await?;
    loop {
        let loaded = load(&session, &client, &request, is_local).await;
        let (response, warning) = loaded.map_err(|error| match error {
            Error::Rpc { code: Code::Unimplemented, .. } => {
                Failure::error("the server does not support top; it is an etcd")
            }
            error => error.into(),
        })?;
        let is_live = !is_json && stdout().is_terminal();
        let mut screen = if is_live { Screen::of_terminal() } else { Screen::UNLIMITED };
        // The cursor and the warning need a line each.
        screen.lines = screen.lines.saturating_sub(1 + usize::from(warning.is_some()));
        if is_json {
            out(json_message("etcdrs.v1.ClusterLoadResponse", &response) + "\n")?;
        } else {
            out([if is_live { CLEAR } else { "" }, &screen.tables(&response)].concat())?;
        }
        if let Some(warning) = warning {
            err_line(shorten(&warning, screen.columns));
        }
        if !is_live {
            return Ok(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The load, and a warning if it lacks members.
async fn load(
    session: &Session,
    client: &Client,
    request: &TopRequest,
    is_local: bool,
) -> client::Result<(ClusterLoadResponse, Option<String>)> {
    if is_local {
        let LoadResponse { header, entries, clients } = session.within(client.load(request.clone())).await?;
        return Ok((ClusterLoadResponse { header, entries, clients, missing_members: Vec::new() }, None));
    }
    let load = session.within(client.cluster_load(request.clone())).await?;
    let names: Vec<_> = load.missing_members.iter().map(|name| go::printable(name.as_bytes())).collect();
    let warning = format!("Not included, because unreachable: {}", names.join(", "));
    Ok((load, (!names.is_empty()).then_some(warning)))
}

/// The order that --sort names.
fn order(name: &str) -> Result<Order> {
    Ok(match name {
        "" | "ops" => Order::Operations,
        "reads" => Order::Reads,
        "writes" => Order::Writes,
        "bytes" => Order::Bytes,
        "watchers" => Order::Watchers,
        _ => {
            return Err(Failure::bad_args(format!(
                "top cannot sort by {name:?}; use ops, reads, writes, bytes or watchers"
            )));
        }
    })
}
