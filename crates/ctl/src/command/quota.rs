//! `quota set`, `quota list` and `quota remove`: limits for the keys with a prefix.

use api::etcdrs::v1::{Limits, Quota};

use super::{Action, Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::printable;
use crate::printer::Answer;

pub(super) static COMMAND: Command = Command::new(
    "quota",
    "<subcommand>",
    "Limits the number and the size of the keys with a prefix",
    Action::Parent(&[&LIST, &REMOVE, &SET]),
);

static SET: Command = Command {
    name: "set",
    usage: "[options] <prefix> [size]",
    short: "Sets the quota of a prefix",
    long: "Limits the total size of the keys with a prefix and of their current values, for\n\
           example to 512MiB, 1.5GB or 1048576 bytes, and with --keys their number. The\n\
           previous limits of the prefix are replaced.\n\
           \n\
           Writes that would exceed the quota are rejected. Deletes, smaller values and\n\
           writes elsewhere are not. A prefix that ends with / does not include others\n\
           that begin with the same letters.\n\
           \n\
           With --history, puts are rejected while the values that were replaced or\n\
           deleted since the last compaction have at least that size.\n\
           Each of these values takes 16 bytes of a member's memory.\n\
           \n\
           Requires the role root. Other users see a quota only if they may read its\n\
           prefix. etcd ignores the quotas in a snapshot.\n\
           \n\
           Example: etcd-rs-ctl quota set /registry/events/ 512MiB --keys=100000",
    flags: &[
        Flag::string("history", "", "maximum size of the history (default: no limit)"),
        Flag::uint("keys", "0", "maximum number of keys (0: no limit)"),
    ],
    action: run!(set),
};

static LIST: Command = Command::new("list", "", "Lists the quotas and their usage", run!(list));

static REMOVE: Command = Command::new("remove", "<prefix>", "Removes the quota of a prefix", run!(remove));

async fn set(invocation: Invocation) -> Result {
    let limits = parse(&invocation)?;
    let name = name(&invocation);
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.set_limits(limits)).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("Quota of {name} set")))
}

/// What to call the prefix in the first argument.
fn name(invocation: &Invocation) -> String {
    let prefix = invocation.args().first().filter(|prefix| !prefix.is_empty());
    prefix.map_or_else(|| "all keys".to_owned(), |prefix| printable(prefix))
}

fn parse(invocation: &Invocation) -> Result<Limits> {
    let Some((prefix, size)) = invocation.args().split_first() else {
        return Err(Failure::bad_args("quota set command needs a prefix and a size"));
    };
    let keys = invocation.parsed.uint("keys");
    let history_bytes = invocation.parsed.get("history").map(bytes).transpose()?.unwrap_or(0);
    if size.is_empty() && keys == 0 && history_bytes == 0 {
        return Err(Failure::bad_args("quota set command needs a size, --keys or --history"));
    }
    let bytes = if size.is_empty() { 0 } else { bytes(&String::from_utf8_lossy(&size.join(&b' ')))? };
    let keys = i64::try_from(keys).map_err(|_| Failure::bad_args("--keys is too large"))?;
    let quota = Quota { prefix: prefix.clone().into(), bytes, keys, ..Quota::default() };
    Ok(Limits { quota: Some(quota), history_bytes, ..Limits::default() })
}

/// Reads a size such as `512MiB`, `1.5 GB` or `1048576`.
fn bytes(text: &str) -> Result<i64> {
    let bytes = parse_size::parse_size(text).ok().and_then(|bytes| i64::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
        Failure::bad_args(format!("{text:?} is not a size; write for example 512MiB, 1.5GB or 1048576"))
    })
}

async fn list(invocation: Invocation) -> Result {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args("quota list command accepts no arguments"));
    }
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.limits()).await?;
    session.print(&Answer::Quotas(&response))
}

async fn remove(invocation: Invocation) -> Result {
    let [prefix] = invocation.args() else {
        return Err(Failure::bad_args("quota remove command needs a prefix"));
    };
    let prefix = prefix.clone();
    let name = name(&invocation);
    let (session, client) = invocation.connect().await?;
    let response = session.within(client.remove_quota(prefix)).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("Quota of {name} removed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        let read = |text: &str| bytes(text).ok();
        for text in ["512MiB", "512 MiB", "512mib", "512Mi", "536870912", "536870912B"] {
            assert_eq!(read(text), Some(512 << 20), "{text}");
        }
        assert_eq!(read("1.5GB"), Some(1_500_000_000));
        for text in ["", "0", "-1", "MiB", "1.5XB", "1,5GB", "20EB", "10%"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
