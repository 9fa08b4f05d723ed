//! The calls of an operator, who is not cut off from any machine.

use api::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse,
};
use futures_util::future::join_all;
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::clients::{Caller, keys};
use crate::grpc::{CallError, Client};
use crate::machine::{End, Machine};
use crate::network::{self, METRICS_PORT, OPERATOR};
use crate::trace::{check, fail, note};
use crate::world::{World, sleep, timeout};

/// The gauges that must return to zero. A sole member lacks the first two.
const GAUGES: [&str; 9] = [
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_rs_admitted_bytes",
    "etcd_rs_entries_in_flight",
    "etcd_rs_memory_used_bytes{part=\"watch_outboxes\"}",
    "etcd_server_proposals_pending",
];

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

    pub(crate) async fn await_leader(self) -> &'static Machine {
        loop {
            if let Some(leader) = self.leader().await {
                return leader;
            }
        }
    }

    /// Reads a page from the port that probes use. Returns `None` unless its status is 200.
    async fn page(self, machine: &Machine, path: &str) -> Option<String> {
        let mut socket = network::connect(self.0, (OPERATOR, machine.number), METRICS_PORT).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).await.ok()?;
        response.starts_with("HTTP/1.1 200").then_some(response)
    }

    /// Whether `/readyz` soon responds with 200.
    pub(crate) async fn is_ready(self, machine: &'static Machine) -> bool {
        timeout(self.0.scenario.election, self.page(machine, "/readyz")).await.flatten().is_some()
    }

    /// Waits until a new member passes the probe after which an operator goes on. It may be a learner.
    pub(crate) async fn await_ready(self, machine: &'static Machine) {
        let probe =
            || timeout(self.0.scenario.request_timeout(), self.page(machine, "/readyz?exclude=non_learner"));
        while probe().await.flatten().is_none() {
            sleep(20).await;
        }
    }

    /// Waits until a member is ready, and its gauges show no work. No client may be connected.
    pub(crate) async fn await_idle(self, machine: &'static Machine) {
        let is_busy = |line: &&str| GAUGES.iter().any(|name| line.starts_with(name)) && !line.ends_with(" 0");
        loop {
            if self.is_ready(machine).await
                && let Some(page) = self.page(machine, "/metrics").await
            {
                check!(GAUGES[2..].iter().all(|name| page.contains(name)), "a gauge is missing");
                let Some(busy) = page.lines().find(is_busy) else { return };
                note!("{machine} has {busy}");
            }
            sleep(self.0.scenario.election).await;
        }
    }

    /// Reads the members until one responds.
    pub(crate) async fn list(self) -> Vec<Member> {
        loop {
            let machine = self.0.pick(&self.0.machines());
            let request = MemberListRequest { linearizable: true };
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
        let limit = self.recovery_time();
        let done = timeout(self.recovery_time(), work).await;
        done.unwrap_or_else(|| {
            fail(format_args!("no progress: {what} takes more than {limit} ms without a fault"))
        })
    }

    /// Waits until a member has served a write and a linearizable read.
    pub(crate) async fn await_service(self, machine: &'static Machine) {
        let served = async || {
            let mut caller = self.caller(machine);
            caller.put("k0".into(), 0).await?;
            caller.read(keys::all_keys()).await
        };
        while served().await.is_err() {
            sleep(self.0.scenario.heartbeat).await;
        }
    }

    /// Waits until each member serves. No fault may be active.
    pub(crate) async fn settle(self) {
        let serve =
            async |machine| self.in_time(&format!("a call of {machine}"), self.await_service(machine)).await;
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

    pub(crate) fn caller(self, machine: &'static Machine) -> Caller {
        Caller::patient(self.0, "operator", Client::new(self.0, OPERATOR, machine))
    }

    /// Lets a member miss some writes, and reads there. No later write may help it to catch up.
    pub(crate) async fn read_after_snapshot(self) {
        self.in_time("a read after a snapshot", self.read_after_return(25, 0)).await;
        // The leader ends any stream to a member that is two snapshots behind, which would hide a stream that hangs.
        let between = self.0.scenario.snapshot_entries;
        let kept = self.0.scenario.kept_entries.min(10);
        for _ in 0..6 {
            let missed = kept + self.0.number(between..=2 * between);
            let late = self.0.number(0..=2);
            self.in_time("a read after a purge", self.read_after_return(missed - late, late)).await;
        }
    }

    /// Writes `missed` times while a member is down, and `late` times while it starts.
    async fn read_after_return(self, missed: u64, late: u64) {
        let voters = self.0.voters();
        let mut outage = Some(voters[0].take_down(End::Stop).await);
        for number in 0..missed + late {
            outage.take_if(|_| number == missed);
            drop(self.caller(voters[1]).put("k0".into(), 0).await);
        }
        drop(outage);
        while self.caller(voters[0]).read(keys::all_keys()).await.is_err() {
            sleep(self.0.scenario.heartbeat).await;
        }
    }

    /// Compacts at the last put, and waits until each member stores only the live keys.
    pub(crate) async fn compact_all(self) {
        let members = self.0.members();
        let last = self.0.history.get().last();
        let live = self.0.history.get().range(&("a".into(), "z".into()), last).len();
        while members.iter().any(|member| member.state.get().disks.state.changes() != live) {
            drop(self.caller(members[0]).compact_at(last).await);
            sleep(self.0.scenario.election).await;
        }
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
