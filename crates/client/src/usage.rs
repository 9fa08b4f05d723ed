//! What fills the store, what is used most and which builds run, which etcd does not tell.

use api::etcdrs::v1::{
    BuildsRequest, BuildsResponse, CheckClusterRequest, CheckClusterResponse, ClusterLoadResponse,
    LoadResponse, SpaceResponse, TopRequest, TopResponse, UsageRequest, UsageResponse,
};

use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Client {
    /// The number and the size of the keys with a prefix, and of each prefix below it, in pages.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse> {
        unary!(self, Repeat::Harmless, store.usage(request)).await
    }

    /// The keys and prefixes that are read, written and watched most on the member that answers. With several
    /// endpoints, select one with [`only`](Self::only) first.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn top(&self, request: TopRequest) -> Result<TopResponse> {
        unary!(self, Repeat::Harmless, store.top(request)).await
    }

    /// As [`usage`](Self::usage), with the size of the history. The member visits every revision of the prefix.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn space(&self, request: UsageRequest) -> Result<SpaceResponse> {
        unary!(self, Repeat::Harmless, store.space(request)).await
    }

    /// As [`top`](Self::top), with the refused calls and the busiest clients.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn load(&self, request: TopRequest) -> Result<LoadResponse> {
        unary!(self, Repeat::Harmless, store.load(request)).await
    }

    /// As [`load`](Self::load), added up over all members.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub async fn cluster_load(&self, request: TopRequest) -> Result<ClusterLoadResponse> {
        unary!(self, Repeat::Harmless, store.cluster_load(request)).await
    }

    /// What is slow, running out or unsafe on any member. The call takes up to five seconds.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub async fn check_cluster(&self) -> Result<CheckClusterResponse> {
        unary!(self, Repeat::Harmless, store.check_cluster(CheckClusterRequest::default())).await
    }

    /// The version of etcd-rs that the responding member runs, or that each member runs.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). The code is `Unimplemented` if the server is an etcd.
    pub async fn builds(&self, all_members: bool) -> Result<BuildsResponse> {
        unary!(self, Repeat::Harmless, store.builds(BuildsRequest { all_members })).await
    }
}
