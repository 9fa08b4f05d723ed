//! Standbys, which etcd does not have.

use api::MemberId;
use api::etcdrs::v1::{
    StandbyChangeResponse, StandbyDetailsRequest, StandbyDetailsResponse, StandbyFenceRequest,
    StandbyFollowRequest, StandbyForgetRequest, StandbyPromoteRequest, StandbyStatusRequest,
    StandbyStatusResponse,
};
use api::etcdserverpb::{AlarmResponse, AlarmType};

use crate::retry::{Repeat, unary};
use crate::{Client, Code, Result};

impl Client {
    /// The role of the cluster, and how far a standby is behind its source.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error), as for all methods below. The code is `Unimplemented` if the server is an etcd.
    pub async fn standby_status(&self, request: StandbyStatusRequest) -> Result<StandbyStatusResponse> {
        unary!(self, Repeat::Harmless, store.standby_status(request)).await
    }

    /// Fences the source of a standby, and lets the standby take its writes. The comparison of the data before that may
    /// take minutes.
    pub async fn standby_promote(&self, request: StandbyPromoteRequest) -> Result<StandbyChangeResponse> {
        unary!(self, Repeat::Unsafe, store.standby_promote(request)).await
    }

    /// Makes the cluster refuse writes, so that a snapshot has all of them.
    pub async fn standby_fence(&self) -> Result<StandbyChangeResponse> {
        unary!(self, Repeat::Unsafe, store.standby_fence(StandbyFenceRequest {})).await
    }

    /// Makes a promoted cluster stop watching and fencing its old source.
    pub async fn standby_forget(&self) -> Result<StandbyChangeResponse> {
        unary!(self, Repeat::Unsafe, store.standby_forget(StandbyForgetRequest::default())).await
    }

    /// The life of the cluster, and the warnings of a standby. Both are empty if the server does not know the call.
    #[doc(hidden)]
    pub async fn standby_details(&self) -> Result<StandbyDetailsResponse> {
        match unary!(self, Repeat::Harmless, store.standby_details(StandbyDetailsRequest::default())).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => Ok(StandbyDetailsResponse::default()),
            result => result,
        }
    }

    /// Like [`disarm`](Self::disarm), but also lifts the fence of a cluster that was promoted. That cluster must not
    /// take writes any more.
    pub async fn force_disarm(&self, member: MemberId, alarm: AlarmType) -> Result<AlarmResponse> {
        match self.disarm(member, alarm).await {
            Err(error) if error.code() == Some(Code::FailedPrecondition) => {
                self.disarm(member, AlarmType::None).await
            }
            result => result,
        }
    }

    /// Makes a fenced cluster the standby of the cluster with these client URLs, or gives a standby other URLs.
    pub async fn standby_follow(&self, source: Vec<String>) -> Result<StandbyChangeResponse> {
        unary!(self, Repeat::Unsafe, store.standby_follow(StandbyFollowRequest { source })).await
    }
}
