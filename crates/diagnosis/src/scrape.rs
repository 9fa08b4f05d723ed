//! Derives the facts of an etcd, or of an older etcd-rs, from two scrapes of `/metrics`.

use std::collections::BTreeMap;

use crate::facts::{
    Check, DiskSpace, ELECTIONS_WINDOW, Fsyncs, History, Latency, STALL_SECONDS, Share, SurveyedMember,
};

const FSYNC: &str = "etcd_disk_wal_fsync_duration_seconds";
const ROUND_TRIP: &str = "etcd_network_peer_round_trip_time_seconds";
const START: &str = "process_start_time_seconds";

/// A page in Prometheus' text format: for each name, the text of the labels and the value of its series.
#[derive(Clone, Debug, Default)]
pub struct Scrape(BTreeMap<String, Vec<(String, f64)>>);

impl Scrape {
    /// Skips each line that is not a sample.
    #[must_use]
    pub fn parse(page: &str) -> Self {
        let mut scrape = Self::default();
        for (series, value) in
            page.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
        {
            if let Ok(value) = value.parse() {
                let (name, labels) = series.split_once('{').unwrap_or((series, ""));
                scrape.0.entry(name.to_owned()).or_default().push((labels.to_owned(), value));
            }
        }
        scrape
    }

    /// The member that has served the page.
    #[must_use]
    pub fn member_id(&self) -> Option<u64> {
        self.by_id("etcd_server_id", "server_id").into_keys().next()
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<f64> {
        self.get("etcd_server_proposals_applied_total")
    }

    /// Whether a peer has sent a message since an earlier scrape.
    #[must_use]
    pub fn has_heard(&self, before: &Self, peer: u64) -> bool {
        let received =
            |scrape: &Self| scrape.by_id("etcd_network_peer_received_bytes_total", "From").remove(&peer);
        received(self) > received(before)
    }

    fn get(&self, name: &str) -> Option<f64> {
        Some(self.0.get(name)?.first()?.1)
    }

    /// Each series with the value of one label. The labels that are read here have no commas.
    fn by<'a>(&'a self, name: &str, label: &'a str) -> impl Iterator<Item = (&'a str, f64)> + use<'a> {
        self.0.get(name).into_iter().flatten().filter_map(move |(labels, value)| {
            let text = labels.split(',').find_map(|pair| pair.strip_prefix(label)?.strip_prefix("=\""))?;
            Some((text.split_once('"')?.0, *value))
        })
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

    /// Sets what this scrape and an earlier one of the same member say. The time in its facts must be set.
    pub fn describe(&self, before: &Self, member: &mut SurveyedMember) {
        let ours = self.by("etcd_rs_build_info", "version").map(|(version, _)| format!("etcd-rs {version}"));
        let theirs =
            self.by("etcd_server_version", "server_version").map(|(version, _)| format!("etcd {version}"));
        member.version = ours.chain(theirs).next().or(member.version.take());
        member.facts.uptime_seconds = self.get(START).map_or(0.0, |start| member.facts.now as f64 - start);
        self.describe_state(member);
        // The totals of a restarted member begin again.
        if self.get(START).zip(before.get(START)).is_none_or(|(now, before)| now - before < 2.0) {
            self.describe_changes(before, member);
        }
    }

    fn describe_state(&self, member: &mut SurveyedMember) {
        let share = |used: Option<f64>, limit: Option<f64>| Some(Share { used: used?, limit: limit? });
        let (facts, quota) = (&mut member.facts, self.get("etcd_server_quota_backend_bytes"));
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
        (facts.memory, facts.disk, facts.history) = (share(used, budget), self.disk(), self.history());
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
        })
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
        facts.writes = latency("grpc_server_handling_seconds", &|scrape, name| {
            scrape.sum(name, "grpc_method", &["Put", "Txn", "DeleteRange"])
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
