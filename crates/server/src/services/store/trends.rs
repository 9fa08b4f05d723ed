//! Turns the member's totals into recent values, and logs a slow disk and expiring certificates.
//!
//! A thousand fast fsyncs would hide the few slow ones that follow them. So a mean covers the shortest time that has
//! enough events: seconds on a busy member, and up to a minute on a quiet one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use diagnosis::{
    Check, CpuTime, ELECTIONS_WINDOW, Fsyncs, Latency, MemberFacts, STALL_SECONDS, Share, Watchers,
};
use parking_lot::Mutex;
use raftlog::{Histogram, Node};
use resources::cgroup;

use super::activity::call_totals;
use super::cpu_meter::{CpuMeter, Times};
use crate::grpc::GrpcMetrics;
use crate::grpc::metrics::CODES;
use crate::member::MemberState;
use crate::transport::security::Security;

/// The time between two samples, and the shortest time that a value covers.
const INTERVAL: Duration = Duration::from_secs(5);
/// The longest time that a mean covers.
const WINDOW: Duration = Duration::from_secs(60);
const EVENTS_MIN: f64 = 5.0;
/// The watch hub may wait for a disk.
const HUB_TIMEOUT: Duration = Duration::from_millis(500);
/// The checks whose warnings are logged, with the message and the time until it is repeated.
const LOGGED: [(Check, &str, Duration); 2] = [
    (Check::Fsync, "slow disk", WINDOW),
    (Check::Certificates, "certificate needs renewal", Duration::from_secs(3600)),
];

pub(crate) struct Trends {
    member: Arc<MemberState>,
    node: Node,
    metrics: Arc<GrpcMetrics>,
    security: Security,
    cpu: Mutex<CpuMeter>,
    /// Oldest first.
    samples: Mutex<VecDeque<TrendSample>>,
}

#[derive(Clone, Debug, Default)]
struct TrendSample {
    at: Duration,
    fsyncs: Latency,
    stalls: u64,
    writes: Latency,
    reads: Latency,
    /// The calls that count, by their gRPC code.
    results: [u64; CODES.len()],
    round_trips: BTreeMap<u64, Latency>,
    disconnects: BTreeMap<u64, u64>,
    elections: u64,
    throttling: Vec<[usize; 2]>,
    cpu: Option<Times>,
    watches: Option<watch::Stats>,
    rejections: (u64, String),
}

impl Trends {
    pub(crate) fn new(
        member: Arc<MemberState>,
        node: Node,
        metrics: Arc<GrpcMetrics>,
        security: Security,
    ) -> Self {
        Self { member, node, metrics, security, cpu: Mutex::default(), samples: Mutex::default() }
    }

    /// Takes samples for as long as the member runs.
    pub(crate) async fn record(self: Arc<Self>) {
        let mut quiet_until = [Duration::ZERO; LOGGED.len()];
        loop {
            let now = self.sample().await;
            let facts =
                MemberFacts { certificates: Some(self.security.certificates()), ..self.facts_at(&now) };
            for ((check, message, pause), quiet_until) in LOGGED.iter().zip(&mut quiet_until) {
                if now.at >= *quiet_until {
                    for finding in diagnosis::problems(*check, &facts) {
                        tracing::warn!(finding = finding.text, action = finding.action, "{message}");
                        *quiet_until = now.at + *pause;
                    }
                }
            }
            self.samples.lock().retain(|sample| sample.at + ELECTIONS_WINDOW > now.at);
            self.samples.lock().push_back(now);
            self.member.clock.tick(INTERVAL).await;
        }
    }

    /// The facts that need the time or earlier samples.
    pub(crate) async fn facts(&self) -> MemberFacts {
        self.facts_at(&self.sample().await)
    }

    fn facts_at(&self, now: &TrendSample) -> MemberFacts {
        let syncing = self.node.syncing_for().unwrap_or_default();
        let unix = self.member.clock.unix().as_secs().cast_signed();
        MemberFacts {
            now: unix,
            client_certificates: diagnosis::Certificate::of_clients(self.security.client_validities(), unix),
            uptime_seconds: now.at.as_secs_f64(),
            ..recent(self.samples.lock().make_contiguous(), now, syncing)
        }
    }

    async fn sample(&self) -> TrendSample {
        let watches = tokio::time::timeout(HUB_TIMEOUT, self.member.watches.stats()).await;
        let log = self.node.metrics();
        let latency =
            |histogram: &Histogram| Latency { count: histogram.count() as f64, seconds: histogram.sum };
        let short = log.fsync.bounds.partition_point(|bound| *bound <= STALL_SECONDS);
        let is_real = !self.member.host.is_simulated();
        let counted =
            || self.metrics.methods().iter().filter(|method| diagnosis::is_counted(method.name().1));
        TrendSample {
            at: self.member.clock.now(),
            fsyncs: latency(&log.fsync),
            stalls: log.fsync.counts[short..].iter().sum(),
            writes: call_totals(&self.metrics, true),
            reads: call_totals(&self.metrics, false),
            results: std::array::from_fn(|code| counted().map(|method| method.handled[code].get()).sum()),
            disconnects: log.peers.iter().map(|(id, peer)| (*id, peer.disconnects)).collect(),
            round_trips: log.peers.iter().map(|(id, peer)| (*id, latency(&peer.round_trips))).collect(),
            // Learning of the first leader is no election.
            elections: log.leader_changes.saturating_sub(1),
            throttling: cgroup::throttling(|path| is_real.then(|| std::fs::read_to_string(path).ok())?),
            cpu: is_real.then(|| self.cpu.lock().read()).flatten(),
            watches: watches.ok().flatten(),
            rejections: self.security.client.as_deref().map(tls::Acceptor::rejections).unwrap_or_default(),
        }
    }
}

fn recent(samples: &[TrendSample], now: &TrendSample, syncing: Duration) -> MemberFacts {
    let first = samples.first().unwrap_or(now);
    let ago = |age: Duration| samples.iter().rfind(|sample| sample.at + age <= now.at).unwrap_or(first);
    let previous = ago(INTERVAL);
    let oldest = ago(WINDOW);
    let latency = |of: &dyn Fn(&TrendSample) -> Latency| {
        let starts = samples.iter().rev().filter(|sample| (oldest.at..=previous.at).contains(&sample.at));
        let enough = starts.map(|start| of(now).since(of(start))).find(|recent| recent.count >= EVENTS_MIN);
        enough.unwrap_or_else(|| of(now).since(of(oldest)))
    };
    let round_trip = |id: &u64| {
        let trips = latency(&|sample| sample.round_trips.get(id).copied().unwrap_or_default());
        // The first one includes the handshake.
        Some((*id, trips.mean().filter(|_| trips.count >= EVENTS_MIN)?))
    };
    let throttled = now.throttling.iter().zip(&previous.throttling);
    let throttled = throttled.map(|(now, before)| [0, 1].map(|at| now[at].saturating_sub(before[at]))).max();
    let seconds = now.at.saturating_sub(previous.at).as_secs_f64();
    let cpu = now.cpu.zip(previous.cpu).filter(|_| seconds >= 1.0).map(|(now, before)| {
        let [running, waiting] = [0, 1].map(|at| now[at].saturating_sub(before[at]) as f64 / 1e9 / seconds);
        CpuTime { running, waiting: Some(waiting), cores: 0.0 }
    });
    let results =
        now.results.iter().zip(previous.results).map(|(now, before)| now.saturating_sub(before) as f64);
    let disconnects =
        |(id, all): (&u64, &u64)| (*id, all.saturating_sub(*first.disconnects.get(id).unwrap_or(&0)) as f64);
    let slow_watchers = |sample: &TrendSample| sample.watches.map(|stats| stats.slow);
    MemberFacts {
        fsyncs: Some(Fsyncs {
            latency: latency(&|sample| sample.fsyncs),
            stalls: now.stalls.saturating_sub(oldest.stalls) as f64,
            current_seconds: syncing.as_secs_f64(),
        }),
        writes: Some(latency(&|sample| sample.writes)),
        reads: Some(latency(&|sample| sample.reads)),
        results: Some(
            CODES.map(str::to_owned).into_iter().zip(results).filter(|(_, calls)| *calls > 0.0).collect(),
        ),
        disconnects: now.disconnects.iter().map(disconnects).collect(),
        cpu,
        rejections: Some((
            now.rejections.0.saturating_sub(oldest.rejections.0) as f64,
            now.rejections.1.clone(),
        )),
        watchers: now.watches.map(|stats| Watchers {
            count: stats.watchers as f64,
            streams: stats.streams as f64,
            compacted: previous
                .watches
                .map(|before| stats.compacted_total.saturating_sub(before.compacted_total) as f64),
        }),
        round_trips: now.round_trips.keys().filter_map(round_trip).collect(),
        elections: Some(now.elections.saturating_sub(first.elections) as f64),
        throttling: throttled.map(|[throttled, all]| Share { used: throttled as f64, limit: all as f64 }),
        // A watcher that catches up is slow for a moment.
        slow_watchers: slow_watchers(now)
            .map(|slow| slow.min(slow_watchers(previous).unwrap_or(slow)) as f64),
        ..MemberFacts::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mean in milliseconds after some phases: the intervals of each, their fsyncs, and the milliseconds of those.
    fn mean_after(phases: &[(usize, f64, f64)]) -> Option<f64> {
        let mut samples = Vec::new();
        let mut now = TrendSample::default();
        for (_, count, millis) in phases.iter().flat_map(|phase| std::iter::repeat_n(phase, phase.0)) {
            samples.push(now.clone());
            now.at += INTERVAL;
            now.fsyncs.count += count;
            now.fsyncs.seconds += count * millis / 1000.0;
        }
        Some((recent(&samples, &now, Duration::ZERO).fsyncs?.latency.mean()? * 1000.0).round())
    }

    #[test]
    fn a_mean_covers_the_last_events_of_the_last_minute() {
        assert_eq!(mean_after(&[(100, 5000.0, 1.0), (1, 14.0, 350.0)]), Some(350.0));
        assert_eq!(mean_after(&[(100, 14.0, 350.0), (1, 5.0, 1.0)]), Some(1.0));
        assert_eq!(mean_after(&[(1, 1.0, 350.0), (11, 0.0, 0.0)]), Some(350.0));
        assert_eq!(mean_after(&[(1, 1.0, 350.0), (12, 0.0, 0.0)]), None);
        assert_eq!(mean_after(&[]), None);
    }
}
