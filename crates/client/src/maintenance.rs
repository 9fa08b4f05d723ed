//! The status and maintenance of single members.
//!
//! Except for alarms, these calls concern the member that answers them. With several endpoints, select one
//! with [`Client::only`] first.

use api::MemberId;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::downgrade_request::DowngradeAction;
use api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use tonic::Streaming;

use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Client {
    /// The member's version, database size, leader and log position.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error), as for all methods below.
    pub async fn status(&self) -> Result<StatusResponse> {
        unary!(self, Repeat::Harmless, maintenance.status(StatusRequest {})).await
    }

    /// A hash of the member's whole database.
    pub async fn hash(&self) -> Result<HashResponse> {
        unary!(self, Repeat::Harmless, maintenance.hash(HashRequest {})).await
    }

    /// A hash of the key-value history up to a revision (0: the current one). Members with the same history
    /// return the same hash.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse> {
        unary!(self, Repeat::Harmless, maintenance.hash_kv(HashKvRequest { revision })).await
    }

    /// Defragments the member's database, to return free space to the file system.
    pub async fn defragment(&self) -> Result<DefragmentResponse> {
        unary!(self, Repeat::Unsafe, maintenance.defragment(DefragmentRequest {})).await
    }

    /// Transfers the leadership to another voting member. Only the leader accepts this request.
    pub async fn move_leader(&self, to: MemberId) -> Result<MoveLeaderResponse> {
        unary!(self, Repeat::Unsafe, maintenance.move_leader(MoveLeaderRequest { target_id: to.get() })).await
    }

    /// Validates, enables or cancels a downgrade of the cluster to an older version.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: impl Into<String>,
    ) -> Result<DowngradeResponse> {
        let request = DowngradeRequest { action: action.into(), version: version.into() };
        unary!(self, Repeat::Unsafe, maintenance.downgrade(request)).await
    }

    /// A snapshot of the member's database: etcd's database file in chunks, followed by its SHA-256 hash.
    pub async fn snapshot(&self) -> Result<SnapshotStream> {
        let call = unary!(self, Repeat::Harmless, maintenance.snapshot(SnapshotRequest {}));
        Ok(SnapshotStream { pieces: call.await? })
    }

    /// Lists all active alarms of the cluster.
    pub async fn alarms(&self) -> Result<AlarmResponse> {
        self.alarm(Repeat::Harmless, AlarmAction::Get, MemberId::default(), AlarmType::None).await
    }

    /// Raises an alarm in the name of a member. The id may be any number.
    pub async fn raise_alarm(&self, member: MemberId, alarm: AlarmType) -> Result<AlarmResponse> {
        self.alarm(Repeat::Unsafe, AlarmAction::Activate, member, alarm).await
    }

    /// Disarms one alarm. The response contains the alarm if it was active.
    pub async fn disarm(&self, member: MemberId, alarm: AlarmType) -> Result<AlarmResponse> {
        self.alarm(Repeat::Unsafe, AlarmAction::Deactivate, member, alarm).await
    }

    /// Disarms all active alarms and returns them. There is no such request in the API: this lists the alarms
    /// and disarms each of them, and the response has no header.
    pub async fn disarm_all(&self) -> Result<AlarmResponse> {
        let mut disarmed: Vec<AlarmMember> = Vec::new();
        for raised in self.alarms().await?.alarms {
            let answer = self.disarm(MemberId::new(raised.member_id), raised.alarm()).await?;
            disarmed.extend(answer.alarms);
        }
        Ok(AlarmResponse { header: None, alarms: disarmed })
    }

    async fn alarm(
        &self,
        repeat: Repeat,
        action: AlarmAction,
        member: MemberId,
        alarm: AlarmType,
    ) -> Result<AlarmResponse> {
        let request = AlarmRequest { action: action.into(), member_id: member.get(), alarm: alarm.into() };
        unary!(self, repeat, maintenance.alarm(request)).await
    }
}

/// The chunks of a [snapshot](Client::snapshot).
#[derive(Debug)]
pub struct SnapshotStream {
    pieces: Streaming<SnapshotResponse>,
}

impl SnapshotStream {
    /// The next chunk; `None` at the end.
    ///
    /// # Errors
    /// The server failed or the connection broke. The chunks received so far are not a complete snapshot.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>> {
        Ok(self.pieces.message().await?)
    }
}
