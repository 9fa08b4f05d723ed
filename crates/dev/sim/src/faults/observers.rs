//! Observers die without effect on the voters.

use api::etcdrs::v1::{Limits, Quota, SetLimitsRequest, SetQuotaResponse};
use futures_util::future::join_all;

use super::Injector;
use crate::clients::{Caller, keys};
use crate::grpc::Client;
use crate::machine::End;
use crate::network::OPERATOR;
use crate::trace::{check, note};
use crate::world::{sleep, timeout};

/// Less than any request timeout, which a call would need if it waited for a dead member.
const PATIENCE: u64 = 4000;

impl Injector {
    /// Cuts the power of all observers of a healthy cluster. Returns whether there are any.
    pub(super) async fn lose_observers(&mut self) -> bool {
        let world = self.world;
        if world.observers().is_empty() || !self.change.is_empty() {
            return false;
        }
        self.calm_with_steady_leader().await;
        note!("FAULT LoseObservers");
        let _outages = join_all(world.observers().into_iter().map(|one| one.take_down(End::PowerLoss))).await;
        sleep(world.skewed(2 * world.scenario.election)).await;
        let voter = world.pick(&world.voters());
        // A quota needs a feature, for which the voter asks all members.
        let quota = Some(Quota { prefix: "unused".into(), ..Quota::default() });
        let request =
            SetLimitsRequest { limits: Some(Limits { quota, history_bytes: 1, ..Limits::default() }) };
        let calls = async || {
            let mut client = Client::new(world, OPERATOR, voter);
            client.call::<SetQuotaResponse>("Store/SetLimits", &request, PATIENCE).await?;
            let mut caller = Caller::patient(world, "operator", client);
            caller.put("k0".into(), 0).await?;
            caller.read(keys::all_keys()).await
        };
        let served = async {
            while let Err(error) = calls().await {
                note!("operator fails on {voter}: {error}");
                sleep(world.scenario.heartbeat).await;
            }
        };
        check!(timeout(PATIENCE, served).await.is_some(), "no progress: a dead observer blocks {voter}");
        true
    }
}
