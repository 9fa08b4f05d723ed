//! `--auto-join`: a member without data bootstraps its cluster, joins it, or replaces the member whose data it has
//! lost.
//!
//! The member first draws a random id and [stores](JoiningFile) it. Then it asks the listed members in rounds:
//!
//! ```text
//! a cluster has this id ─────────► stores its identity, and starts
//! a cluster lacks this id ───────► asks the leader to add it, in place of the member that has its URLs
//! all listed members are empty ──► reports their ids as its view; the first member bootstraps if all views are equal
//! anything else ─────────────────► waits
//! ```
//!
//! A member whose data a [restore](super::restorer) replaces runs the same rounds first, with its data in place. It is not
//! empty until it has moved that data aside.
//!
//! # Why this is safe
//!
//! **An id belongs to one data directory.** The member takes no id from flags or from a cluster, not even as a
//! founder. So a member that has voted or acknowledged entries and lost its disk cannot return under its old id. A
//! directory stores one identity, before its log exists, so it takes part in one cluster. A crash before that leaves
//! the drawn id, and the next start continues with it.
//!
//! **Joining is two ordinary changes of the membership**, which need a quorum without the empty member. The
//! [leader's part](crate::cluster::membership::joining) explains why late and repeated requests do no harm.
//!
//! **There is one bootstrap.** Only the member with the first name bootstraps, and the others follow when they find
//! their ids in its cluster. It needs the same view from every listed member: a majority would let two lost disks
//! bootstrap an empty cluster. A view is a hash of the token and of the ids of all listed directories. A member
//! reports it after a round that found no cluster, and its rounds do not overlap. So equal views show, however late
//! they arrive, that each of these directories was still empty after all of them existed. By then every earlier
//! directory at these URLs was gone, and no listed member was left from which one of them could learn of an earlier
//! cluster. Members with different lists have different views, so they wait until a rolling update has reached all
//! of them.
//!
//! **The limit:** all listed members may have lost their disks while unlisted ones survive, as when a sole founder's
//! cluster has grown. The survivors keep calling the lost members. So a member asks its callers, too, and never
//! bootstraps once it has seen an unlisted member. It reports no view until it has had no call for
//! [`QUIET_TIMEOUTS`] election timeouts. Only this rests on time. If no survivor reaches the members meanwhile,
//! they bootstrap a second cluster. It has another cluster id, so the two never mix. A complete list or
//! `--initial-cluster-state=existing` excludes this case.

mod joining_file;

use std::collections::BTreeSet;
use std::time::Duration;

use api::{ClusterId, MemberId};
use config::url::Url;
use config::{ClusterState, Config};
use datadir::{DataDir, MemberRecord, Origin};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use host::Host;
use http::StatusCode;
use raftlog::Dial;

pub(super) use self::joining_file::JoiningFile;
use super::initial_cluster::cluster_id;
use super::remote::{self, RemoteCluster};
use super::restorer::policy::{Beginning, PeerState, RestoreAction, RestoreObstacle};
use super::{InitialCluster, Restorer, join, served_by_etcd};
use crate::cluster::ids::id_of;
use crate::cluster::join_call::{self, EmptyMember, JoinRequest};
use crate::cluster::peer::EmptyPort;
use crate::error::{Error, Result};
use crate::member::{Identity, life};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause after a cluster has not added this member.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// The shortest timeout for the response of a member.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A member of a cluster calls the others at least once in this many election timeouts, also without a leader.
const QUIET_TIMEOUTS: u32 = 3;
/// The same reason to wait is logged again after this many rounds.
const REMINDER_ROUNDS: u32 = 100;

/// What responds at the URLs of a member.
enum Responder {
    /// Nothing, or a member that is opening its data. The text is the error.
    Silence(String),
    Empty(EmptyMember),
    /// A member of a cluster, at this URL.
    Cluster(Url, RemoteCluster),
}

/// The result of a round.
enum Round {
    Done(Identity, Origin),
    /// The member no longer has data that the restore replaces.
    Retired,
    /// The member has tried the backup, and decides again at once.
    Checked,
    /// The member must wait for the other listed members, for this reason.
    Waiting(String),
    /// A cluster exists, and has not added the member for this reason.
    Refused(String),
}

/// A member without data to serve.
struct Newcomer<'a, 's> {
    config: &'a Config,
    data_dir: &'a DataDir,
    host: Host,
    dial: &'a dyn Dial,
    port: &'a EmptyPort,
    listed: InitialCluster,
    urls: Vec<Url>,
    stored: JoiningFile,
    restorer: &'a mut Restorer<'s>,
}

/// Waits until this member has a place in a cluster.
///
/// # Errors
/// Fails if the flags are inconsistent, or the listed members run etcd.
pub(super) async fn identity(
    config: &Config,
    data_dir: &DataDir,
    host: Host,
    dial: &dyn Dial,
    port: &EmptyPort,
    restorer: &mut Restorer<'_>,
) -> Result<(Identity, Origin)> {
    let listed = InitialCluster::listed(config).await?;
    let urls = own_urls(config, &listed).await?;
    let drawn = || JoiningFile { id: life::random(host), unlisted: BTreeSet::new(), request: 0 };
    let mut stored = JoiningFile::read(data_dir)?.unwrap_or_else(drawn);
    if stored.request < restorer.number() {
        stored.request = restorer.number();
        stored.unlisted = BTreeSet::new();
    }
    stored.write(data_dir)?;
    let newcomer = Newcomer { config, data_dir, host, dial, port, listed, urls, stored, restorer };
    Ok(newcomer.run().await?.expect("a member without data has none to retire"))
}

/// Moves the data aside if a restore request replaces it. Waits until that restore can complete.
///
/// # Errors
/// Fails if the flags are inconsistent, or the data directory cannot be read or renamed.
pub(crate) async fn retire_old_data(
    config: &Config,
    host: Host,
    dial: &dyn Dial,
    port: &EmptyPort,
    restorer: &mut Restorer<'_>,
) -> Result<()> {
    let Some((data_dir, id)) = restorer.open_old_data()? else { return Ok(()) };
    let listed = InitialCluster::listed(config).await?;
    let urls = own_urls(config, &listed).await?;
    let stored = JoiningFile { id: id.get(), unlisted: BTreeSet::new(), request: 0 };
    let newcomer = Newcomer { config, data_dir: &data_dir, host, dial, port, listed, urls, stored, restorer };
    newcomer.run().await.map(drop)
}

/// Checks the flags, and returns the peer URLs for the record of this member.
async fn own_urls(config: &Config, listed: &InitialCluster) -> Result<Vec<Url>> {
    if config.force_new_cluster {
        // The member would join, and split the cluster at its next start.
        return Err(Error::config("--force-new-cluster needs data, and this member has none"));
    }
    listed.check_duplicates()?;
    let may_found = !config.observer && config.initial_cluster_state == ClusterState::New;
    let own = listed.own(config);
    if listed.others(&config.name).is_empty() && (own.is_empty() || !may_found) {
        return Err(Error::config("--initial-cluster must list a member of the cluster that this one joins"));
    }
    if !own.is_empty() {
        listed.check_advertised(config).await?;
        return Ok(own.to_vec());
    }
    let advertised = config.initial_advertise_peer_urls.iter().map(String::as_str);
    let advertised = Url::parse_list(advertised)?;
    if let Some((name, _)) =
        listed.by_name().find(|(_, urls)| urls.iter().any(|url| advertised.contains(url)))
    {
        return Err(Error::config(format!(
            "--initial-cluster lists the peer URL of this member under the name {name:?}, but --name is {:?}",
            config.name
        )));
    }
    Ok(advertised)
}

impl Newcomer<'_, '_> {
    /// Runs rounds until the member has an identity, or has moved its data aside.
    async fn run(mut self) -> Result<Option<(Identity, Origin)>> {
        self.report(None);
        let mut logged = String::new();
        let mut repeats = 0;
        loop {
            let round = self.round().await?;
            self.port.set_obstacle(None);
            let (reason, pause) = match round {
                Round::Done(identity, origin) => return Ok(Some((identity, origin))),
                Round::Retired => return Ok(None),
                Round::Checked => continue,
                Round::Waiting(reason) => (reason, PAUSE),
                Round::Refused(reason) => (reason, REFUSED_PAUSE),
            };
            self.port.set_obstacle(Some(reason.clone()));
            repeats += 1;
            if reason != logged || repeats == REMINDER_ROUNDS {
                let request = Some(self.restorer.request_text()).filter(|text| !text.is_empty());
                if self.restorer.has_data() {
                    tracing::warn!(
                        reason,
                        request,
                        "waiting to restore. The data of this member is unchanged"
                    );
                } else {
                    tracing::warn!(reason, request, "waiting to found or join a cluster");
                }
                logged = reason;
                repeats = 0;
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn report(&self, view: Option<u64>) {
        let has_data = self.restorer.has_data();
        let (view, restore_view) = if has_data { (None, view) } else { (view, None) };
        self.port.report(EmptyMember { id: self.stored.id, view, has_data, restore_view });
    }

    fn timeout(&self) -> Duration {
        TIMEOUT_MIN.max(2 * self.config.election_timeout)
    }

    async fn round(&mut self) -> Result<Round> {
        let others = self.listed.by_name().filter(|(name, _)| *name != self.config.name);
        let remembered = self.stored.unlisted.iter().filter_map(|url| Url::parse(url).ok());
        let unlisted: BTreeSet<[Url; 1]> = remembered.chain(self.port.callers()).map(|url| [url]).collect();
        let this = &*self;
        let (listed, unlisted) = tokio::join!(
            join_all(others.map(|(name, urls)| async move { (name.to_owned(), this.ask(urls).await) })),
            join_all(unlisted.iter().map(|urls| this.ask(urls))),
        );
        // A caller may belong to another cluster, whose member had this address.
        let unlisted = unlisted.iter().filter(|found| match found {
            Responder::Cluster(url, cluster) => {
                self.stored.unlisted.contains(url.as_str())
                    || peer_urls(cluster).any(|url| self.is_listed(url))
            }
            Responder::Silence(_) | Responder::Empty(_) => false,
        });
        let clusters: Vec<(&Url, &RemoteCluster)> = (listed.iter().map(|(_, found)| found).chain(unlisted))
            .filter_map(|found| {
                if let Responder::Cluster(url, cluster) = found { Some((url, cluster)) } else { None }
            })
            .collect();
        Box::pin(self.act(&listed, clusters)).await
    }

    /// Takes a step with the responses of the other listed members, and the clusters that the round has found.
    async fn act(
        &mut self,
        others: &[(String, Responder)],
        mut clusters: Vec<(&Url, &RemoteCluster)>,
    ) -> Result<Round> {
        let founders = self.founders(others);
        let token = &self.config.initial_cluster_token;
        let tokens = [token.clone(), format!("{token} restore {}", self.restorer.request_text())];
        let views = founders.as_ref().ok().map(|members| tokens.map(|token| view(members, &token)));
        let view_of = |restores: bool| views.map(|views| views[usize::from(restores)]);
        let waiting = others.iter().filter_map(|(name, found)| {
            let Responder::Empty(empty) = found else { return None };
            let offered = empty.view.or(empty.restore_view);
            let restores =
                [false, true].into_iter().find(|restores| offered.is_some() && offered == view_of(*restores));
            Some(PeerState::Waiting { name, has_data: empty.has_data, restores })
        });
        let serving = clusters
            .iter()
            .map(|&(url, cluster)| PeerState::Serving { url: url.as_str(), data: cluster.data() });
        let peers: Vec<_> = serving.chain(waiting).collect();
        let first = self.listed.by_name().next().map(|(name, _)| name.to_owned()).unwrap_or_default();
        let action = self.restorer.decide(&peers, founders.is_ok(), first == self.config.name).await;
        match action {
            RestoreAction::Offer(beginning, _) | RestoreAction::Begin(beginning) => {
                self.report(view_of(beginning.restores()));
            }
            _ => self.report(None),
        }
        Ok(match action {
            RestoreAction::Serve => Round::Retired,
            RestoreAction::Join => {
                clusters.retain(|(_, cluster)| !self.restorer.replaces(cluster.data()));
                self.join(&clusters).await?
            }
            RestoreAction::CheckBackup => {
                self.restorer.check_backup(self.data_dir, first == self.config.name).await;
                Round::Checked
            }
            RestoreAction::Wait(obstacle) => Round::Waiting(self.explain(obstacle, founders.err())),
            RestoreAction::Offer(_, Some(name)) => Round::Waiting(format!(
                "{name} is not ready to found a cluster; its log says why. All listed members need the same \
                 --initial-cluster and --initial-cluster-token, and the same flags for a restore"
            )),
            RestoreAction::Offer(_, None) => Round::Waiting(format!("{first} is about to found the cluster")),
            RestoreAction::MoveAside => {
                self.restorer.move_data_aside(self.data_dir).map(|()| Round::Retired)?
            }
            RestoreAction::Begin(beginning) => self.begin(beginning, founders.map_err(Error::Config)?).await,
        })
    }

    /// `rule` is the rule of `--auto-join` that prevents a bootstrap, if any.
    fn explain(&self, obstacle: RestoreObstacle<'_>, rule: Option<String>) -> String {
        match obstacle {
            RestoreObstacle::OldCluster(url) => {
                format!(
                    "the member at {url} still runs with the old data; restart it with the same restore request"
                )
            }
            RestoreObstacle::OtherCluster(url) => format!(
                "the member at {url} runs with data that the request does not replace; its log says why. To serve the \
                 data of this member again, remove the request"
            ),
            RestoreObstacle::Bootstrap => rule.unwrap_or_default(),
            RestoreObstacle::UnreachableBackup => self.restorer.listing_error(),
            RestoreObstacle::UsedRequest => format!(
                "request {} is done already, but this member has older data, and the restored cluster does not \
                 respond. If that cluster is gone, remove the request from every member to continue with this data. \
                 Another restore needs the number {}",
                self.restorer.number(),
                self.restorer.next_number()
            ),
            RestoreObstacle::WaitingData(name) => format!(
                "{name} has data, and waits for a restore that this member has no request for. To continue with that \
                 data, remove the request from {name}"
            ),
            RestoreObstacle::NoRequest => self.restorer.choices(),
        }
    }

    /// Asks a member at its URLs, until one responds.
    async fn ask(&self, urls: &[Url]) -> Responder {
        let mut error = String::new();
        for url in urls {
            error = match join_call::ask_empty(self.dial, url, self.timeout()).await {
                Ok(Some(empty)) => return Responder::Empty(empty),
                Ok(None) => match remote::ask(self.dial, url, self.timeout()).await {
                    Ok(cluster) => return Responder::Cluster(url.clone(), cluster),
                    Err(error) => error,
                },
                Err(error) => error,
            };
        }
        Responder::Silence(error)
    }

    /// Whether the URL is in `--initial-cluster`, or belongs to this member.
    fn is_listed(&self, url: &str) -> bool {
        self.listed.by_name().flat_map(|(_, urls)| urls).chain(&self.urls).any(|known| known.as_str() == url)
    }

    /// Bootstraps the cluster that all listed members have offered.
    async fn begin(&mut self, beginning: Beginning, members: Vec<MemberRecord>) -> Round {
        if beginning.restores() {
            return match self.restorer.found(self.data_dir, self.stored.id, members).await {
                Ok((identity, origin)) => Round::Done(identity, origin),
                Err(error) => {
                    self.restorer.back_off(&error.to_string()).await;
                    Round::Waiting("the restore has failed".to_owned())
                }
            };
        }
        tracing::info!("all listed members are new; founding a cluster");
        let identity = Identity::new(MemberId::new(self.stored.id), cluster_id(&members));
        // As in a restore, only the first member gets the state, and the others join it.
        let is_founder =
            |member: &MemberRecord| self.config.standby.of.is_empty() || member.id == self.stored.id;
        let (founders, others): (Vec<_>, Vec<_>) = members.into_iter().partition(is_founder);
        let mut origin = Origin::founded(founders);
        origin.invited = others.iter().map(|member| member.id).collect();
        Round::Done(identity, origin)
    }

    /// The records of the listed members, if all of them may found a cluster. Otherwise the reason to wait.
    fn founders(&self, others: &[(String, Responder)]) -> std::result::Result<Vec<MemberRecord>, String> {
        let mut members = Vec::new();
        for (name, urls) in self.listed.by_name() {
            let id = match others.iter().find(|(other, _)| other == name) {
                None => self.stored.id,
                Some((_, Responder::Empty(empty))) => empty.id,
                Some((_, Responder::Silence(error))) => {
                    return Err(format!("{name} does not respond: {error}"));
                }
                Some((_, Responder::Cluster(..))) => return Err(format!("{name} belongs to a cluster")),
            };
            members.push(MemberRecord {
                id,
                name: name.to_owned(),
                peer_urls: texts(urls),
                ..MemberRecord::default()
            });
        }
        members.sort_by_key(|member| member.id);
        if members.windows(2).any(|pair| pair[0].id == pair[1].id) {
            return Err(
                "two URLs in --initial-cluster lead to one member, or to copies of its data directory"
                    .to_owned(),
            );
        }
        let only_joins =
            |why: &str| Err(format!("no listed member has a cluster, and this one founds none: {why}"));
        if self.config.observer {
            return only_joins("it is an observer, which --initial-cluster must not list");
        }
        if self.config.initial_cluster_state == ClusterState::Existing {
            return only_joins("--initial-cluster-state is existing");
        }
        if self.listed.own(self.config).is_empty() {
            return only_joins("--initial-cluster does not list it");
        }
        if let Some(url) = self.stored.unlisted.first() {
            return only_joins(&format!(
                "it has seen a cluster with a member at {url}, which does not respond"
            ));
        }
        if self.port.quiet_for() < QUIET_TIMEOUTS * self.config.election_timeout {
            return Err(match &texts(&self.port.callers())[..] {
                [] => "listening for calls from an existing cluster".to_owned(),
                callers => format!("an existing cluster calls this member, from {}", callers.join(",")),
            });
        }
        Ok(members)
    }

    /// Takes a step into the cluster that these members have reported.
    async fn join(&mut self, clusters: &[(&Url, &RemoteCluster)]) -> Result<Round> {
        if let Some((_, cluster)) = clusters.iter().find(|(_, cluster)| cluster.is_etcd) {
            return Err(served_by_etcd(cluster.id));
        }
        for (_, cluster) in clusters {
            if let Some(round) = self.take_place(cluster)? {
                return Ok(round);
            }
        }
        let (url, cluster) = clusters[0];
        if let Some((other_url, other)) = clusters.iter().find(|(_, other)| other.id != cluster.id) {
            return Ok(Round::Refused(format!(
                "{url} belongs to cluster {}, but {other_url} to cluster {}",
                cluster.id, other.id
            )));
        }
        // Once the leader has removed the old member, the cluster no longer calls this one.
        let unlisted = peer_urls(cluster).filter(|url| !self.is_listed(url)).cloned();
        let unlisted: BTreeSet<String> = unlisted.collect();
        if !unlisted.is_subset(&self.stored.unlisted) {
            self.stored.unlisted.extend(unlisted);
            self.stored.write(self.data_dir)?;
        }
        let responding = clusters
            .iter()
            .map(|(url, _)| MemberRecord { peer_urls: vec![url.to_string()], ..MemberRecord::default() });
        if !join::compatible(self.dial, &responding.collect::<Vec<_>>(), self.timeout()).await {
            return Ok(Round::Refused(format!(
                "cluster {} at {url} has not had a quorum yet, or has a newer version than this member",
                cluster.id
            )));
        }
        let members = clusters.iter().flat_map(|(_, cluster)| &cluster.members);
        let members =
            members.filter_map(|member| Url::parse_list(member.peer_urls.iter().map(String::as_str)).ok());
        let members = members.filter(|urls| *urls != self.urls).collect();
        self.ask_leader(cluster.id, members, &survivors(clusters)).await
    }

    /// Returns `None` if the cluster lacks the id of this member.
    fn take_place(&mut self, cluster: &RemoteCluster) -> Result<Option<Round>> {
        let Some(own) = cluster.members.iter().find(|member| member.id == self.stored.id) else {
            return Ok(None);
        };
        if !own.client_urls.is_empty() {
            return self.draw_again("a copy of this data directory has run with its id").map(Some);
        }
        // Until a member has published itself, the log may lack the initial members, so each founder brings them.
        let is_founding = cluster_id(&cluster.members) == cluster.id
            && cluster.members.iter().all(|member| member.client_urls.is_empty());
        let origin = if is_founding { Origin::founded } else { Origin::joined };
        Ok(Some(Round::Done(
            Identity::new(MemberId::new(self.stored.id), cluster.id),
            origin(cluster.members.clone()),
        )))
    }

    fn draw_again(&mut self, reason: &str) -> Result<Round> {
        self.stored.id = life::random(self.host);
        self.stored.write(self.data_dir)?;
        self.report(None);
        Ok(Round::Refused(format!("{reason}; the member has drawn another id")))
    }

    /// Sends the request to all members, because only the leader knows for certain that it leads.
    async fn ask_leader(
        &mut self,
        cluster: ClusterId,
        members: BTreeSet<Vec<Url>>,
        survivors: &str,
    ) -> Result<Round> {
        let request = JoinRequest {
            cluster_id: cluster.get(),
            token: self.config.initial_cluster_token.clone(),
            id: self.stored.id,
            name: self.config.name.clone(),
            peer_urls: texts(&self.urls),
            is_learner: self.config.observer,
        };
        let dial = self.dial;
        let timeout = self.config.request_timeout();
        let mut responses: FuturesUnordered<_> =
            members.iter().map(|urls| join_call::ask_to_join(dial, urls, &request, timeout)).collect();
        let reason = format!(
            "cluster {cluster} has no leader that responds. A majority of its voters must run with their data. If their \
             data is lost, continue from a member that has its data ({survivors}), unless a backup has later writes; \
             see \"Recover from quorum loss\" in docs/recovery.md, or in docs/helm.md for Helm"
        );
        while let Some(response) = responses.next().await {
            match response {
                Some((url, StatusCode::OK, _)) => {
                    let listed = remote::ask(dial, url, timeout).await.ok();
                    let round = listed.map(|listed| self.take_place(&listed)).transpose()?.flatten();
                    return Ok(round
                        .unwrap_or_else(|| Round::Waiting("the leader has added this member".to_owned())));
                }
                Some((_, StatusCode::GONE, _)) => {
                    return self.draw_again("its id was removed before it started");
                }
                Some((url, StatusCode::CONFLICT, why)) => {
                    return Ok(Round::Refused(format!("the leader at {url} refuses: {why}")));
                }
                _ => {}
            }
        }
        Ok(Round::Refused(reason))
    }
}

fn peer_urls(cluster: &RemoteCluster) -> impl Iterator<Item = &String> {
    cluster.members.iter().flat_map(|member| &member.peer_urls)
}

/// The names of the members that have reported these clusters.
fn survivors(clusters: &[(&Url, &RemoteCluster)]) -> String {
    let names = clusters.iter().map(|(url, cluster)| {
        let member =
            cluster.members.iter().find(|member| member.peer_urls.iter().any(|own| own == url.as_str()));
        member.map_or(url.as_str(), |member| &member.name)
    });
    Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ")
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

/// A hash of everything on which the founders must agree.
fn view(members: &[MemberRecord], token: &str) -> u64 {
    id_of(format!("{} {token}", cluster_id(members)).as_bytes())
}
