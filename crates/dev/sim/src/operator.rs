//! The calls of an operator, who is not cut off from any machine.

use api::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse,
};
use futures_util::future::join_all;
use prost::Message;

use crate::clients::{Caller, keys};
use crate::grpc::{CallError, Client};
use crate::machine::Machine;
use crate::network::OPERATOR;
use crate::trace::{check, fail, note};
use crate::world::{World, sleep, timeout};

#[derive(Clone, Copy)]
pub(crate) struct Operator(pub(crate) &'static World);

impl Operator {
    pub(crate) async fn call<R: Message + Default>(
        self,
        machine: &'static Machine,
        method: &str,
        request: &impl Message,
    ) -> Result<R, CallError> {
        Client::new(self.0, OPERATOR, machine).call(method, request, 2 * self.0.scenario.election).await
    }

    pub(crate) async fn status(self, machine: &'static Machine) -> Option<StatusResponse> {
        let mut client = Client::new(self.0, OPERATOR, machine);
        client.call("Maintenance/Status", &StatusRequest {}, 6 * self.0.scenario.latency + 10).await.ok()
    }

    /// The member that leads in the newest term, as far as members respond.
    pub(crate) async fn leader(self) -> Option<&'static Machine> {
        let machines = self.0.machines();
        let statuses = join_all(machines.iter().map(|machine| self.status(machine))).await;
        let leaders = machines.into_iter().zip(statuses).filter_map(|(machine, status)| {
            let status = status?;
            (status.leader == status.header?.member_id).then_some((status.raft_term, machine))
        });
        leaders.max_by_key(|(term, _)| *term).map(|(_, machine)| machine)
    }

    /// Reads the members until one responds.
    pub(crate) async fn list(self) -> Vec<Member> {
        loop {
            let (machine, request) =
                (self.0.pick(&self.0.machines()), MemberListRequest { linearizable: true });
            if let Ok(MemberListResponse { members, .. }) =
                self.call(machine, "Cluster/MemberList", &request).await
            {
                return members;
            }
            sleep(self.0.scenario.heartbeat).await;
        }
    }

    /// The record of the member on a machine.
    pub(crate) async fn find(self, machine: &Machine) -> Option<Member> {
        self.list().await.into_iter().find(|member| member.peer_ur_ls.contains(&machine.peer_url()))
    }

    /// The time that a cluster may need to serve again when no fault is left.
    pub(crate) fn recovery_time(self) -> u64 {
        2 * self.0.scenario.request_timeout() + 10 * self.0.scenario.election
    }

    /// Fails unless `work` ends within the [`recovery_time`](Self::recovery_time).
    pub(crate) async fn in_time<T>(self, what: &str, work: impl Future<Output = T>) -> T {
        let (limit, done) = (self.recovery_time(), timeout(self.recovery_time(), work).await);
        done.unwrap_or_else(|| {
            fail(format_args!("no progress: {what} takes more than {limit} ms without a fault"))
        })
    }

    /// Waits until each member has served a write and a linearizable read. No fault may be active.
    pub(crate) async fn settle(self) {
        let serve = async |machine| {
            let caller = || Caller::patient(self.0, "operator", Client::new(self.0, OPERATOR, machine));
            let served = async || {
                let mut caller = caller();
                caller.put("k0".into(), 0).await?;
                caller.read(keys::all_keys()).await
            };
            while served().await.is_err() {
                sleep(self.0.scenario.heartbeat).await;
            }
        };
        let serve = async |machine| self.in_time(&format!("a call of {machine}"), serve(machine)).await;
        join_all(self.0.members().into_iter().map(serve)).await;
        note!("all members serve");
    }

    /// Waits until a voter with the highest priority leads. No fault may be active.
    pub(crate) async fn wait_for_highest_priority(self) {
        if !self.0.scenario.has_priorities {
            return;
        }
        let highest = self.0.voters().iter().map(|voter| voter.priority()).max();
        let reached = async {
            while self.leader().await.map(Machine::priority) != highest {
                sleep(self.0.scenario.election).await;
            }
        };
        // A voter must keep up for ten seconds, and for up to 32 times as long after failed transfers.
        let limit = 32 * 11_000 + self.recovery_time();
        check!(timeout(limit, reached).await.is_some(), "no progress: the leader lacks the highest priority");
    }

    /// Compares the hashes of all members. No client may write or compact any more.
    pub(crate) async fn compare_hashes(self) {
        loop {
            self.settle().await;
            let request = HashKvRequest { revision: self.0.history.get().seen };
            sleep(self.0.scenario.heartbeat).await;
            let hash = |machine| self.call::<HashKvResponse>(machine, "Maintenance/HashKV", &request);
            let hashes: Result<Vec<_>, _> =
                join_all(self.0.members().into_iter().map(hash)).await.into_iter().collect();
            // A member may not have applied the last write, or a late compaction.
            if let Some(hashes) = hashes
                .ok()
                .filter(|all| all.iter().all(|one| one.compact_revision == all[0].compact_revision))
            {
                check!(hashes.iter().all(|one| one.hash == hashes[0].hash), "the hashes differ: {hashes:?}");
                return;
            }
        }
    }
}
