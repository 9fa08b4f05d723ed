//! `/health`: checks the alarms, the leader and its commits, and a linearizable read.

use std::sync::Arc;

use http::{Response, StatusCode};

use super::text;
use crate::grpc::Body;
use crate::services::{GrpcServer, ReadScope};

/// The reason if reads may work, but writes do not.
pub(super) const STUCK: &str = "no entries are committed";
/// The reason until the member serves clients.
pub(super) const STARTING: &str = "the member is starting; its log says what it waits for";

pub(super) async fn serve(server: &Arc<GrpcServer>, query: &str) -> Response<Body> {
    let reason = unhealthy(server, query).await;
    let counters = &server.member.counters;
    if reason.is_empty() { &counters.health_successes } else { &counters.health_failures }.add(1);
    answer(&reason)
}

/// Whether only the member's own state has to be readable.
pub(super) fn is_serializable(query: &str) -> bool {
    query.split('&').any(|pair| pair == "serializable=true")
}

/// Returns the response for a healthy member, or for this reason.
pub(super) fn answer(reason: &str) -> Response<Body> {
    if reason.is_empty() {
        return text(StatusCode::OK, r#"{"health":"true","reason":""}"#);
    }
    tracing::warn!(reason, "/health error");
    let body = format!("{}\n", serde_json::json!({ "health": "false", "reason": reason }));
    text(StatusCode::SERVICE_UNAVAILABLE, body)
}

/// Returns why the member is not healthy, or an empty string.
async fn unhealthy(server: &Arc<GrpcServer>, query: &str) -> String {
    let parameters: Vec<(&str, &str)> = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
    let excluded = |alarm: &str| parameters.contains(&("exclude", alarm));
    for alarm in server.standby.alarms() {
        let name = alarm.alarm().as_str_name();
        if !excluded(name) {
            return format!("ALARM {name}");
        }
    }
    if is_serializable(query) {
        return String::new();
    }
    if server.node.leadership().borrow().leader.is_none() {
        return "RAFT NO LEADER".to_owned();
    }
    if let Some(obstacle) = server.member.disk.last().obstacle() {
        return obstacle;
    }
    if let Some(obstacle) = server.member.memory.obstacle().filter(|_| !excluded("NOSPACE")) {
        return obstacle;
    }
    if !server.member.signals.is_ready() {
        return STARTING.to_owned();
    }
    if server.node.is_stuck() {
        return STUCK.to_owned();
    }
    match server.read(ReadScope::Keys).await {
        Ok(()) => String::new(),
        Err(failure) => format!("RANGE ERROR:{}", failure.text),
    }
}
