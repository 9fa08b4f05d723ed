//! Runs three members through each combination of their data, their requests and the backup.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::ids::restored_cluster_id;

/// The cluster that an operator means with a new request.
const OLD: u64 = 0xa;
/// The cluster of a `snapshot restore`.
const SNAPSHOT: u64 = 0xb;
const FOREIGN: u64 = 0xf;
/// The cluster that a bootstrap or a restore of the run begins, or the random part of its id.
const NEW: u64 = 0xe;
/// The cluster of the used request 1.
const RESTORED: u64 = restored_cluster_id(1, 0xc);

const NAMES: [&str; 3] = ["a", "b", "c"];
const NEW_REQUESTS: [&str; 3] = ["2", "2@empty", "2@cluster=a"];
const USED_REQUESTS: [&str; 2] = ["1", "1@empty"];
const COPIED_REQUESTS: [&str; 2] = ["2@cluster=d", "2@empty@cluster=d"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Volume {
    Old,
    Empty,
    Restored,
    /// Has never run.
    Snapshot,
    /// Has old data, and its member is down.
    Absent,
}

const VOLUMES: [Volume; 5] = [Volume::Old, Volume::Empty, Volume::Restored, Volume::Snapshot, Volume::Absent];
/// Present before and after request 1, empty, foreign and unreachable.
const BACKUPS: [Option<&[u64]>; 5] =
    [Some(&[OLD]), Some(&[OLD, RESTORED]), Some(&[]), Some(&[FOREIGN]), None];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Process {
    request: RestoreRequest,
    is_serving: bool,
    is_checked: bool,
    has_seen_data: bool,
    offer: Option<Beginning>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Machine {
    volume: Volume,
    data: Option<MemberData>,
    process: Option<Process>,
    has_moved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Site {
    machines: [Machine; 3],
    backup: Option<&'static [u64]>,
    /// The member that has writes from a gap of the backup.
    ahead: Option<usize>,
    /// The cluster that this run has begun. Its first member alone is a quorum.
    begun: Option<u64>,
}

impl Site {
    fn new(volumes: [Volume; 3], backup: Option<&'static [u64]>) -> Self {
        let machines = volumes.map(|volume| {
            let cluster = match volume {
                Volume::Old | Volume::Absent => Some(OLD),
                Volume::Restored => Some(RESTORED),
                Volume::Empty | Volume::Snapshot => None,
            };
            let data = cluster.map(|cluster| MemberData { cluster, earlier_request: 0 });
            Machine { volume, data, process: None, has_moved: false }
        });
        Self { machines, backup, ahead: None, begun: None }
    }

    /// Restarts the members with these requests, and lets them take turns until nothing changes.
    fn run(&mut self, requests: [&RestoreRequest; 3], order: [usize; 3]) {
        for (machine, request) in self.machines.iter_mut().zip(requests) {
            if machine.volume == Volume::Snapshot && machine.data.is_none() && !machine.has_moved {
                machine.data = Some(MemberData::first_run(SNAPSHOT, request));
            }
            let process = Process { request: request.clone(), ..Process::default() };
            machine.process = (machine.volume != Volume::Absent).then_some(process);
        }
        loop {
            let before = self.clone();
            for number in order {
                self.step(number);
                assert!(self.writable().len() <= 1, "two clusters take writes: {self:#?}");
            }
            if *self == before {
                return;
            }
        }
    }

    fn serving(&self) -> impl Iterator<Item = MemberData> {
        let is_serving =
            |machine: &&Machine| machine.process.as_ref().is_some_and(|process| process.is_serving);
        self.machines.iter().filter(is_serving).filter_map(|machine| machine.data)
    }

    fn writable(&self) -> BTreeSet<u64> {
        let members = |cluster| self.serving().filter(|data| data.cluster == cluster).count();
        let clusters = self.serving().map(|data| data.cluster);
        clusters.filter(|cluster| self.begun == Some(*cluster) || members(*cluster) >= 2).collect()
    }

    fn peers(&self, own: usize, request: &RestoreRequest) -> Vec<PeerState<'static>> {
        let others = self.machines.iter().zip(NAMES).filter(|(_, name)| *name != NAMES[own]);
        let peer = |(machine, name): (&Machine, &'static str)| {
            let process = machine.process.as_ref()?;
            let offer = process.offer.filter(|offer| !offer.restores() || process.request == *request);
            match machine.data {
                Some(data) if process.is_serving => Some(PeerState::Serving { url: name, data }),
                // The member is still opening its data.
                Some(data) if !data.is_replaced_by(&process.request) => None,
                data => {
                    let restores = offer.map(Beginning::restores);
                    Some(PeerState::Waiting { name, has_data: data.is_some(), restores })
                }
            }
        };
        others.filter_map(peer).collect()
    }

    fn step(&mut self, own: usize) {
        let Machine { mut data, process, mut has_moved, volume } = self.machines[own].clone();
        let Some(mut process) = process.filter(|process| !process.is_serving) else { return };
        let request = &process.request.clone();
        let peers = self.peers(own, request);
        let has_data = |peer: &PeerState<'_>| matches!(peer, PeerState::Waiting { has_data: true, .. });
        process.has_seen_data |= data.is_some() || peers.iter().any(has_data);
        let facts = RestoreFacts {
            request,
            is_clone: false,
            data,
            peers: &peers,
            may_bootstrap: peers.iter().filter(|peer| matches!(peer, PeerState::Waiting { .. })).count() == 2,
            is_first: own == 0,
            is_checked: process.is_checked,
            has_seen_data: process.has_seen_data,
        };
        let has_point = self.backup.is_some_and(|clusters| !clusters.is_empty());
        process.offer = None;
        match decide(&facts, self.backup) {
            RestoreAction::Join => {
                let mut leading = self.serving().filter(|data| self.writable().contains(&data.cluster));
                let joined = leading.find(|data| !data.is_replaced_by(request));
                data = joined.map(|data| MemberData::first_run(data.cluster, request));
            }
            RestoreAction::CheckBackup => process.is_checked = has_point && self.ahead != Some(own),
            RestoreAction::Serve | RestoreAction::Wait(_) => {}
            RestoreAction::Offer(beginning, _) => process.offer = Some(beginning),
            RestoreAction::MoveAside => {
                data = None;
                has_moved = true;
            }
            RestoreAction::Begin(beginning) => {
                self.begun = match beginning {
                    Beginning::Ordinary => Some(NEW),
                    Beginning::Requested => {
                        (has_point || request.is_empty).then_some(restored_cluster_id(request.number, NEW))
                    }
                };
                data = self.begun.map(|cluster| MemberData::first_run(cluster, request));
            }
        }
        process.is_serving = data.is_some_and(|data| !data.is_replaced_by(request));
        self.machines[own] = Machine { volume, data, process: Some(process), has_moved };
    }
}

fn sites() -> impl Iterator<Item = Site> {
    let volumes = (0..125).map(|number| [1, 5, 25].map(|digit| VOLUMES[number / digit % 5]));
    volumes.flat_map(|volumes| BACKUPS.map(|backup| Site::new(volumes, backup)))
}

/// Calls `check` with each site before and after a run. The request reaches all members, or all but one, or one.
fn sweep(texts: &[&str], check: impl Fn(&Site, &Site, &RestoreRequest, bool)) {
    let none = RestoreRequest::default();
    for request in texts.iter().map(|text| RestoreRequest::parse(text).unwrap()) {
        for before in sites() {
            for (reached, order) in (1..8).flat_map(|reached| [(reached, [0, 1, 2]), (reached, [2, 1, 0])]) {
                let mut after = before.clone();
                after.run([1, 2, 4].map(|bit| if reached & bit > 0 { &request } else { &none }), order);
                check(&before, &after, &request, reached == 7);
            }
        }
    }
}

fn moved(site: &Site) -> impl Iterator<Item = Volume> {
    site.machines.iter().filter(|machine| machine.has_moved).map(|machine| machine.volume)
}

/// The clusters that take writes after a restart without a request.
fn without_request(site: &Site) -> BTreeSet<u64> {
    let mut site = site.clone();
    site.run([&RestoreRequest::default(); 3], [0, 1, 2]);
    site.writable()
}

#[test]
fn a_new_request_moves_data_only_if_it_completes_and_can_be_withdrawn_until_then() {
    sweep(&NEW_REQUESTS, |before, after, request, has_reached_all| {
        let is_meant =
            |volume| volume == Volume::Old || volume == Volume::Restored && request.cluster.is_none();
        assert!(moved(after).all(is_meant), "{after:#?}");
        let is_complete = after.writable().contains(&restored_cluster_id(2, NEW));
        let has_point = before.backup.is_some_and(|clusters| request.is_empty || !clusters.is_empty());
        let volumes = before.machines.each_ref().map(|machine| machine.volume);
        let can_complete = has_reached_all
            && has_point
            && volumes.iter().all(|volume| is_meant(*volume) || *volume == Volume::Empty);
        // Without old data, only the backup shows that a named cluster is this one.
        let is_foreign =
            request.cluster.is_some() && volumes == [Volume::Empty; 3] && before.backup == Some(&[FOREIGN]);
        assert_eq!(is_complete, can_complete && !is_foreign, "{after:#?}");
        if is_complete {
            assert_eq!(after.serving().count(), 3, "{after:#?}");
        } else {
            assert_eq!(moved(after).count(), 0, "{after:#?}");
            assert_eq!(without_request(after), without_request(before), "{after:#?}");
        }
    });
}

/// Regression: only the first member looked at the backup, and no member compared it with its data.
#[test]
fn unsaved_writes_on_any_member_keep_all_data_in_place() {
    let request = RestoreRequest::parse("2").unwrap();
    let empty = RestoreRequest::parse("2@empty").unwrap();
    for (mut before, ahead) in sites().flat_map(|site| [0, 1, 2].map(|ahead| (site.clone(), ahead))) {
        if before.machines[ahead].volume != Volume::Old {
            continue;
        }
        let mut saved = before.clone();
        before.ahead = Some(ahead);
        for order in [[0, 1, 2], [2, 1, 0]] {
            let mut after = before.clone();
            after.run([&request; 3], order);
            assert_eq!((after.begun, moved(&after).count()), (None, 0), "{after:#?}");
            assert_eq!(without_request(&after), without_request(&before), "{after:#?}");
        }
        // This request asks for no writes.
        before.run([&empty; 3], [0, 1, 2]);
        saved.run([&empty; 3], [0, 1, 2]);
        assert_eq!(before.machines, saved.machines);
    }
}

/// Regression: the request blocked the data of a later `snapshot restore`, or replaced it by an empty store.
#[test]
fn a_used_request_leaves_later_data_in_service() {
    sweep(&USED_REQUESTS, |_, after, _, _| {
        assert!(moved(after).all(|volume| volume == Volume::Old), "{after:#?}");
        for (volume, cluster) in [(Volume::Snapshot, SNAPSHOT), (Volume::Restored, RESTORED)] {
            let has_quorum = after.machines.iter().filter(|machine| machine.volume == volume).count() >= 2;
            assert!(!has_quorum || after.writable().contains(&cluster), "{after:#?}");
        }
    });
}

#[test]
fn a_lost_disk_rejoins_the_cluster_of_a_snapshot_with_the_request_in_place() {
    let request = RestoreRequest::parse("1@empty").unwrap();
    for backup in BACKUPS {
        let mut site = Site::new([Volume::Empty, Volume::Snapshot, Volume::Snapshot], backup);
        for _ in 0..2 {
            site.run([&request; 3], [0, 1, 2]);
            assert_eq!(site.serving().filter(|data| data.cluster == SNAPSHOT).count(), 3, "{site:#?}");
        }
    }
}

#[test]
fn a_copied_request_changes_no_cluster_that_has_data() {
    sweep(&COPIED_REQUESTS, |before, after, _, _| {
        assert_eq!(moved(after).count(), 0, "{after:#?}");
        let is_new = before.backup == Some(&[])
            && before.machines.iter().all(|machine| machine.volume == Volume::Empty);
        assert!(is_new || after.writable() == without_request(before), "{after:#?}");
    });
}

#[test]
fn without_a_request_a_cluster_begins_only_on_empty_members() {
    for mut site in sites() {
        site.run([&RestoreRequest::default(); 3], [0, 1, 2]);
        let is_empty = site.machines.iter().all(|machine| machine.volume == Volume::Empty);
        let is_allowed = site.backup.is_some_and(<[u64]>::is_empty);
        assert_eq!((site.begun.is_some(), moved(&site).count()), (is_empty && is_allowed, 0), "{site:#?}");
    }
}
