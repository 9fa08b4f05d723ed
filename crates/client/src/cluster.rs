//! Lists and changes the members of the cluster.
//!
//! Changes are not retried when the connection breaks, because they may have taken effect.
//! [`Client::members`] shows whether they did.

use api::MemberId;
use api::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};

use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Client {
    /// Lists the members, sorted by id. The list is linearizable: it needs a quorum.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn members(&self) -> Result<MemberListResponse> {
        self.list_members(true).await
    }

    /// Lists the members as known to the answering member. This works without a leader, but the list may be
    /// outdated.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error).
    pub async fn members_serializable(&self) -> Result<MemberListResponse> {
        self.list_members(false).await
    }

    /// Adds a voting member with these peer URLs. It has no name and no client URLs until it has started.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error), as for all methods below.
    pub async fn member_add<U: Into<String>>(
        &self,
        peer_urls: impl IntoIterator<Item = U>,
    ) -> Result<MemberAddResponse> {
        self.add_member(peer_urls.into_iter().map(Into::into).collect(), false).await
    }

    /// Adds a learner: a member that receives the log but has no vote until it is
    /// [promoted](Self::member_promote).
    pub async fn member_add_as_learner<U: Into<String>>(
        &self,
        peer_urls: impl IntoIterator<Item = U>,
    ) -> Result<MemberAddResponse> {
        self.add_member(peer_urls.into_iter().map(Into::into).collect(), true).await
    }

    async fn add_member(&self, peer_ur_ls: Vec<String>, is_learner: bool) -> Result<MemberAddResponse> {
        unary!(self, Repeat::Unsafe, cluster.member_add(MemberAddRequest { peer_ur_ls, is_learner })).await
    }

    /// Removes a member permanently. It cannot join again with the same id.
    pub async fn member_remove(&self, member: MemberId) -> Result<MemberRemoveResponse> {
        unary!(self, Repeat::Unsafe, cluster.member_remove(MemberRemoveRequest { id: member.get() })).await
    }

    /// Changes the peer URLs of a member.
    pub async fn member_update<U: Into<String>>(
        &self,
        member: MemberId,
        peer_urls: impl IntoIterator<Item = U>,
    ) -> Result<MemberUpdateResponse> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = MemberUpdateRequest { id: member.get(), peer_ur_ls };
        unary!(self, Repeat::Unsafe, cluster.member_update(request)).await
    }

    /// Promotes a learner to a voting member. The server refuses this until the learner has caught up with
    /// the leader.
    pub async fn member_promote(&self, member: MemberId) -> Result<MemberPromoteResponse> {
        unary!(self, Repeat::Unsafe, cluster.member_promote(MemberPromoteRequest { id: member.get() })).await
    }

    async fn list_members(&self, linearizable: bool) -> Result<MemberListResponse> {
        unary!(self, Repeat::Harmless, cluster.member_list(MemberListRequest { linearizable })).await
    }
}
