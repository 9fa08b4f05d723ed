//! The Maintenance service: Status, Alarm, Defragment, Hash, HashKV, MoveLeader, Downgrade.

use std::sync::Arc;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, HashKvRequest, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};
use api::status;
use backend::{Backend, Table};
use bytes::Bytes;
use config::flags::ETCD_VERSION;
use datadir::takeover::Layout;
use state::{Command, Output};

use super::caller::Caller;
use super::{GrpcServer, ReadScope, decode, encode, health, kv};
use crate::cluster::downgrade;
use crate::cluster::peer_client;
use crate::grpc::{Framed, blocking};
use crate::maintenance::rewrite;
use crate::member::MemberState;
use crate::standby::Standby;

pub(super) async fn status(server: &GrpcServer, _: &Caller, raw: &Bytes) -> Framed {
    decode::<StatusRequest>(raw)?;
    let member = &server.member;
    // The applied index is read first, so that it is not greater than the committed index.
    let applied = member.applied.index();
    let raft = server.node.status();
    let size = server.member.backend.get().size()?;
    let live = member.reader.live_bytes();
    let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let mut errors = Vec::new();
    if raft.leader.is_none() {
        errors.push(status::NO_LEADER.text().to_owned());
    }
    errors.extend(server.standby.alarms().iter().map(shown));
    errors.extend(member.memory.obstacle());
    // Tools take any error for an unhealthy member, so the disk is named only beside an alarm.
    if member.alarms.is_raised(AlarmType::Nospace) {
        let check = member.disk.last();
        errors.extend(
            check.full_members().map(|id| format!("etcd-rs: the disk of member {id:x} is nearly full")),
        );
    }
    encode::frame(&StatusResponse {
        header: Some(member.header_now()),
        version: ETCD_VERSION.to_owned(),
        // Clients divide by the size, so it must not be 0.
        db_size: signed(size.total_bytes.max(live).max(1)),
        leader: raft.leader.unwrap_or(0),
        raft_index: raft.committed.map_or(0, |committed| committed.index),
        raft_term: member.applied.term(),
        raft_applied_index: applied,
        errors,
        db_size_in_use: signed(live.max(1)),
        is_learner: member.members.is_learner(),
        storage_version: member.members.version().unwrap_or_default(),
        db_size_quota: member.quota.limit().map_or(-1, signed),
        downgrade_info: Some(downgrade_info(member)),
    })
}

/// Formats an alarm like protobuf's text format, which omits a member ID of 0. An unknown type is printed as
/// a number.
fn shown(alarm: &AlarmMember) -> String {
    let name = AlarmType::try_from(alarm.alarm)
        .map_or_else(|_| alarm.alarm.to_string(), |known| known.as_str_name().to_owned());
    match alarm.member_id {
        0 => format!("alarm:{name}"),
        member => format!("memberID:{member} alarm:{name}"),
    }
}

fn downgrade_info(member: &MemberState) -> DowngradeInfo {
    match member.members.downgrade() {
        Some(target_version) => DowngradeInfo { enabled: true, target_version },
        None => DowngradeInfo::default(),
    }
}

pub(super) async fn downgrade(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: DowngradeRequest = decode(raw)?;
    server.root(caller).await?;
    let timeout = server.limits.request_timeout;
    let response = downgrade::answer(&server.member, &server.node, timeout, &request).await?;
    encode::frame(&response)
}

pub(super) async fn alarm(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: AlarmRequest = decode(raw)?;
    if request.action != i32::from(AlarmAction::Get) {
        server.root(caller).await?;
    }
    let request = Standby::admit_alarm(request)?;
    match server.member.proposals.propose(caller.command(Command::alarm(&request))).await? {
        Output::Alarms { revision, mut alarms } => {
            alarms.extend(Box::pin(server.standby.forward_alarm(&request)).await?);
            let header = Some(server.member.header(revision));
            encode::frame(&AlarmResponse { header, alarms })
        }
        other => Err(kv::mismatched(&other)),
    }
}

/// Rewrites all tables without deleted data. Unlike in etcd, other requests are served meanwhile.
pub(super) async fn defragment(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<DefragmentRequest>(raw)?;
    tracing::info!("starting defragment");
    let member = Arc::clone(&server.member);
    // A call that waits for its turn must not occupy a thread.
    let rewriting = Arc::clone(&member.disk.rewriting).lock_owned().await;
    Box::pin(remove_old_copies(server)).await;
    let work = blocking(server.member.host, move || rewrite::tables(&member, rewriting));
    let work = server.member.clock.time(&server.member.counters.times.defrags, work);
    let done = if server.config.stop_grpc_service_on_defrag {
        health::while_not_serving(&server.health, work).await
    } else {
        work.await
    };
    if !done?? {
        tracing::warn!(
            "the disk lacks the space to defragment; delete more keys and compact, or free disk space"
        );
        return Err(status::NO_SPACE.into());
    }
    tracing::info!("finished defragment");
    encode::frame(&DefragmentResponse { header: None })
}

/// As in etcd, a deleted and compacted secret must be in no database after a defragmentation.
async fn remove_old_copies(server: &GrpcServer) {
    let layout = Layout { data_dir: server.config.data_dir.clone(), wal_dir: server.config.wal_dir.clone() };
    // This member may have to follow a rollback with its conversion, unless a quorum serves as etcd-rs.
    let has_failed_rollback = layout.prepared().is_some() && server.read(ReadScope::Cluster).await.is_ok();
    let remove = move || {
        layout.clear_work();
        if has_failed_rollback {
            layout.discard()?;
        }
        layout.remove_old_copies()
    };
    match blocking(server.member.host, remove).await {
        Ok(Ok(paths)) if !paths.is_empty() => {
            tracing::warn!(?paths, "removed the superseded copies of the data");
        }
        Ok(Err(error)) => tracing::warn!(%error, "cannot remove a superseded copy of the data"),
        Ok(Ok(_)) | Err(_) => {}
    }
}

/// Returns the CRC-32C of all records in all tables except the one with the applied position.
pub(super) async fn hash(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<HashRequest>(raw)?;
    let backend = server.member.backend.get();
    let work = server.member.hash(move || hash_tables(&*backend));
    let hash = server.member.clock.time(&server.member.counters.times.hashes, work).await;
    let hash = hash.map_err(|_| status::STOPPED)??;
    encode::frame(&HashResponse { header: Some(server.member.header_now()), hash })
}

fn hash_tables(backend: &dyn Backend) -> backend::Result<u32> {
    let view = backend.read()?;
    let mut hash = 0;
    for table in Table::ALL.iter().filter(|table| **table != Table::Meta) {
        hash = crc32c::crc32c_append(hash, table.name().as_bytes());
        let mut records = view.scan(*table, &[], None)?;
        while let Some((key, value)) = records.next()? {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
        }
    }
    Ok(hash)
}

pub(super) async fn hash_kv(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request: HashKvRequest = decode(raw)?;
    let work = peer_client::hash_kv(&server.member, &request);
    encode::frame(&server.member.clock.time(&server.member.counters.times.revision_hashes, work).await?)
}

pub(super) async fn move_leader(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request: MoveLeaderRequest = decode(raw)?;
    server.membership.move_leader(request.target_id).await?;
    encode::frame(&MoveLeaderResponse { header: None })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use crate::{Config, Server};

    /// An incomplete JSON object started a defragmentation, because methods without request fields did not
    /// decode the request.
    #[tokio::test(flavor = "multi_thread")]
    async fn requests_without_fields_are_decoded_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        let address = server.client_addresses()[0];
        for path in [
            "maintenance/defragment",
            "maintenance/hash",
            "maintenance/status",
            "lease/leases",
            "auth/status",
            "auth/user/list",
            "auth/role/list",
        ] {
            let mut connection = TcpStream::connect(address).await.unwrap();
            let head =
                format!("POST /v3/{path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 1");
            connection.write_all(format!("{head}\r\n\r\n{{").as_bytes()).await.unwrap();
            let mut answer = String::new();
            connection.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 400 "), "{path}: {answer}");
        }
        server.shutdown().await.unwrap();
    }
}
