//! A seeded model test. Processes start, die and overlap; objects vanish; clocks jump; the source is restored, wiped or
//! fenced. Each point that `list` or the metric claims must export with the source's hash.
//!
//! `BACKUP_SEED` selects other events. The seed does not fix the timing of the processes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::etcdserverpb::alarm_request::AlarmAction;
use etcd_rs_e2e::random::Source;
use etcd_rs_e2e::{Member, Running, Shell, Target, clock, eventually, free_port, run};

use super::{Backup, Hash, fence, gauge, logs, state};

#[derive(Clone, Copy, Debug)]
enum Event {
    Start,
    Kill,
    Vanish(&'static str),
    Clock(i64),
    Copy,
    Restore,
    Wipe,
    Fence,
}

/// Each event happens twice, in a random order.
const EVENTS: [Event; 12] = [
    Event::Start,
    Event::Start,
    Event::Kill,
    Event::Vanish("snapshot"),
    Event::Vanish("changes"),
    Event::Clock(-3600),
    Event::Clock(0),
    Event::Clock(3600),
    Event::Copy,
    Event::Restore,
    Event::Wipe,
    Event::Fence,
];

/// The revisions of one life of the source, with their hashes.
type History = BTreeSet<(i64, Hash)>;

struct Model {
    member: Member,
    backup: Backup,
    random: Source,
    /// The processes of two hosts, with the addresses of their metrics.
    runners: [Option<(Running, String)>; 2],
    history: History,
    ended: Vec<History>,
    /// The history in the copy of the data directory.
    copied: History,
    /// The ranges that were exported since an object has vanished.
    checked: BTreeSet<(String, i64, i64)>,
}

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

impl Model {
    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64).try_into().unwrap()
    }

    fn clock(&self, host: usize) -> PathBuf {
        self.backup.path(&format!("clock{host}"))
    }

    fn start(&mut self, host: usize) {
        let address = format!("127.0.0.1:{}", free_port());
        let line = format!("run @ --interval 100ms --snapshot-interval 3s --listen-metrics {address}");
        let variables = clock::inside(&self.clock(host));
        let running = Running::new(
            self.backup.command(&line).envs(variables.iter().filter_map(|it| it.split_once('='))),
        );
        logs(&running, "serving");
        self.runners[host] = Some((running, address));
    }

    async fn write(&mut self) {
        for _ in 0..=self.below(3) {
            let key = self.below(4).to_string();
            let value = self.below(1 << 30).to_string();
            self.member.put(&key, &value).await;
            self.history.insert(state(&self.member).await);
        }
    }

    async fn apply(&mut self, event: Event, host: usize) {
        match event {
            Event::Start => self.start(host),
            Event::Kill => self.runners[host] = None,
            Event::Vanish(extension) => {
                let mut files = self.backup.objects(extension);
                files.sort_by_key(|file| file.metadata().unwrap().modified().unwrap());
                if let Some(file) = files.iter().nth_back(self.below(2)) {
                    fs::remove_file(file).unwrap();
                }
                self.checked.clear();
            }
            Event::Clock(ahead) => clock::set(&self.clock(host), ahead),
            Event::Copy | Event::Restore | Event::Wipe => {
                self.member.stop("TERM").await;
                self.ended.push(self.history.clone());
                let data = self.member.data_dir();
                let aside = self.backup.path("copy");
                match event {
                    Event::Copy => {
                        copy(&data, &aside);
                        self.copied = self.history.clone();
                    }
                    Event::Restore => {
                        copy(&aside, &data);
                        self.history = self.copied.clone();
                    }
                    _ => {
                        self.member.wipe();
                        self.history.clear();
                    }
                }
                self.member.launch().await;
                self.history.insert(state(&self.member).await);
            }
            Event::Fence => {
                fence(&self.member, AlarmAction::Activate).await;
                for (_, address) in self.runners.iter().flatten() {
                    eventually("a rising age", async || {
                        (gauge(address, "age_seconds").await > 0.5).then_some(())
                    })
                    .await;
                }
                fence(&self.member, AlarmAction::Deactivate).await;
            }
        }
    }

    /// A process needs some time to notice an event. Then it must claim the current state, and the store must have it.
    async fn check_metrics(&self) {
        let now = state(&self.member).await;
        for (_, address) in self.runners.iter().flatten() {
            eventually("the claim of the current state", async || {
                let is_fresh = gauge(address, "age_seconds").await < 1.0;
                (is_fresh && gauge(address, "revision").await.to_string() == now.0.to_string()).then_some(())
            })
            .await;
        }
        let has_it = |(chain, _, last): &(String, i64, i64)| {
            *last == now.0 && self.backup.export(&format!("--chain {chain} --to-revision {last}")) == now
        };
        eventually("the claimed state", async || self.backup.ranges().iter().any(has_it).then_some(())).await;
        // Without a point, an export has the current state or refuses.
        if let Ok(newest) = self.backup.try_export("") {
            assert_eq!(newest, now, "{}", self.backup.says("list @"));
        }
    }

    fn check_ranges(&mut self) {
        for range in self.backup.ranges() {
            if self.checked.insert(range.clone()) {
                let (chain, first, last) = range;
                let revisions = BTreeSet::from([first, first.midpoint(last), last]);
                let export =
                    |revision| self.backup.export(&format!("--chain {chain} --to-revision {revision}"));
                let states: History = revisions.iter().map(export).collect();
                assert!(states.iter().map(|state| state.0).eq(revisions), "{chain}: {states:?}");
                let mut lives = self.ended.iter().chain([&self.history]);
                assert!(lives.any(|life| states.is_subset(life)), "{chain}: {states:?}");
            }
        }
    }
}

#[test]
fn each_claimed_point_exports_with_the_hash_of_the_source() {
    run(Target::Binary, async |member| {
        let mut model = Model {
            backup: Backup::of(Shell::ours(&member)),
            member,
            random: Source::new(std::env::var("BACKUP_SEED").map_or(1, |seed| seed.parse().unwrap())),
            runners: [None, None],
            history: History::new(),
            ended: Vec::new(),
            copied: History::new(),
            checked: BTreeSet::new(),
        };
        model.write().await;
        model.apply(Event::Copy, 0).await;
        for host in 0..2 {
            clock::set(&model.clock(host), 0);
            model.start(host);
        }
        let mut events = EVENTS.repeat(2);
        while !events.is_empty() {
            let index = model.below(events.len());
            let host = model.below(2);
            let event = events.swap_remove(index);
            println!("{event:?} at host {host}, after {:?}", model.history.last());
            model.apply(event, host).await;
            model.write().await;
            // Some events strike before the processes have noticed the previous one.
            if model.below(3) > 0 && model.runners.iter().any(Option::is_some) {
                model.check_metrics().await;
            }
            if events.len().is_multiple_of(8) {
                model.check_ranges();
            }
        }
    });
}
