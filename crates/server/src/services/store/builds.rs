//! The method Builds of the Store service: the version of etcd-rs that members run.

use std::sync::Arc;

use api::etcdrs::v1::{BuildsRequest, BuildsResponse, MemberBuild};
use bytes::Bytes;
use config::flags::commit;

use super::activity::member_status;
use crate::grpc::Framed;
use crate::services::caller::Caller;
use crate::services::{GrpcServer, decode, encode};

pub(crate) async fn builds(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let BuildsRequest { all_members } = decode(raw)?;
    let ids: Vec<u64> = if all_members {
        server.member.members.list().iter().map(|member| member.id).collect()
    } else {
        vec![server.member.member_id.get()]
    };
    let members = futures_util::future::join_all(ids.into_iter().map(|id| build(server, id))).await;
    encode::frame(&BuildsResponse { header: Some(server.member.header_now()), members })
}

async fn build(server: &GrpcServer, id: u64) -> MemberBuild {
    let told = if id == server.member.member_id.get() {
        Some((env!("CARGO_PKG_VERSION").to_owned(), commit().to_owned()))
    } else {
        member_status(server, id).await.map(|status| (status.etcd_rs_version, status.git_sha))
    };
    let responds = told.is_some();
    let (version, git_sha) = told.unwrap_or_default();
    MemberBuild { id, responds, version, git_sha }
}
