//! Derives the facts of an etcd from two scrapes of `/metrics`.

use std::collections::BTreeMap;
use std::num::ParseFloatError;

use crate::facts::{
    Check, CpuTime, DiskSpace, ELECTIONS_WINDOW, Fsyncs, History, Latency, Replication, STALL_SECONDS, Share,
    SurveyedMember, Watchers, is_counted,
};

const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds";
const ROUND_TRIP: &str = "etcd_network_peer_round_trip_time_seconds";
const START: &str = "process_start_time_seconds";

/// A page in Prometheus' text format.
#[derive(Clone, Debug, Default)]
pub struct Scrape {
    /// For each name, the text of the labels and the value of its series.
    series: BTreeMap<String, Vec<(String, f64)>>,
    /// The names with a value that is no number.
    invalid: BTreeMap<String, ParseFloatError>,
}

impl Scrape {
    /// Skips each line that is not a sample.
    #[must_use]
    pub fn parse(page: &str) -> Self {
        let mut scrape = Self::default();
        for (series, value) in
            page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
        {
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            match value.parse() {
                Ok(value) => {
                    scrape.series.entry(name.to_owned()).or_default().push((labels.to_owned(), value));
                }
                Err(error) => _ = scrape.invalid.insert(name.to_owned(), error),
            }
        }
        scrape
    }

    /// The first value of a metric, or why it is no number. Returns `None` if the page lacks the metric.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<Result<f64, ParseFloatError>> {
        self.get(name).map(Ok).or_else(|| self.invalid.get(name).cloned().map(Err))
    }

    /// The member that has served the page.
    #[must_use]
    pub fn member_id(&self) -> Option<u64> {
        self.by_id("etcd_server_id", "server_id").into_keys().next()
    }

    /// When the process has started, in seconds since 1970.
    #[must_use]
    pub fn started(&self) -> Option<f64> {
        self.get(START)
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<f64> {
        self.get("etcd_server_proposals_applied_total")
    }

    /// How often the member has lost each peer since its start.
    #[must_use]
    pub fn disconnects(&self) -> BTreeMap<u64, f64> {
        self.by_id("etcd_network_disconnected_peers_total", "Remote")
    }

    /// Whether a peer has sent a message since an earlier scrape.
    #[must_use]
    pub fn has_heard(&self, before: &Self, peer: u64) -> bool {
        let received =
            |scrape: &Self| scrape.by_id("etcd_network_peer_received_bytes_total", "From").remove(&peer);
        received(self) > received(before)
    }

    fn get(&self, name: &str) -> Option<f64> {
        Some(self.series.get(name)?.first()?.1)
    }

    /// Each series with the value of one label.
    fn by<'a>(&'a self, name: &str, label: &'a str) -> impl Iterator<Item = (&'a str, f64)> + use<'a> {
        let series = self.series.get(name).into_iter().flatten();
        series.filter_map(move |(labels, value)| Some((label_value(labels, label)?, *value)))
    }

    fn by_id(&self, name: &str, label: &str) -> BTreeMap<u64, f64> {
        self.by(name, label)
            .filter_map(|(id, value)| Some((u64::from_str_radix(id, 16).ok()?, value)))
            .collect()
    }

    /// The sum of the series whose label has one of these values.
    fn sum(&self, name: &str, label: &str, values: &[&str]) -> Option<f64> {
        self.by(name, label)
            .filter(|(text, _)| values.contains(text))
            .map(|(_, value)| value)
            .reduce(|a, b| a + b)
    }

    /// Sets what this scrape and one of the same member from `seconds` before say. The time in its facts must be set.
    pub fn describe(&self, before: &Self, seconds: f64, member: &mut SurveyedMember) {
        let ours = self.by("etcd_rs_build_info", "version").map(|(version, _)| format!("etcd-rs {version}"));
        let theirs =
            self.by("etcd_server_version", "server_version").map(|(version, _)| format!("etcd {version}"));
        member.version = ours.chain(theirs).next().or(member.version.take());
        member.facts.uptime_seconds = self.get(START).map_or(0.0, |start| member.facts.now as f64 - start);
        self.describe_state(member);
        // The totals of a restarted member begin again.
        if self.get(START).zip(before.get(START)).is_none_or(|(now, before)| now - before < 2.0) {
            self.describe_changes(before, member);
            self.describe_load(before, seconds, member);
        }
    }

    fn describe_state(&self, member: &mut SurveyedMember) {
        let share = |used: Option<f64>, limit: Option<f64>| Some(Share { used: used?, limit: limit? });
        let facts = &mut member.facts;
        let quota = self.get("etcd_server_quota_backend_bytes");
        if self.get("etcd_server_has_leader") == Some(0.0) {
            facts.leader = Some(0);
        }
        facts.links = self
            .by_id("etcd_network_active_peers", "Remote")
            .into_iter()
            .map(|(id, up)| (id, up > 0.0))
            .collect();
        let [size, in_use] =
            ["", "_in_use"].map(|part| self.get(&format!("etcd_mvcc_db_total_size{part}_in_bytes")));
        facts.quota = share(size, quota);
        facts.fragmented = size.zip(in_use).map_or(0.0, |(size, in_use)| size - in_use);
        facts.fullest_prefix =
            self.by("etcd_rs_quota_fullest_ratio", "resource").map(|(_, ratio)| ratio).fold(0.0, f64::max);
        facts.limits.extend(quota.map(|quota| ("--quota-backend-bytes".to_owned(), quota)));
        member.gaps.insert(Check::Limits, "the member reports only its quota".to_owned());
        facts.files = share(self.get("process_open_fds"), self.get("process_max_fds"));
        let [used, budget] = ["used", "budget"]
            .map(|kind| self.sum(&format!("etcd_rs_memory_{kind}_bytes"), "part", &["keys"]));
        facts.memory = share(used, budget);
        facts.disk = self.disk();
        facts.history = self.history();
        facts.replication = Some(Replication {
            lag_seconds: self.get("etcd_rs_standby_lag_seconds").unwrap_or(0.0),
            has_stopped: self.sum("etcd_rs_standby_role", "role", &["stopped"]).is_some(),
            is_breached: self.get("etcd_rs_standby_fence_breached").is_some_and(|breached| breached > 0.0),
        });
        if facts.uptime_seconds <= ELECTIONS_WINDOW.as_secs_f64() && self.get(START).is_some() {
            facts.disconnects = self.disconnects();
        }
    }

    fn disk(&self) -> Option<DiskSpace> {
        Some(DiskSpace {
            free: self.get("etcd_rs_disk_free_bytes")?,
            missing: self.get("etcd_rs_disk_missing_bytes")?,
            snapshot_missing: self.get("etcd_rs_snapshot_missing_bytes")?,
            is_full: self.get("etcd_rs_disk_full")? > 0.0,
        })
    }

    fn history(&self) -> Option<History> {
        Some(History {
            revision: self.get("etcd_debugging_mvcc_current_revision")?,
            compact_revision: self.get("etcd_debugging_mvcc_compact_revision")?,
            keys: self.get("etcd_debugging_mvcc_keys_total")?,
            compacted_at: self.get("etcd_debugging_mvcc_db_compaction_last")?,
            is_automatic: false,
            may_be_automatic: true,
        })
    }

    fn describe_load(&self, before: &Self, seconds: f64, member: &mut SurveyedMember) {
        let facts = &mut member.facts;
        let cpu = "process_cpu_seconds_total";
        facts.cpu = self.get(cpu).zip(before.get(cpu)).map(|(now, before)| CpuTime {
            running: (now - before) / seconds,
            waiting: None,
            cores: self.get("go_sched_gomaxprocs_threads").unwrap_or(0.0),
        });
        let [count, streams] =
            ["watcher", "watch_stream"].map(|what| self.get(&format!("etcd_debugging_mvcc_{what}_total")));
        facts.watchers =
            count.zip(streams).map(|(count, streams)| Watchers { count, streams, compacted: None });
        let [granted, revoked] =
            ["granted", "revoked"].map(|how| self.get(&format!("etcd_debugging_lease_{how}_total")));
        facts.leases = granted.zip(revoked).map(|(granted, revoked)| granted - revoked);
        let mut results = self.results();
        let earlier = before.results();
        for (code, calls) in &mut results {
            *calls -= earlier.get(code).unwrap_or(&0.0);
        }
        facts.results = (!results.is_empty()).then_some(results);
    }

    /// The finished calls that count, by their code.
    fn results(&self) -> BTreeMap<String, f64> {
        let mut results = BTreeMap::new();
        for (labels, calls) in self.series.get("grpc_server_handled_total").into_iter().flatten() {
            if let Some(code) = label_value(labels, "grpc_code")
                && label_value(labels, "grpc_method").is_some_and(is_counted)
            {
                *results.entry(code.to_owned()).or_default() += calls;
            }
        }
        results
    }

    fn describe_changes(&self, before: &Self, member: &mut SurveyedMember) {
        let latency = |name: &str, read: &dyn Fn(&Self, &str) -> Option<f64>| {
            let total = |scrape| {
                Some(Latency {
                    count: read(scrape, &format!("{name}_count"))?,
                    seconds: read(scrape, &format!("{name}_sum"))?,
                })
            };
            Some(total(self)?.since(total(before).unwrap_or_default()))
        };
        let facts = &mut member.facts;
        let short =
            |scrape: &Self| scrape.sum(&format!("{FSYNC}_bucket"), "le", &[&STALL_SECONDS.to_string()]);
        facts.fsyncs = latency(FSYNC, &Self::get).and_then(|latency| {
            Some(Fsyncs {
                latency,
                stalls: latency.count - (short(self)? - short(before)?),
                current_seconds: 0.0,
            })
        });
        // The first histogram needs `--metrics=extensive`, and the second etcd 3.7.
        let calls = |methods: &[&str]| {
            [
                ("grpc_server_handling_seconds", "grpc_method"),
                ("etcd_server_request_duration_seconds", "type"),
            ]
            .into_iter()
            .find_map(|(name, label)| latency(name, &|scrape, name| scrape.sum(name, label, methods)))
        };
        facts.writes = calls(&["Put", "Txn", "DeleteRange"]);
        facts.reads = calls(&["Range"]).or_else(|| {
            latency("etcd_server_range_duration_seconds", &|scrape, name| {
                scrape.sum(name, "success", &["true", "false"])
            })
        });
        let round_trip = |id: &u64| {
            Some((*id, latency(ROUND_TRIP, &|scrape, name| scrape.by_id(name, "To").remove(id))?.mean()?))
        };
        facts.round_trips = facts.links.keys().filter_map(round_trip).collect();
        let both = |name| self.get(name).zip(before.get(name));
        facts.slow_watchers =
            both("etcd_debugging_mvcc_slow_watcher_total").map(|(now, before)| now.min(before));
        let Some((changes, earlier)) = both("etcd_server_leader_changes_seen_total") else { return };
        // Learning of the first leader is no election.
        let all = changes - 1.0;
        if all <= 3.0 || self.get(START).is_some() && facts.uptime_seconds <= ELECTIONS_WINDOW.as_secs_f64() {
            facts.elections = Some(all);
        } else {
            facts.elections = Some(changes - earlier);
            let why =
                format!("the member saw {all:.0} leader changes since its start, and does not tell when");
            member.gaps.insert(Check::Elections, why);
        }
    }
}

/// The labels that are read here have no commas.
fn label_value<'a>(labels: &'a str, label: &str) -> Option<&'a str> {
    let text = labels.split(',').find_map(|pair| pair.strip_prefix(label)?.strip_prefix("=\""))?;
    Some(text.split_once('"')?.0)
}
