//! A cluster of member processes, connected by a network that can simulate faults.

mod change;

use std::fs;
use std::io;
use std::ops::{Index, IndexMut};
use std::path::PathBuf;
use std::time::Duration;

use api::etcdserverpb as pb;

use crate::disk::SmallDisk;
use crate::member::Place;
use crate::network::Network;
use crate::programs::workspace;
use crate::{Member, PowerFailures, Session, Settings, Target, eventually, ports};

/// The configuration of a cluster.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The number of members.
    pub members: usize,
    /// `--heartbeat-interval`.
    pub heartbeat: Duration,
    /// `--election-timeout`.
    pub election: Duration,
    /// Whether peer connections use TLS, with self-signed certificates.
    pub peer_tls: bool,
    /// `--snapshot-count`, if set. The log is truncated after this number of entries, and a member that needs
    /// older ones receives a snapshot.
    pub snapshot_count: Option<u64>,
    /// The number of entries to keep when the log is truncated. Ignored by a real etcd, which keeps 5000
    /// before 3.6.
    pub catchup_entries: Option<u64>,
    /// A member with its own `--quota-backend-bytes`.
    pub small_quota: Option<(usize, u64)>,
    /// A member with a disk of its own, and the size of the disk in bytes.
    pub small_disk: Option<(usize, u64)>,
    /// Simulates a power failure whenever a member is killed; etcd-rs only.
    pub power_failures: Option<PowerFailures>,
    /// Whether the wall clocks of the members can be set; etcd-rs only.
    pub clocks: bool,
    /// The seed of the simulated packet loss.
    pub seed: u64,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            members: 3,
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(500),
            peer_tls: false,
            snapshot_count: None,
            catchup_entries: None,
            small_quota: None,
            small_disk: None,
            power_failures: None,
            clocks: false,
            seed: 1,
        }
    }
}

impl Shape {
    /// A configuration with a long election timeout, so that a busy machine causes no new elections. For
    /// tests that do not handle them: a request during an election may fail.
    pub fn calm() -> Self {
        Self { heartbeat: Duration::from_millis(100), election: Duration::from_secs(3), ..Self::default() }
    }
}

/// The status of a member.
#[derive(Debug, Clone, Copy)]
struct View {
    member: usize,
    id: u64,
    leader: u64,
    term: u64,
}

/// A running cluster. Dropping it kills the members and deletes their data.
#[derive(Debug)]
pub struct Cluster {
    target: Target,
    shape: Shape,
    members: Vec<Member>,
    network: Network,
    small_disk: Option<SmallDisk>,
    /// The token with which the status of members is requested.
    token: Option<String>,
}

impl Cluster {
    /// Starts a cluster of three members and waits until each of them serves requests.
    pub async fn start(target: Target) -> Self {
        Self::start_with(target, Shape::default()).await
    }

    /// Starts a cluster with this configuration.
    ///
    /// # Panics
    /// If it does not become ready.
    pub async fn start_with(target: Target, shape: Shape) -> Self {
        Self::with(target, shape, async |_, _| {}).await
    }

    /// Starts a cluster of three members whose data directories are created by `fill`, which also receives
    /// the value of `--initial-cluster`.
    ///
    /// # Panics
    /// If it does not become ready.
    pub async fn start_on(target: Target, fill: impl AsyncFn(&Member, &str)) -> Self {
        // A restarted member waits for an existing leader before it campaigns, so a longer timeout would
        // delay the start.
        Self::with(target, Shape { election: Duration::from_secs(3), ..Shape::default() }, fill).await
    }

    async fn with(target: Target, shape: Shape, fill: impl AsyncFn(&Member, &str)) -> Self {
        let mut cluster = Self::stopped(target, shape).await;
        for member in &mut cluster.members {
            let all = member.place_mut().initial_cluster.clone();
            fill(member, &all).await;
        }
        cluster.launch_all().await;
        cluster
    }

    /// A new cluster whose members have not started yet.
    pub async fn stopped(target: Target, shape: Shape) -> Self {
        let mut network = Network::new(shape.seed);
        let mut places = Vec::new();
        for number in 0..shape.members {
            places.push(place(&mut network, target, &shape, number).await);
        }
        let all = initial_cluster(places.iter());
        let mut cluster = Self { target, shape, members: Vec::new(), network, small_disk: None, token: None };
        for place in &mut places {
            place.initial_cluster.clone_from(&all);
        }
        for place in places {
            cluster.place(place);
        }
        if let Some((number, bytes)) = cluster.shape.small_disk {
            cluster.give_disk(number, bytes);
        }
        cluster
    }

    /// Starts all members, and waits until each of them serves requests.
    pub async fn launch_all(&mut self) {
        for number in self.numbers() {
            self.begin(number).await;
        }
        for member in &mut self.members {
            member.serves().await;
        }
    }

    /// Starts a stopped member on its existing data, without waiting.
    pub async fn begin(&mut self, number: usize) {
        self.members[number].begin().await;
        let process = self.members[number].process().expect("members of a cluster are processes");
        self.network.runs_as(number, process);
    }

    /// Starts a stopped member on its existing data and waits until it serves requests.
    pub async fn launch(&mut self, number: usize) {
        self.begin(number).await;
        self.members[number].serves().await;
    }

    /// Prepares a new member with its addresses. It must still be added and started.
    pub async fn prepare(&mut self) -> usize {
        let number = self.members.len();
        let place = place(&mut self.network, self.target, &self.shape, number).await;
        self.place(place);
        number
    }

    fn place(&mut self, place: Place) {
        let mut member = Member::placed(self.target, Settings::default(), place);
        if let Some(power_failures) = &self.shape.power_failures {
            member.loses_power(&power_failures.of_member(self.members.len()));
        }
        if self.shape.clocks {
            member.set_clock(0);
        }
        self.members.push(member);
    }

    /// Sets the list of members, including itself, with which a member joins a running cluster.
    pub fn finds(&mut self, number: usize, members: &[usize]) {
        let named =
            |number: &usize| format!("{}={}", self.members[*number].name(), self.members[*number].peer_url());
        let all = members.iter().map(named).collect::<Vec<_>>().join(",");
        let place = self.members[number].place_mut();
        place.initial_cluster = all;
        place.joins = true;
    }

    /// Uses this token for status requests and loads, which fail without one when authentication is enabled.
    pub fn show(&mut self, token: &str) {
        self.token = Some(token.to_owned());
    }

    /// The clients of a member, with the token of [`show`](Self::show).
    pub fn session(&self, number: usize) -> Session {
        let session = Session::anonymous(&self.members[number]);
        self.token.as_ref().map_or_else(|| session.clone(), |token| session.showing(token))
    }

    fn give_disk(&mut self, number: usize, bytes: u64) {
        let member = &mut self.members[number];
        let directory = member.scratch().join("disk");
        fs::create_dir(&directory).expect("the scratch directory is fresh");
        let disk = SmallDisk::new(&directory, bytes);
        let place = member.place_mut();
        place.inside = disk.inside();
        place.data_dir = Some(directory.join("data"));
        self.small_disk = Some(disk);
    }

    /// The disk of the member in [`Shape::small_disk`].
    ///
    /// # Panics
    /// If there is none.
    pub fn small_disk(&self) -> &SmallDisk {
        self.small_disk.as_ref().expect("a member with a disk to itself")
    }

    /// The network between the members.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Sets the offsets of the members' wall clocks, in seconds. The values repeat if there are more members.
    pub fn set_clocks(&self, ahead: &[i64]) {
        for (member, ahead) in self.members.iter().zip(ahead.iter().cycle()) {
            member.set_clock(*ahead);
        }
    }

    /// The indexes of the members.
    pub fn numbers(&self) -> std::ops::Range<usize> {
        0..self.members.len()
    }

    /// The indexes of the running members.
    pub fn running(&self) -> Vec<usize> {
        self.numbers().filter(|number| self.members[*number].process().is_some()).collect()
    }

    /// The client URLs of the members, in order.
    pub fn client_urls(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url().to_owned()).collect()
    }

    /// The kind of the members.
    pub fn target(&self) -> Target {
        self.target
    }

    /// The configuration of the cluster.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// Waits until a majority of the voters agree on a leader, and returns its index.
    ///
    /// # Panics
    /// If there is none within the timeout.
    pub async fn leader(&self) -> usize {
        eventually("a leader", async || self.leader_now().await).await
    }

    /// Waits for a leader other than `old`.
    ///
    /// # Panics
    /// If there is none within the timeout.
    pub async fn leader_other_than(&self, old: usize) -> usize {
        eventually("another leader", async || self.leader_now().await.filter(|leader| *leader != old)).await
    }

    /// The ID of a running member.
    ///
    /// # Panics
    /// If it does not respond within the timeout.
    pub async fn id(&self, number: usize) -> u64 {
        eventually("the id of a member", async || self.view(number).await).await.id
    }

    /// Whether all running members report that there is no leader.
    pub async fn no_leader(&self) -> bool {
        let views = self.views().await;
        views.len() == self.running().len() && views.iter().all(|view| view.leader == 0)
    }

    /// The index of a running follower.
    ///
    /// # Panics
    /// If there is no leader within the timeout, or no other member.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.running().into_iter().find(|number| *number != leader).expect("another member that runs")
    }

    async fn leader_now(&self) -> Option<usize> {
        let views = self.views().await;
        let newest = views.iter().map(|view| view.term).max()?;
        let current = || views.iter().filter(|view| view.term == newest);
        let leader = current().find(|view| view.leader == view.id)?;
        let followers = current().filter(|view| view.leader == leader.id).count();
        (followers * 2 > self.shape.members).then_some(leader.member)
    }

    async fn views(&self) -> Vec<View> {
        let views = futures_util::future::join_all(self.numbers().map(|number| self.view(number)));
        views.await.into_iter().flatten().collect()
    }

    async fn view(&self, member: usize) -> Option<View> {
        self.members[member].process()?;
        let mut maintenance = self.session(member).maintenance();
        let asked = maintenance.status(pb::StatusRequest {});
        let status = tokio::time::timeout(Duration::from_millis(500), asked).await.ok()?.ok()?.into_inner();
        let id = status.header?.member_id;
        Some(View { member, id, leader: status.leader, term: status.raft_term })
    }
}

impl Cluster {
    /// Copies the logs of the members to a permanent directory, and returns its path.
    ///
    /// # Errors
    /// If the directory or a file cannot be written.
    pub fn keep_logs(&self) -> io::Result<PathBuf> {
        let first = self.members.first().map_or("none", |member| member.client_url());
        let name = format!("{:?}-{}", self.target, first.rsplit(':').next().unwrap_or(first));
        let directory = workspace().join("target/clusters").join(name);
        fs::create_dir_all(&directory)?;
        for member in &self.members {
            let log = directory.join(format!("{}.log", member.name()));
            match fs::copy(member.log(), log) {
                // A member that was never started has no log.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        directory.canonicalize()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let kept = self.keep_logs();
            #[expect(clippy::print_stderr, reason = "shown only with a failed test")]
            {
                eprintln!("--- the members' logs are in {kept:?}");
            }
        }
    }
}

impl Index<usize> for Cluster {
    type Output = Member;

    fn index(&self, number: usize) -> &Member {
        &self.members[number]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, number: usize) -> &mut Member {
        &mut self.members[number]
    }
}

async fn place(network: &mut Network, target: Target, shape: &Shape, number: usize) -> Place {
    let peer_port = ports::free();
    let proxy_port = network.front(number, peer_port).await;
    let mut flags = vec![
        format!("--heartbeat-interval={}", shape.heartbeat.as_millis()),
        format!("--election-timeout={}", shape.election.as_millis()),
        // The default since etcd 3.5.
        "--pre-vote=true".to_owned(),
    ];
    flags.extend(shape.peer_tls.then(|| "--peer-auto-tls".to_owned()));
    flags.extend(shape.snapshot_count.map(|count| format!("--snapshot-count={count}")));
    let quota = shape.small_quota.filter(|(small, _)| *small == number);
    flags.extend(quota.map(|(_, bytes)| format!("--quota-backend-bytes={bytes}")));
    if target != Target::Real {
        flags.extend(shape.catchup_entries.map(|count| format!("--snapshot-catchup-entries={count}")));
    }
    let scheme = if shape.peer_tls { "https" } else { "http" };
    Place {
        name: format!("m{number}"),
        client_url: format!("http://127.0.0.1:{}", ports::free()),
        listen_peer_url: format!("{scheme}://127.0.0.1:{peer_port}"),
        peer_url: format!("{scheme}://127.0.0.1:{proxy_port}"),
        initial_cluster: String::new(),
        joins: false,
        flags,
        inside: Vec::new(),
        in_cluster: true,
        data_dir: None,
        has_clock: shape.clocks,
    }
}

fn initial_cluster<'a>(places: impl Iterator<Item = &'a Place>) -> String {
    places.map(|place| format!("{}={}", place.name, place.peer_url)).collect::<Vec<_>>().join(",")
}
