//! `standby fence`, `alarm disarm` and `standby promote --force`.

use api::etcdrs::v1::{StandbyChangeResponse, StandbyFenceRequest, StandbyPromoteRequest};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse};
use tokio::task::JoinSet;

use super::{PATIENCE, members_of, standbys};
use crate::clients::{Caller, keys};
use crate::faults::links;
use crate::grpc::{CallError, Client};
use crate::network::OPERATOR;
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep};
use crate::{run, system};

/// The first three bytes of the id of a fence that a cluster has raised on itself.
const HANDOVER: u64 = 0xfe_4cee;

fn client(world: &'static World, cluster: usize) -> Client {
    Client::new(world, OPERATOR, world.pick(&members_of(world, cluster)))
}

async fn alarm(
    world: &'static World,
    cluster: usize,
    request: AlarmRequest,
) -> Result<Vec<AlarmMember>, CallError> {
    let machine = world.pick(&members_of(world, cluster));
    Ok(Operator(world).call::<AlarmResponse>(machine, "Maintenance/Alarm", &request).await?.alarms)
}

fn disarming(AlarmMember { member_id, alarm }: AlarmMember) -> AlarmRequest {
    AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm }
}

/// Fences the primary, which must then keep its revision, and gives the move up.
pub(super) async fn fence_for_a_while(world: &'static World) {
    // A new standby would refuse to copy a fenced source.
    if !world.history.get().roles.are_all_founded() {
        return;
    }
    let primary = world.history.get().roles.primary;
    let response = client(world, primary).call("Store/StandbyFence", &StandbyFenceRequest {}, PATIENCE).await;
    note!("`fence` of cluster {primary} returns {response:?}");
    sleep(world.skewed(4000)).await;
    if let Ok(StandbyChangeResponse { changed: true, revision, .. }) = response {
        trace::count("clusters that fenced themselves");
        let history = world.history.get();
        check!(
            history.last() == revision || history.roles.primary != primary,
            "a fenced cluster has taken writes"
        );
    }
    give_up(world).await;
}

/// Disarms the fences of `standby fence`. Returns whether none is left.
pub(super) async fn give_up(world: &'static World) -> bool {
    let disarmed = async {
        for cluster in 0..=world.scenario.standbys.len() {
            let alarms = alarm(world, cluster, AlarmRequest::default()).await?;
            for fence in alarms.into_iter().filter(|alarm| alarm.member_id >> 40 == HANDOVER) {
                // The type NONE is the force.
                alarm(world, cluster, disarming(AlarmMember { alarm: 0, ..fence })).await?;
            }
        }
        Ok::<_, CallError>(())
    };
    disarmed.await.is_ok()
}

/// An old source must get a seal, and then refuse `alarm disarm` and writes. No fault may be active.
pub(super) async fn check_sealed(world: &'static World, source: usize) {
    let sealed = async {
        loop {
            let alarms = alarm(world, source, AlarmRequest::default()).await.unwrap_or_default();
            if alarms.iter().any(|alarm| alarm.member_id.trailing_zeros() >= 16) {
                return alarms;
            }
            sleep(world.scenario.heartbeat).await;
        }
    };
    for fence in Operator(world).in_time("the seal of the old source", sealed).await {
        drop(alarm(world, source, disarming(fence)).await);
    }
    let put = Caller::patient(world, "operator", client(world, source)).put("k0".into(), 0).await;
    check!(put.is_err(), "the old source takes writes");
}

/// Promotes a standby by force. With `clients` the source responds, so no write and no lease may be lost. Without, the
/// source is cut off, and must be fenced when it returns. The source cannot follow afterwards, so the run ends.
pub(super) async fn force(world: &'static World, clients: Option<JoinSet<()>>) {
    let operator = Operator(world);
    let standby = world.pick(&standbys(world));
    let source = world.history.get().roles.primary;
    let read = async |machine| {
        let caller = || Caller::patient(world, "operator", Client::new(world, OPERATOR, machine));
        while caller().read(keys::all_keys()).await.is_err() {
            sleep(world.scenario.heartbeat).await;
        }
    };
    let mut healed = system::now();
    if clients.is_none() {
        operator.in_time("a read", read(world.pick(&members_of(world, standby)))).await;
        healed += world.skewed(20_000);
        for (one, other) in members_of(world, source).into_iter().flat_map(|one| {
            members_of(world, standby).into_iter().map(move |other| (one.number, other.number))
        }) {
            links::hold(world, &[(one, other), (other, one)], healed);
        }
    }
    world.history.get().roles.is_forcing = true;
    let request = StandbyPromoteRequest { force: true, ..StandbyPromoteRequest::default() };
    let response = client(world, standby)
        .call::<StandbyChangeResponse>("Store/StandbyPromote", &request, PATIENCE)
        .await;
    check!(response.is_ok(), "a forced promotion has failed: {response:?}");
    trace::count(if clients.is_some() {
        "forced promotions under load"
    } else {
        "forced promotions without the source"
    });
    sleep(healed.saturating_sub(system::now()) + world.skewed(4000)).await;
    check_sealed(world, source).await;
    run::stop_clients(world, clients.unwrap_or_default()).await;
    for machine in members_of(world, standby) {
        operator.in_time("a read", read(machine)).await;
    }
}
