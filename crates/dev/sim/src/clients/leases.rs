//! Clients that hold leases: they renew them for a while, and then revoke them or let them expire.

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use backend::{Backend as _, Table};
use futures_util::future::join_all;
use prost::Message;

use super::Caller;
use crate::faults::Fault;
use crate::grpc::CallError;
use crate::system;
use crate::trace::{self, check, note};
use crate::world::{World, sleep};

/// The longest TTL, in seconds.
pub(crate) const TTL_MAX: u64 = 3;

pub(crate) async fn run(mut caller: Caller) {
    let world = caller.world;
    loop {
        if world.chance(3) {
            grant_many(world).await;
        }
        match caller.grant(world.number(1..=TTL_MAX)).await {
            Ok((id, ttl)) => caller.hold(id, ttl).await,
            Err(_) => sleep(world.scenario.heartbeat).await,
        }
    }
}

/// Grants leases that expire together.
async fn grant_many(world: &'static World) {
    let grant = async |number| drop(Caller::new(world, format!("crowd {number}")).grant(1).await);
    join_all((0..48).map(grant)).await;
}

/// The fields of a stored lease that give its times, in seconds.
#[derive(Message)]
struct StoredLease {
    #[prost(uint64, tag = "2")]
    ttl: u64,
    #[prost(uint64, tag = "3")]
    remaining_ttl: u64,
}

/// After a renewal, no older checkpoint may be left, by which the next leader would end the lease.
fn check_checkpoint(world: &World, id: i64, begun: u64) {
    // These runs have more than one log.
    if !world.scenario.standbys.is_empty() || world.scenario.faults.contains(&Fault::Restore) {
        return;
    }
    let record = world.foremost.get().1.get(Table::Lease, &id.to_be_bytes()).expect("the state is in memory");
    let StoredLease { ttl, remaining_ttl } =
        Message::decode(record.unwrap_or_default()).expect("a record is valid");
    let is_newer = system::now() - begun >= (ttl - remaining_ttl) * (990 - world.scenario.drift);
    check!(remaining_ttl == 0 || is_newer, "lease {id:x} keeps a checkpoint from before its renewal");
}

impl Caller {
    pub(crate) async fn grant(&mut self, ttl: u64) -> Result<(i64, u64), CallError> {
        let id = self.world.history.get().new_lease();
        let begun = system::now();
        let request = LeaseGrantRequest { id, ttl: ttl.cast_signed() };
        let response: LeaseGrantResponse =
            self.call(&format!("grant {id:x}"), "Lease/LeaseGrant", &request).await?;
        note!("{} has lease {id:x} for {} s", self.name, response.ttl);
        self.world.history.get().promised(id, begun, response.ttl);
        Ok((id, response.ttl.unsigned_abs()))
    }

    async fn hold(&mut self, id: i64, ttl: u64) {
        let world = self.world;
        let begun = system::now();
        if self
            .put(format!("l{:x}", id & 0xffff).into(), id)
            .await
            .is_err_and(|error| error.says("lease not found"))
        {
            world.history.get().lease_answered(id, begun, false);
        }
        for _ in 0..world.skewed(32) {
            // All holders take these keys from each other, or from any lease.
            if world.chance(30) {
                drop(self.put(world.pick(&["l-a", "l-b"]).into(), world.pick(&[id, id, id, 0])).await);
            }
            if world.chance(10) {
                world.history.get().leased_key_deletes += 1;
                if self
                    .delete(("l-a".into(), world.pick(&["l-b", "l-c"]).into()))
                    .await
                    .is_ok_and(|deleted| !deleted)
                {
                    world.history.get().leased_key_deletes -= 1;
                }
            }
            // Some renewals come just in time, and some too late.
            sleep(if world.chance(10) {
                ttl * 1000 - 60 + world.number(0..=80)
            } else {
                world.skewed(ttl * 400)
            })
            .await;
            if self.ask_for(id).await.is_ok_and(|exists| !exists) {
                return;
            }
        }
        if world.chance(50) {
            world.history.get().revoking(id);
            let begun = system::now();
            let request = LeaseRevokeRequest { id };
            let revoked = self
                .call::<LeaseRevokeResponse>(&format!("revoke {id:x}"), "Lease/LeaseRevoke", &request)
                .await;
            if revoked.map_or_else(|error| error.says("lease not found"), |_| true) {
                world.history.get().lease_answered(id, begun, false);
                // Another member must know it at once.
                drop(Self::new(world, self.name.clone()).ask_for(id).await);
            }
        }
    }

    /// Renews a lease or asks for its TTL. Returns whether it exists.
    pub(super) async fn ask_for(&mut self, id: i64) -> Result<bool, CallError> {
        let machine = self.client.machine;
        let begun = system::now();
        let exists = if self.world.chance(80) {
            let request = LeaseKeepAliveRequest { id };
            let response: LeaseKeepAliveResponse =
                self.call(&format!("renew {id:x}"), "Lease/LeaseKeepAlive", &request).await?;
            note!("{} has renewed {id:x} for {} s", self.name, response.ttl);
            if response.ttl > 0 {
                trace::count("leases renewed");
                check_checkpoint(self.world, id, begun);
                self.world.history.get().promised(id, begun, response.ttl);
            }
            response.ttl > 0
        } else {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let response: LeaseTimeToLiveResponse =
                self.call(&format!("TTL of {id:x}"), "Lease/LeaseTimeToLive", &request).await?;
            note!("{} is told that {id:x} has {} of {} s", self.name, response.ttl, response.granted_ttl);
            // A fenced cluster tells the remaining times that it knows, because its standby needs them.
            if self.world.history.get().roles.was_superseded_since(begun) {
                return Ok(true);
            }
            response.granted_ttl > 0
        };
        self.world.history.get().lease_answered(id, begun, exists);
        self.world.rules.get().answered(self.world, machine, begun);
        Ok(exists)
    }
}
