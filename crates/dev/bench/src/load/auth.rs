//! The cost of authentication: puts and reads by a user whose role has a hundred permissions, compared with
//! the same loads without authentication. The two alternate in short turns, because the speed of a machine
//! may change within seconds by more than authentication costs.

use std::time::Duration;

use anyhow::{Context, Result};
use api::authpb::{Permission, permission::Type};
use api::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message;

use super::{Bench, kv};
use crate::closed_loop::call;
use crate::messages::{framed, prefix_end, unframed};
use crate::wire::Connection;

/// The prefixes of these loads in the tables.
const OFF: &str = "auth off: ";
const ON: &str = "auth on: ";

const IN_FLIGHT: [usize; 2] = [1, 200];
/// The number of turns per load and setting. All turns together take as long as another load.
const TURNS: u32 = 5;
/// Further permissions of the user, as in a large installation.
const OTHER_PERMISSIONS: usize = 99;

pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

const ADMIN: &str = "root";
pub(super) const USER: &str = "bench";
const PASSWORD: &str = "open sesame";

/// Runs all loads.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    kv::fill(bench).await?;
    let mut admin = Admin { connection: Connection::open(bench.server.address()).await? };
    admin.set_up().await?;
    let window = bench.flags.window() / TURNS;
    for in_flight in IN_FLIGHT {
        for load in [What::Put, What::Get { serializable: false }, What::Get { serializable: true }] {
            for turn in 0..TURNS {
                // Alternate the order, so that periodic work of the server does not always affect the same
                // setting.
                let on_first = turn % 2 == 1;
                for on in [on_first, !on_first] {
                    if on {
                        admin.enable(bench).await?;
                        load.run(bench, ON, in_flight, window).await?;
                        admin.disable(bench).await?;
                    } else {
                        load.run(bench, OFF, in_flight, window).await?;
                    }
                }
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum What {
    Put,
    Get { serializable: bool },
}

impl What {
    async fn run(self, bench: &mut Bench<'_>, name: &str, in_flight: usize, window: Duration) -> Result<()> {
        match self {
            Self::Put => kv::put(bench, name, in_flight, window).await.map(drop),
            Self::Get { serializable } => kv::get(bench, name, in_flight, serializable, window).await,
        }
    }
}

/// The request with which one of the two users logs in.
pub(super) fn login(name: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest { name: name.to_owned(), password: PASSWORD.to_owned() }
}

/// A connection that manages users and enables authentication.
pub(super) struct Admin {
    pub(super) connection: Connection,
}

impl Admin {
    pub(super) async fn ask<A: Message + Default>(
        &mut self,
        method: &'static str,
        question: &impl Message,
    ) -> Result<A> {
        unframed(&call(&mut self.connection, method, &framed(question)).await?)
    }

    /// Creates the two users, and a role with the permissions that the loads need.
    pub(super) async fn set_up(&mut self) -> Result<()> {
        for name in [ADMIN, USER] {
            self.add(name).await?;
        }
        self.permit("/hot/").await?;
        for number in 0..OTHER_PERMISSIONS {
            self.permit(&format!("/other/{number:0>3}/")).await?;
        }
        Ok(())
    }

    /// Adds a user, and a role with the same name.
    async fn add(&mut self, name: &str) -> Result<()> {
        let user = name.to_owned();
        let role = name.to_owned();
        let request = pb::AuthUserAddRequest {
            name: user.clone(),
            password: PASSWORD.to_owned(),
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse = self.ask("/etcdserverpb.Auth/UserAdd", &request).await?;
        let request = pb::AuthRoleAddRequest { name: role.clone() };
        let _: pb::AuthRoleAddResponse = self.ask("/etcdserverpb.Auth/RoleAdd", &request).await?;
        let request = pb::AuthUserGrantRoleRequest { user, role };
        let _: pb::AuthUserGrantRoleResponse = self.ask("/etcdserverpb.Auth/UserGrantRole", &request).await?;
        Ok(())
    }

    /// Grants the user read and write access to all keys with this prefix.
    async fn permit(&mut self, prefix: &str) -> Result<()> {
        let perm = Permission {
            perm_type: Type::Readwrite.into(),
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: prefix_end(prefix),
        };
        let request = pb::AuthRoleGrantPermissionRequest { name: USER.to_owned(), perm: Some(perm) };
        let _: pb::AuthRoleGrantPermissionResponse =
            self.ask("/etcdserverpb.Auth/RoleGrantPermission", &request).await?;
        Ok(())
    }

    /// Enables authentication, and lets the loads run as the user.
    pub(super) async fn enable(&mut self, bench: &mut Bench<'_>) -> Result<()> {
        bench.server.show(Some(self.require_tokens().await?));
        bench.server.settle().await
    }

    /// Enables authentication, and returns a token of the user.
    pub(super) async fn require_tokens(&mut self) -> Result<String> {
        let _: pb::AuthEnableResponse =
            self.ask("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).await?;
        let token = self.log_in(ADMIN).await?;
        self.connection.show(Some(token));
        self.log_in(USER).await
    }

    /// Disables authentication, and lets the loads run without a token.
    async fn disable(&mut self, bench: &mut Bench<'_>) -> Result<()> {
        self.admit_all().await?;
        bench.server.show(None);
        bench.server.settle().await
    }

    /// Disables authentication.
    pub(super) async fn admit_all(&mut self) -> Result<()> {
        let _: pb::AuthDisableResponse =
            self.ask("/etcdserverpb.Auth/AuthDisable", &pb::AuthDisableRequest {}).await?;
        self.connection.show(None);
        Ok(())
    }

    pub(super) async fn log_in(&mut self, name: &str) -> Result<String> {
        let answer: pb::AuthenticateResponse =
            self.ask(AUTHENTICATE, &login(name)).await.with_context(|| format!("log in as {name}"))?;
        Ok(answer.token)
    }
}
