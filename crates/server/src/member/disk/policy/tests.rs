//! Runs the scripts. Member 1 is a ready voter with the default reserve, and at first alone. Sizes are MiB.
//!
//! Each line changes facts by `NAME=VALUE…` and prints the next decision. A number as the name is another member. `fill`
//! puts a MiB at a time until space is scarce.

use super::*;

const MIB: u64 = 1 << 20;

struct Script {
    facts: Facts,
    decision: Decision,
}

impl Script {
    fn new() -> Self {
        let reserve_max = config::Config::default().disk_reserve_bytes;
        let facts = Facts { reserve_max, id: 1, is_ready: true, is_voter: true, ..Facts::default() };
        Self { facts, decision: Decision::default() }
    }

    fn set_peer(&mut self, id: u64, value: &str) {
        let level = match value {
            "ample" | "learner" => Some(Level::Ample),
            "short" => Some(Level::Short),
            "scarce" => Some(Level::Scarce),
            "absent" => None,
            _ => panic!("unknown level {value}"),
        };
        self.facts.peers.retain(|peer| peer.id != id);
        self.facts.peers.push(Peer { id, is_voter: value != "learner", level });
    }

    fn set(&mut self, name: &str, value: &str) {
        if let Ok(id) = name.parse() {
            return self.set_peer(id, value);
        }
        let facts = &mut self.facts;
        let number = value.parse::<u64>().unwrap();
        let bytes = number.saturating_mul(MIB);
        let is_set = number > 0;
        match name {
            "reserve" => facts.reserve_max = bytes,
            "free" => facts.free = bytes,
            "free-for-log" => facts.free_for_log = Some(bytes),
            "data" => {
                facts.state.total_bytes = bytes;
                facts.live = bytes;
            }
            "live" => facts.live = bytes,
            "unflushed" => facts.state.unflushed_bytes = bytes,
            "unfinished" => facts.unfinished = bytes,
            "log" => facts.log = bytes,
            "rewriting" => facts.is_rewriting = is_set,
            "received" => facts.received = is_set.then_some(bytes),
            "snapshot-missing" => facts.snapshot_missing = bytes,
            "ready" => facts.is_ready = is_set,
            "voter" => facts.is_voter = is_set,
            "leader" => facts.is_leader = is_set,
            "absent-seconds" => facts.absence = is_set.then_some(Duration::from_secs(number)),
            "alarm" => {
                facts.has_alarm = is_set;
                facts.raisers = is_set.then_some(number).into_iter().collect();
            }
            "near-quota" => facts.is_near_quota = is_set,
            _ => panic!("unknown fact {name}"),
        }
    }

    fn run(&mut self, command: &str) -> String {
        if command == "fill" {
            while self.decision.level < Level::Scarce {
                self.facts.free -= MIB;
                self.facts.live += MIB;
                self.facts.state.total_bytes += MIB;
                self.decision = decide(&self.facts, &self.decision);
            }
            return format!(
                "data={} free={}: {}",
                self.facts.live / MIB,
                self.facts.free / MIB,
                self.shown()
            );
        }
        for setting in command.split(' ') {
            let (name, value) = setting.split_once('=').unwrap();
            self.set(name, value);
        }
        self.decision = decide(&self.facts, &self.decision);
        self.shown()
    }

    fn shown(&self) -> String {
        let decision = &self.decision;
        let parts = [
            (true, format!("{:?}", decision.level)),
            (decision.missing > 0, format!("warns of {}", decision.missing.div_ceil(MIB))),
            (decision.spare == UNLIMITED, "admits all".to_owned()),
            (
                decision.log_max.is_some(),
                format!("shrinks the log to {}", decision.log_max.unwrap_or(0) / MIB),
            ),
            (decision.rewrites, "rewrites".to_owned()),
            (decision.pauses_compactions, "pauses".to_owned()),
            (decision.raises, "RAISES".to_owned()),
            (!decision.disarms.is_empty(), format!("DISARMS {:?}", decision.disarms)),
        ];
        let parts: Vec<_> = parts.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
        parts.join(", ") + "\n"
    }
}

#[test]
fn scripts() {
    testing::golden::run(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/disk_policy"), Script::new, Script::run);
}

#[test]
fn checks_slow_down_only_far_from_all_limits() {
    let is_calm = |facts: &str| {
        let mut script = Script::new();
        script.run(&format!("data=100 free=6000 {facts}"));
        script.decision.is_calm
    };
    for calm in ["data=0", "reserve=0", "free-for-log=6000", "2=absent"] {
        assert!(is_calm(calm), "{calm}");
    }
    for urgent in ["free=5000", "free-for-log=5000", "reserve=1000", "alarm=2", "near-quota=1"] {
        assert!(!is_calm(urgent), "{urgent}");
    }
}

/// Regression: the growth between two slow checks counted as the cause of a full disk, and the member refused puts.
#[test]
fn growth_on_a_calm_disk_holds_no_workspace() {
    let level = |free_before: u64| {
        let empty = Facts { reserve_max: 64 << 20, free: free_before, is_ready: true, ..Facts::default() };
        let state = Size { total_bytes: 20 << 20, live_bytes: 20 << 20, unflushed_bytes: 0 };
        let filled = Facts { free: 16 << 20, state, live: 20 << 20, ..empty.clone() };
        decide(&filled, &decide(&empty, &Decision::default())).level
    };
    assert_eq!([8 << 30, 100 << 20].map(level), [Level::Short, Level::Scarce]);
}
