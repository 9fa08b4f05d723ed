//! The Store service: what this member did in the last hour.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::Method;
use api::etcdrs::v1::{ActivityRequest, ActivityResponse, MemberVersion, Sample};
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{MemberStatus, MemberStatusRequest};
use bytes::Bytes;
use diagnosis::Latency;
use parking_lot::Mutex;

use crate::grpc::{Framed, GrpcMetrics};
use crate::member::MemberState;
use crate::services::caller::Caller;
use crate::services::{GrpcServer, decode, encode};

/// The time that a sample covers.
const INTERVAL: Duration = Duration::from_secs(10);
/// How many samples are kept: enough for an hour.
const SAMPLES_MAX: usize = 360;
/// How long another member may take to tell its version.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The samples of the last hour, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Activity(Mutex<VecDeque<Sample>>);

impl Activity {
    /// Takes samples for as long as the member runs.
    pub(crate) async fn record(self: Arc<Self>, metrics: Arc<GrpcMetrics>, member: Arc<MemberState>) {
        let totals = || [true, false].map(|is_write| call_totals(&metrics, is_write));
        let mut before = totals();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let now = totals();
            let [(writes, write_seconds), (reads, read_seconds)] =
                [0, 1].map(|at| rate_and_mean(now[at].since(before[at])));
            before = now;
            let mut samples = self.0.lock();
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(Sample {
                time: member.clock.unix().as_secs().cast_signed(),
                writes,
                reads,
                write_seconds,
                read_seconds,
                bytes: member.reader.live_bytes().cast_signed(),
            });
        }
    }
}

/// Adds up the finished calls of the KV service that write keys, or those that read them.
pub(crate) fn call_totals(metrics: &GrpcMetrics, is_write: bool) -> Latency {
    let counted = Method::ALL.iter().filter(|method| {
        method.names().0 == Method::Range.names().0 && method.has_keys() && method.is_write() == is_write
    });
    let methods =
        counted.filter_map(|method| metrics.methods().iter().find(|known| known.name() == method.names()));
    methods.fold(Latency::default(), |sum, method| {
        let took = method.took.get();
        Latency { count: sum.count + took.count() as f64, seconds: sum.seconds + took.sum }
    })
}

/// The calls per second of an interval, and their mean duration.
fn rate_and_mean(calls: Latency) -> (f64, f64) {
    (calls.count / INTERVAL.as_secs_f64(), calls.mean().unwrap_or(0.0))
}

pub(crate) async fn activity(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<ActivityRequest>(raw)?;
    let members = server.member.members.list();
    let members =
        futures_util::future::join_all(members.iter().map(|record| version(server, record.id))).await;
    encode::frame(&ActivityResponse {
        header: Some(server.member.header_now()),
        interval: INTERVAL.as_secs().cast_signed(),
        samples: server.activity.0.lock().iter().copied().collect(),
        members,
    })
}

/// Asks a member for its version, which is empty if there is no answer.
async fn version(server: &GrpcServer, id: u64) -> MemberVersion {
    MemberVersion { id, version: member_status(server, id).await.unwrap_or_default().version }
}

/// Asks a member for its status. Returns `None` if it does not respond in time.
pub(crate) async fn member_status(server: &GrpcServer, id: u64) -> Option<MemberStatus> {
    let asked = server.peer_client.ask(id, Request::MemberStatus(MemberStatusRequest {}));
    match tokio::time::timeout(MEMBER_TIMEOUT, asked).await {
        Ok(Ok(Response::MemberStatus(status))) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_calls_per_second_and_their_mean_duration() {
        let before = Latency { count: 10.0, seconds: 1.0 };
        let (rate, mean) = rate_and_mean(Latency { count: 110.0, seconds: 2.0 }.since(before));
        assert!((rate - 10.0).abs() < 1e-9 && (mean - 0.01).abs() < 1e-9, "{rate} {mean}");
        assert_eq!(rate_and_mean(before.since(before)), (0.0, 0.0));
    }
}
