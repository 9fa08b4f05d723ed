//! `role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use api::authpb::Permission;
use api::authpb::permission::Type;

use super::{Action, Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::printer::{Answer, interval, prefix_end};

pub(super) static COMMAND: Command = Command::new(
    "role",
    "<subcommand>",
    "Manages roles and their permissions (RBAC)",
    Action::Parent(&[&ADD, &DELETE, &GET, &GRANT, &LIST, &REVOKE]),
);

const PREFIX: Flag = Flag::bool("prefix", "the permission is for all keys with the prefix <key>");
const FROM_KEY: Flag = Flag::bool("from-key", "the permission is for all keys from <key> to the end");

static ADD: Command = Command::new("add", "<role name>", "Adds a role", run!(add));

static DELETE: Command = Command::new("delete", "<role name>", "Deletes a role", run!(delete));

static GET: Command = Command::new("get", "<role name>", "Shows the permissions of a role", run!(get));

static LIST: Command = Command::new("list", "", "Lists all roles", run!(list));

static GRANT: Command = Command::new(
    "grant-permission",
    "[options] <role name> <permission type> <key> [endkey]",
    "Grants a role permission on a key or a range of keys",
    run!(grant),
)
.long("The permission type is read, write or readwrite.")
.flags(&[PREFIX, FROM_KEY]);

static REVOKE: Command = Command::new(
    "revoke-permission",
    "<role name> <key> [endkey]",
    "Revokes the permission of a role on a key or a range of keys",
    run!(revoke),
)
.flags(&[PREFIX, FROM_KEY]);

/// The role name, which must be the only argument.
fn one_name(invocation: &Invocation, command: &str) -> Result<String> {
    match invocation.args() {
        [_] => Ok(invocation.text(0)),
        _ => Err(Failure::bad_args(format!("role {command} command requires role name as its argument"))),
    }
}

async fn add(invocation: Invocation) -> Result {
    let role = one_name(&invocation, "add")?;
    let (session, client) = invocation.connect().await?;
    let response = client.role_add(&role).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("Role {role} created")))
}

async fn delete(invocation: Invocation) -> Result {
    let role = one_name(&invocation, "delete")?;
    let (session, client) = invocation.connect().await?;
    let response = client.role_delete(&role).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("Role {role} deleted")))
}

async fn get(invocation: Invocation) -> Result {
    let role = one_name(&invocation, "get")?;
    let (session, client) = invocation.connect().await?;
    let response = client.role(&role).await?;
    session.print(&Answer::Role(&response, &role))
}

async fn list(invocation: Invocation) -> Result {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args("role list command requires no arguments"));
    }
    let (session, client) = invocation.connect().await?;
    let response = client.roles().await?;
    session.print(&Answer::Roles(&response))
}

async fn grant(invocation: Invocation) -> Result {
    if invocation.args().len() < 3 {
        return Err(Failure::bad_args(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    }
    let role = invocation.text(0);
    let access = invocation.text(1);
    let perm_type = match access.to_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(Failure::bad_args(format!("invalid permission type: {access}"))),
    };
    let (key, range_end) = range(&invocation.args()[2..], &invocation.parsed)?;
    let permission = Permission { perm_type: perm_type.into(), key: key.into(), range_end: range_end.into() };
    let (session, client) = invocation.connect().await?;
    let response = client.role_grant_permission(&role, permission).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("Role {role} updated")))
}

async fn revoke(invocation: Invocation) -> Result {
    if invocation.args().len() < 2 {
        return Err(Failure::bad_args(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }
    let role = invocation.text(0);
    let (key, end) = range(&invocation.args()[1..], &invocation.parsed)?;
    // Print the key as typed: `range` replaces an empty key by the lowest possible one.
    let typed = &invocation.args()[1][..];
    let what = match end.is_empty() {
        true => [b"key ", typed].concat(),
        false => [b"range ", &interval(typed, &end)[..]].concat(),
    };
    let text = format!("Permission of {} is revoked from role {role}", String::from_utf8_lossy(&what));
    let (session, client) = invocation.connect().await?;
    let response = client.role_revoke_permission(&role, key, end).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &text))
}

/// The key and range end for the given arguments and flags; the range end is empty for a single key.
fn range(args: &[Vec<u8>], parsed: &Parsed) -> Result<(Vec<u8>, Vec<u8>)> {
    let prefix = parsed.on("prefix");
    let from_key = parsed.on("from-key");
    let key = args[0].clone();
    if prefix && from_key && (args.len() == 1 || key.is_empty()) {
        return Err(Failure::bad_args("--from-key and --prefix flags are mutually exclusive"));
    }
    if key.is_empty() {
        // The lowest possible key, so that a range from here on covers all keys.
        let end = if prefix || from_key { vec![0] } else { vec![] };
        return Ok((vec![0], end));
    }
    let end = match args.get(1) {
        Some(_) if prefix => return Err(Failure::bad_args("unexpected endkey argument with --prefix flag")),
        Some(_) if from_key => {
            return Err(Failure::bad_args("unexpected endkey argument with --from-key flag"));
        }
        Some(end) => end.clone(),
        None if prefix => prefix_end(&key),
        None if from_key => vec![0],
        None => vec![],
    };
    Ok((key, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<(Vec<u8>, Vec<u8>), String> {
        let words: Vec<Vec<u8>> =
            line.split(' ').map(|word| word.trim_matches('\'').as_bytes().to_vec()).collect();
        let known: Vec<&'static Flag> = GRANT.flags.iter().collect();
        let parsed = crate::flags::parse(&known, &words).map_err(|error| error.to_string())?;
        range(&parsed.positionals, &parsed).map_err(|failure| failure.message.unwrap())
    }

    #[test]
    fn permissions_cover_single_keys_ranges_prefixes_and_open_ranges() {
        let pair = |key: &str, end: &str| Ok((key.as_bytes().to_vec(), end.as_bytes().to_vec()));
        assert_eq!(read("foo"), pair("foo", ""));
        assert_eq!(read("foo fop"), pair("foo", "fop"));
        assert_eq!(read("--prefix foo"), pair("foo", "fop"));
        assert_eq!(read("--from-key foo"), pair("foo", "\0"));
        assert_eq!(read("''"), pair("\0", ""));
        assert_eq!(read("--prefix ''"), pair("\0", "\0"));
        assert_eq!(read("--from-key ''"), pair("\0", "\0"));
    }

    #[test]
    fn conflicting_range_flags_are_rejected() {
        let refused = |line: &str| read(line).unwrap_err();
        assert_eq!(refused("--prefix --from-key a"), "--from-key and --prefix flags are mutually exclusive");
        assert_eq!(refused("--prefix a b"), "unexpected endkey argument with --prefix flag");
        assert_eq!(refused("--from-key a b"), "unexpected endkey argument with --from-key flag");
    }
}
