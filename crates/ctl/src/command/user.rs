//! `user add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`.

use super::{Action, Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind, Parsed};
use crate::go;
use crate::output::err_line;
use crate::printer::Answer;
use crate::prompt;

pub(super) static COMMAND: Command = Command::new(
    "user",
    "<subcommand>",
    "Manages users and their roles",
    Action::Parent(&[&ADD, &DELETE, &GET, &GRANT, &LIST, &PASSWD, &REVOKE]),
);

const INTERACTIVE: Flag =
    Flag::new("interactive", Kind::Bool, "true", "prompt for the password; false reads a line of stdin");

static ADD: Command = Command::new("add", "<user name or user:password> [options]", "Adds a user", run!(add))
    .long("With --interactive=false, an empty line creates a user without a password.")
    .flags(&[
        INTERACTIVE,
        Flag::string(
            "new-user-password",
            "",
            "password of the new user; the argument then holds only the name",
        ),
        Flag::bool("no-password", "create a user without a password, who logs in by a client certificate"),
    ]);

static DELETE: Command = Command::new("delete", "<user name>", "Deletes a user", run!(delete));

static GET: Command = Command::new("get", "<user name> [options]", "Shows the roles of a user", run!(get))
    .flags(&[Flag::bool("detail", "print the permissions of each role")]);

static LIST: Command = Command::new("list", "", "Lists all users", run!(list));

static PASSWD: Command =
    Command::new("passwd", "<user name> [options]", "Changes the password of a user", run!(passwd))
        .flags(&[INTERACTIVE]);

static GRANT: Command =
    Command::new("grant-role", "<user name> <role name>", "Grants a role to a user", run!(grant));

static REVOKE: Command =
    Command::new("revoke-role", "<user name> <role name>", "Revokes a role from a user", run!(revoke));

async fn add(invocation: Invocation) -> Result {
    if invocation.args().len() != 1 {
        return Err(Failure::bad_args("user add command requires user name as its argument"));
    }
    let (name, password) = new_user(&invocation.text(0), &invocation.parsed)?;
    let has_empty_input = password.is_none() && !invocation.parsed.on("no-password");
    let (session, client) = invocation.connect().await?;
    let response = match password {
        Some(password) => client.user_add(&name, password).await?,
        None => client.user_add_without_password(&name).await?,
    };
    if has_empty_input {
        err_line("Warning: the input is empty, so the user has no password, and needs a client certificate");
    }
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("User {name} created")))
}

/// The name of the new user, and its password unless `--no-password` is given or the piped one is empty.
fn new_user(argument: &str, parsed: &Parsed) -> Result<(String, Option<String>)> {
    if parsed.on("no-password") {
        return Ok((argument.to_owned(), None));
    }
    if let Some(password) = parsed.get("new-user-password").filter(|password| !password.is_empty()) {
        return Ok((argument.to_owned(), Some(password.to_owned())));
    }
    match argument.split_once(':') {
        Some(("", _)) => Err(Failure::bad_args("empty user name is not allowed")),
        Some((_, "")) => Err(prompt::empty_password()),
        Some((name, password)) => Ok((name.to_owned(), Some(password.to_owned()))),
        None => Ok((argument.to_owned(), typed_password(argument, parsed)?)),
    }
}

fn typed_password(user: &str, parsed: &Parsed) -> Result<Option<String>> {
    match parsed.get("interactive").map(go::parse_bool) {
        Some(Ok(false)) => prompt::piped_password(),
        _ => prompt::new_password(user).map(Some),
    }
}

/// The user name, which must be the only argument.
fn one_name(invocation: &Invocation, command: &str) -> Result<String> {
    match invocation.args() {
        [_] => Ok(invocation.text(0)),
        _ => Err(Failure::bad_args(format!("user {command} command requires user name as its argument"))),
    }
}

async fn delete(invocation: Invocation) -> Result {
    let name = one_name(&invocation, "delete")?;
    let (session, client) = invocation.connect().await?;
    let response = client.user_delete(&name).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), &format!("User {name} deleted")))
}

async fn get(invocation: Invocation) -> Result {
    let name = one_name(&invocation, "get")?;
    let detail = invocation.parsed.on("detail");
    let (session, client) = invocation.connect().await?;
    let user = client.user(&name).await?;
    if !detail {
        return session.print(&Answer::User(&user, &name));
    }
    say(format!("User: {name}"))?;
    for role in &user.roles {
        say("")?;
        let response = client.role(role).await?;
        session.print(&Answer::Role(&response, role))?;
    }
    Ok(())
}

async fn list(invocation: Invocation) -> Result {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args("user list command requires no arguments"));
    }
    let (session, client) = invocation.connect().await?;
    let response = client.users().await?;
    session.print(&Answer::Users(&response))
}

async fn passwd(invocation: Invocation) -> Result {
    let name = one_name(&invocation, "passwd")?;
    let password = typed_password(&name, &invocation.parsed)?.ok_or_else(prompt::empty_password)?;
    let (session, client) = invocation.connect().await?;
    let response = client.user_change_password(&name, password).await?;
    session.print(&Answer::AccessChanged(response.header.as_ref(), "Password updated"))
}

async fn grant(invocation: Invocation) -> Result {
    if invocation.args().len() != 2 {
        let text = "user grant command requires user name and role name as its argument";
        return Err(Failure::bad_args(text));
    }
    let user = invocation.text(0);
    let role = invocation.text(1);
    let (session, client) = invocation.connect().await?;
    let response = client.user_grant_role(&user, &role).await?;
    let text = format!("Role {role} is granted to user {user}");
    session.print(&Answer::AccessChanged(response.header.as_ref(), &text))
}

async fn revoke(invocation: Invocation) -> Result {
    if invocation.args().len() != 2 {
        let text = "user revoke-role requires user name and role name as its argument";
        return Err(Failure::bad_args(text));
    }
    let user = invocation.text(0);
    let role = invocation.text(1);
    let (session, client) = invocation.connect().await?;
    let response = client.user_revoke_role(&user, &role).await?;
    let text = format!("Role {role} is revoked from user {user}");
    session.print(&Answer::AccessChanged(response.header.as_ref(), &text))
}
