//! `--auth-root-password-file`: a member enables authentication before it serves its first client.
//!
//! Several members may do so at the same time. Their changes name no user, so those that come after the first `Enable`
//! are refused, however late they arrive. Each step can be repeated, so any member completes what another has begun.
//!
//! The users of `--auth-root-users` get their role before `Enable`. A restored snapshot may have authentication enabled
//! already, so a cluster's first start also creates the missing ones. No later start does, so a deleted user stays deleted.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::serve::ConnectionId;
use api::etcdserverpb as pb;
use api::internal::auth_change::Change;
use api::status;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use config::password_file::PasswordFile;
use state::Command;

use crate::error::{Error, Result};
use crate::grpc::Failure;
use crate::member::MemberState;

/// The name of the user and of its role.
const ROOT: &str = "root";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A member serves without the missing users after this many attempts, because its cluster may need a repair.
const USER_ATTEMPTS: usize = 5;

pub(super) struct RootPassword {
    pub(super) file: PathBuf,
    pub(super) users: Vec<String>,
    /// Whether this start bootstraps the cluster, alone or with others.
    pub(super) is_first_start: bool,
    /// Whether this start bootstraps the cluster alone. A restored state may have a forgotten password.
    pub(super) is_founding: bool,
}

impl RootPassword {
    /// Returns when authentication is enabled. The member must have caught up.
    pub(super) async fn enforce(&self, member: &MemberState) -> Result<()> {
        // The clients of a source may have no users, and must keep their access after the promotion.
        if member.standby.record().generation > 0 && !member.users.enabled() {
            tracing::warn!(
                "--auth-root-password-file enables no authentication, because the users have come from a source; use `auth enable`"
            );
            return Ok(());
        }
        // A standby has the users of its source.
        if member.standby.is_active() {
            return Ok(());
        }
        let rules = Arc::clone(&member.users.rules());
        let is_missing = |name: &&String| *name != ROOT && !(rules.enabled() && rules.user(name).is_some());
        let users: Vec<_> = self.users.iter().filter(is_missing).flat_map(|name| root_user(name)).collect();
        if rules.enabled() && self.is_first_start && !self.is_founding {
            add_users(member, &users).await;
        }
        while !member.standby.is_active() && (self.is_founding || !member.users.enabled()) {
            match set(member, &self.read()?, &users, self.is_founding).await {
                Ok(()) => break,
                Err(failure) if failure == Failure::from(status::STOPPED) => {
                    return Err(Error::DataDir("the member stopped during its start".to_owned()));
                }
                Err(_) if member.users.enabled() && !self.is_founding => break,
                Err(failure) => {
                    tracing::warn!(error = &*failure.text, "cannot enable authentication; trying again");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    fn read(&self) -> Result<String> {
        let name = self.file.display().to_string();
        // Until it has named a file, the text may be the password itself.
        let bytes = std::fs::read(&self.file)
            .map_err(Error::io("read the file that --auth-root-password-file names"))?;
        let file = PasswordFile::new(&name, &bytes)?;
        if let Some(warning) = file.warning {
            tracing::warn!("{warning}");
        }
        Ok(file.password)
    }
}

/// The changes that create a user with the role root.
fn root_user(name: &str) -> [Change; 2] {
    let options = Some(api::authpb::UserAddOptions { no_password: true });
    [
        Change::UserAdd(pb::AuthUserAddRequest { name: name.to_owned(), options, ..Default::default() }),
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name.to_owned(), role: ROOT.to_owned() }),
    ]
}

async fn add_users(member: &MemberState, users: &[Change]) {
    for _ in 0..USER_ATTEMPTS {
        let Err(failure) = propose(member, users, true).await else { return };
        tracing::warn!(error = &*failure.text, "cannot create the users of --auth-root-users");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn set(
    member: &MemberState,
    password: &str,
    users: &[Change],
    acts_as_root: bool,
) -> std::result::Result<(), Failure> {
    let hash = BASE64.encode(member.authenticator.hash(ConnectionId::default(), password).await?);
    let root = || ROOT.to_owned();
    let user = pb::AuthUserAddRequest { name: root(), hashed_password: hash.clone(), ..Default::default() };
    let password =
        pb::AuthUserChangePasswordRequest { name: root(), hashed_password: hash, ..Default::default() };
    let of_root = [
        Change::UserAdd(user),
        Change::UserChangePassword(password),
        Change::RoleAdd(pb::AuthRoleAddRequest { name: root() }),
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
    ];
    propose(member, &[&of_root, users, &[Change::Enable(pb::AuthEnableRequest {})]].concat(), acts_as_root)
        .await?;
    tracing::info!("set the password of root, and enabled authentication");
    Ok(())
}

async fn propose(
    member: &MemberState,
    changes: &[Change],
    acts_as_root: bool,
) -> std::result::Result<(), Failure> {
    for change in changes {
        let identity = (acts_as_root && member.users.enabled())
            .then(|| ::auth::Identity { username: ROOT.into(), revision: member.users.rules().revision() });
        match member.proposals.propose(Command::auth_change(change.clone()).by(identity)).await {
            Ok(_) | Err(status::USER_ALREADY_EXIST | status::ROLE_ALREADY_EXIST) => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(())
}
