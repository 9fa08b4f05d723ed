//! Users and permissions change under load. A change holds at all members from its acknowledgement on.

use api::authpb::Permission;
use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message;
use tokio::task::JoinSet;

use super::{Caller, revision};
use crate::grpc::{CallError, Client};
use crate::network::OPERATOR;
use crate::trace::{self, check};
use crate::world::{World, sleep, until};

const PASSWORD: &str = "secret";

/// A caller of a random member, as root or with this token.
fn caller(world: &'static World, token: Option<&str>) -> Caller {
    let mut client = Client::of_any(world, OPERATOR);
    client.token = token.map(str::to_owned);
    Caller::patient(world, if token.is_some() { "guest" } else { "root" }, client)
}

/// Enables authentication in a cluster without faults, and keeps root logged in.
pub(crate) async fn enable(world: &'static World) {
    let mut root = caller(world, None).waiting(world.scenario.request_timeout());
    root.add_user("root").await.expect("no fault is active");
    root.change("Auth/AuthEnable", &pb::AuthEnableRequest {}).await.expect("no fault is active");
    tokio::spawn(async move {
        loop {
            let token = caller(world, None).log_in("root").await;
            *world.token.get() = token.ok();
            sleep(world.scenario.heartbeat).await;
            until(|| world.token.get().is_none()).await;
        }
    });
}

/// A failed call may take effect later, so each guest has a name, a role and a key of its own.
pub(crate) async fn run(world: &'static World) {
    for number in 0_u64.. {
        drop(host_guest(world, format!("u{number}")).await);
        sleep(world.scenario.heartbeat).await;
    }
}

async fn host_guest(world: &'static World, name: String) -> Result<(), CallError> {
    let mut root = caller(world, None);
    let key = Bytes::from(name.clone());
    let range = (key.clone(), Bytes::from(format!("{name}\0")));
    root.add_user(&name).await?;
    let token = root.log_in(&name).await?;
    let perm = Permission { perm_type: Type::Readwrite.into(), key: key.clone(), range_end: range.1.clone() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(perm) };
    root.change("Auth/RoleGrantPermission", &grant).await?;
    let first = caller(world, Some(&token)).put(key.clone(), 0).await;
    check!(!first.is_err_and(|error| error.says("permission denied")), "{name} lacks a granted permission");

    let mut puts = JoinSet::new();
    for _ in 0..4 {
        let mut guest = caller(world, Some(&token));
        let key = key.clone();
        puts.spawn(async move {
            sleep(world.number(0..=4 * world.scenario.latency)).await;
            drop(guest.put(key, 0).await);
        });
    }
    let revoked = caller(world, None).revoke(name.clone(), range.clone()).await?;
    let read = caller(world, Some(&token)).read(range.clone()).await;
    check!(read.is_err(), "{name} reads after the end of its permission");
    puts.join_all().await;
    let late = world.history.get().changes(&range, revoked + 1, i64::MAX);
    check!(late.is_empty(), "{name} writes after the end of its permission at revision {revoked}: {late:?}");
    trace::count("permissions revoked");
    Ok(())
}

impl Caller {
    /// Returns the revision of the keys at the change. All these responses have only a header.
    async fn change(&mut self, method: &str, request: &impl Message) -> Result<i64, CallError> {
        let response: pb::AuthEnableResponse = self.call(method, method, request).await?;
        Ok(revision(response.header.as_ref()))
    }

    /// Adds a user with a role of the same name.
    async fn add_user(&mut self, name: &str) -> Result<i64, CallError> {
        let user =
            pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        self.change("Auth/UserAdd", &user).await?;
        self.change("Auth/RoleAdd", &pb::AuthRoleAddRequest { name: name.into() }).await?;
        self.change(
            "Auth/UserGrantRole",
            &pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() },
        )
        .await
    }

    async fn log_in(&mut self, name: &str) -> Result<String, CallError> {
        let request = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
        Ok(self.call::<pb::AuthenticateResponse>("log in", "Auth/Authenticate", &request).await?.token)
    }

    /// Ends a permission in one of the four ways.
    async fn revoke(&mut self, name: String, (key, range_end): (Bytes, Bytes)) -> Result<i64, CallError> {
        let role = name.clone();
        match self.world.number(0..=3) {
            0 => self.change("Auth/UserDelete", &pb::AuthUserDeleteRequest { name }).await,
            1 => self.change("Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role }).await,
            2 => self.change("Auth/UserRevokeRole", &pb::AuthUserRevokeRoleRequest { name, role }).await,
            _ => {
                let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                self.change("Auth/RoleRevokePermission", &request).await
            }
        }
    }
}
