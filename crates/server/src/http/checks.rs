//! `/livez` and `/readyz`: whether a member must be restarted, and whether it can serve requests.
//!
//! Each endpoint runs several checks, which also have their own paths, such as `/readyz/non_learner`. The
//! response is `200 ok` if all succeed. `?verbose` lists the checks, and so does a failure. `?exclude=NAME`
//! skips one.

use std::sync::Arc;

use api::etcdserverpb::AlarmType;
use http::{Response, StatusCode};

use super::{not_found, text};
use crate::grpc::Body;
use crate::member::counters::{CHECKS_LEN, CheckResults, Outcomes};
use crate::services::{GrpcServer, ReadScope};

/// A check and its endpoint.
struct Check {
    probe: &'static str,
    name: &'static str,
    kind: CheckKind,
}

enum CheckKind {
    /// There is no CORRUPT alarm.
    DataCorruption,
    /// The member can serve a serializable read.
    SerializableRead,
    /// The member can serve a linearizable read, and its leader commits. In etcd a disk that hangs stops both.
    LinearizableRead,
    /// The member is a voter or an observer.
    NonLearner,
}

const CHECKS: [Check; CHECKS_LEN] = [
    Check { probe: "livez", name: "serializable_read", kind: CheckKind::SerializableRead },
    Check { probe: "readyz", name: "data_corruption", kind: CheckKind::DataCorruption },
    Check { probe: "readyz", name: "serializable_read", kind: CheckKind::SerializableRead },
    Check { probe: "readyz", name: "linearizable_read", kind: CheckKind::LinearizableRead },
    Check { probe: "readyz", name: "non_learner", kind: CheckKind::NonLearner },
];

/// Returns each check with its results, for `/metrics`.
pub(super) fn outcomes(
    checked: &CheckResults,
) -> impl Iterator<Item = (&'static str, &'static str, Outcomes)> {
    let outcomes = *checked.lock();
    CHECKS.iter().zip(outcomes).map(|(check, outcomes)| (check.probe, check.name, outcomes))
}

/// Whether the path belongs to an endpoint or a single check.
pub(super) fn is_known(path: &str) -> bool {
    CHECKS.iter().any(|check| check.is_at(path))
}

impl Check {
    fn is_at(&self, path: &str) -> bool {
        let Some(rest) = path.strip_prefix('/').and_then(|path| path.strip_prefix(self.probe)) else {
            return false;
        };
        rest.is_empty() || rest.strip_prefix('/') == Some(self.name)
    }

    async fn failure(&self, server: &GrpcServer) -> Option<String> {
        let member = &server.member;
        let obstacle = member.disk.last().obstacle();
        match self.kind {
            CheckKind::LinearizableRead if obstacle.is_some() => obstacle,
            _ if self.probe == "readyz" && !member.signals.is_ready() => {
                Some(super::health::STARTING.to_owned())
            }
            CheckKind::DataCorruption => server
                .standby
                .alarms()
                .iter()
                .any(|alarm| alarm.alarm() == AlarmType::Corrupt)
                .then(|| "alarm activated: CORRUPT".to_owned()),
            // The index is in memory, so this cannot fail while the member runs.
            CheckKind::SerializableRead => None,
            CheckKind::LinearizableRead if server.node.is_stuck() => Some(super::health::STUCK.to_owned()),
            CheckKind::LinearizableRead => {
                server.read(ReadScope::Keys).await.err().map(|failure| failure.text.into_owned())
            }
            CheckKind::NonLearner => {
                member.refuses_as_learner().then(|| "not supported for learner".to_owned())
            }
        }
    }
}

pub(super) async fn serve(server: &Arc<GrpcServer>, path: &str, query: &str) -> Response<Body> {
    let excluded: Vec<&str> = query.split('&').filter_map(|pair| pair.strip_prefix("exclude=")).collect();
    let mut lines = String::new();
    let mut failed = Vec::new();
    let mut known = Vec::new();
    for (at, check) in CHECKS.iter().enumerate().filter(|(_, check)| check.is_at(path)) {
        known.push(check.name);
        if excluded.contains(&check.name) {
            continue;
        }
        let failure = check.failure(server).await;
        count(&server.member.counters.checked, at, failure.is_none());
        match failure {
            None => lines.push_str(&format!("[+]{} ok\n", check.name)),
            Some(why) => {
                lines.push_str(&format!("[-]{} failed: {why}\n", check.name));
                failed.push(format!("{}: {why}", check.name));
            }
        }
    }
    if known.is_empty() {
        return not_found();
    }
    if excluded.iter().any(|name| !known.contains(name)) {
        tracing::warn!(path, excluded = excluded.join(","), "some health checks cannot be excluded");
    }
    if !failed.is_empty() {
        tracing::error!(path, reason = failed.join(", "), status_code = 503, "Health check error");
        return text(StatusCode::SERVICE_UNAVAILABLE, lines + "\n");
    }
    let is_verbose = query.split('&').any(|pair| pair.split('=').next() == Some("verbose"));
    text(StatusCode::OK, if is_verbose { lines + "ok\n" } else { "ok\n".to_owned() })
}

fn count(checked: &CheckResults, at: usize, is_well: bool) {
    let mut checked = checked.lock();
    let outcomes = &mut checked[at];
    outcomes.was_well = Some(is_well);
    if is_well {
        outcomes.successes += 1;
    } else {
        outcomes.errors += 1;
    }
}
