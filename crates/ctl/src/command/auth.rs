//! `auth enable`, `disable` and `status`.

use api::status;
use client::Client;

use super::{Action, Command, Invocation, Session, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::printer::Answer;
use crate::{go, output};

pub(super) static COMMAND: Command = Command::new(
    "auth",
    "<subcommand>",
    "Enables and disables authentication",
    Action::Parent(&[&DISABLE, &ENABLE, &STATUS]),
);

static ENABLE: Command = Command::new("enable", "", "Enables authentication", run!(enable))
    .long("The user root must exist. The role root is created and granted to it if necessary.")
    .flags(&[Flag::string(
        "root-password-file",
        "",
        "first create the user root, or change its password, with the password in this file (only in etcd-rs)",
    )]);

static DISABLE: Command = Command::new("disable", "", "Disables authentication", run!(disable));

static STATUS: Command = Command::new("status", "", "Shows whether authentication is enabled", run!(show));

async fn enable(invocation: Invocation) -> Result {
    let password = invocation.parsed.get("root-password-file").map(read_password).transpose()?;
    let (session, client) = begin(invocation, "enable").await?;
    if let Some(password) = password
        && !is_root_password(&session, &client, &password).await?
    {
        session.within(set_up_root(&client, &password)).await?;
    }
    session.within(enable_with_root(&client)).await?;
    say("Authentication Enabled")
}

fn read_password(file: &str) -> Result<String> {
    // The text may be the password itself.
    let bytes = std::fs::read(file).map_err(|error| {
        Failure::bad_args(format!("read the file that --root-password-file names: {}", go::os_error(&error)))
    })?;
    let file = config::password_file::PasswordFile::new(file, &bytes).map_err(Failure::bad_args)?;
    if let Some(warning) = file.warning {
        output::err_line(format!("Warning: {warning}"));
    }
    Ok(file.password)
}

/// Whether root can log in with this password. Setting it again would end all tokens of root.
async fn is_root_password(session: &Session, client: &Client, password: &str) -> Result<bool> {
    if !session.within(client.auth_status()).await?.enabled {
        return Ok(false);
    }
    let globals = &session.globals;
    let root = ("root".to_owned(), password.to_owned());
    Ok(globals.connect_as(globals.endpoints().await?, globals.tls()?, Some(root)).await.is_ok())
}

/// Gives the user root this password and its role. An earlier call may have ended after any step.
async fn set_up_root(client: &Client, password: &str) -> client::Result<()> {
    match client.user_add("root", password).await {
        Err(error) if error.is(status::USER_ALREADY_EXIST) => {
            _ = client.user_change_password("root", password).await?;
        }
        added => _ = added?,
    }
    match client.role_add("root").await {
        Err(error) if error.is(status::ROLE_ALREADY_EXIST) => {}
        added => _ = added?,
    }
    client.user_grant_role("root", "root").await.map(drop)
}

/// Enables authentication. If the user root lacks the role root, creates the role and grants it first.
async fn enable_with_root(client: &Client) -> client::Result<()> {
    loop {
        match client.auth_enable().await {
            Ok(_) => return Ok(()),
            Err(error) if error.is(status::ROOT_ROLE_NOT_EXIST) => {
                client.role_add("root").await?;
                client.user_grant_role("root", "root").await?;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn disable(invocation: Invocation) -> Result {
    let (session, client) = begin(invocation, "disable").await?;
    session.within(client.auth_disable()).await?;
    say("Authentication Disabled")
}

async fn show(invocation: Invocation) -> Result {
    let (session, client) = begin(invocation, "status").await?;
    let response = session.within(client.auth_status()).await?;
    session.print(&Answer::AuthStatus(&response))
}

async fn begin(invocation: Invocation, name: &str) -> Result<(Session, Client)> {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args(format!("auth {name} command does not accept any arguments")));
    }
    let (session, client) = invocation.connect().await?;
    Ok((session, client))
}
