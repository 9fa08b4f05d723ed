//! The role of the cluster, and the metrics of a standby.

use api::etcdrs::v1::standby_status_response::Role;

use super::page::Page;
use crate::services::GrpcServer;
use crate::services::store::standby;

pub(super) fn write(page: &mut Page, server: &GrpcServer) {
    let status = standby::known_status(server);
    let role = status.role().as_str_name().to_ascii_lowercase();
    page.labelled(
        "etcd_rs_standby_role",
        "Role of the cluster, as `standby status` shows it.",
        "role",
        &role,
    );
    page.gauge(
        "etcd_rs_standby_lag_seconds",
        "Time that this member needs to reach a revision of the source.",
        status.lag_seconds,
    );
    page.gauge(
        "etcd_rs_standby_fence_breached",
        "Whether the old source of this cluster still runs, and has lost its fence or taken writes.",
        usize::from(server.standby.breach().is_some()),
    );
    if [Role::Primary, Role::Fenced].contains(&status.role()) {
        return;
    }
    page.gauge(
        "etcd_rs_standby_source_revision",
        "Last revision that this member has seen at the source.",
        status.source_revision,
    );
    page.gauge(
        "etcd_rs_standby_compared_timestamp_seconds",
        "When the data was last found equal to that of the source.",
        status.compared_time,
    );
    page.gauge(
        "etcd_rs_standby_obstacles",
        "Obstacles to a promotion that this member knows without a call.",
        status.obstacles.len(),
    );
}
