//! Collects the facts of members that cannot check their cluster, from their status and metrics.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use api::etcdserverpb::{AlarmMember, AlarmType, Member, MemberListResponse, StatusResponse};
use api::status;
use client::{Client, Code, Error};
use diagnosis::{
    Certificate, Check, ClusterFacts, ELECTIONS_WINDOW, Listeners, Presence, Scrape, Share, SurveyedMember,
};
use futures_util::future::{join, join_all, join3, join5};
use tls::Validity;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::agreement;
use super::metrics_page::{self, ServerDetails};
use crate::failure::Result;
use crate::global::Globals;

/// The time between the two readings of a member.
const WINDOW: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// A load balancer may need this many connections to return to a member.
const BACKENDS_MAX: usize = 7;
/// Enough to tell a slow disk from an outlier.
const LOG_REQUESTS: usize = 5;

/// Two readings of one URL.
struct Probe {
    url: String,
    statuses: Result<[StatusResponse; 2], String>,
    scrapes: Result<[Scrape; 2], String>,
    certificates: Vec<Validity>,
    /// The member's clock at the second reading.
    clock: Option<i64>,
}

/// Seconds since 1970.
pub(super) fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

/// Probes the endpoints and all client URLs. A URL may lead to another member than the one that advertises it.
pub(super) async fn members(
    globals: &Globals,
    client: &Client,
    list: MemberListResponse,
) -> Result<ClusterFacts> {
    let mut urls = BTreeSet::from_iter(globals.endpoints().await?);
    let list = if is_of_proxy(&list) { real_list(client, &urls).await } else { Some(list) };
    let Some(list) = list else { return Ok(behind_proxy(client).await) };
    urls.extend(list.members.iter().flat_map(|member| member.client_ur_ls.clone()));
    let probing = join_all(urls.iter().map(|url| Probe::run(globals, Some(client), url.clone())));
    let comparing = Box::pin(agreement::compare(client, &urls, &list));
    let (probes, read, has_auth, comparison, has_kubernetes) =
        join5(probing, read(client, WINDOW), has_auth(client), comparing, Box::pin(has_kubernetes(client)))
            .await;
    let has_certificate = globals.plain_http("")?.1.is_some_and(|tls| tls.cert_file.is_some());
    let of = |member: &Member| {
        let found = probes.iter().filter(|probe| probe.member_id() == Some(member.id));
        found.max_by_key(|probe| (probe.scrapes.is_ok(), probe.statuses.is_ok(), probe.certificates.len()))
    };
    let known = || list.members.iter().filter_map(of);
    let newest = known().filter_map(|probe| probe.applied(0)).fold(0.0, f64::max);
    let mut members: Vec<_> = list.members.iter().map(SurveyedMember::listed).collect();
    for (listed, member) in list.members.iter().zip(&mut members) {
        let probe = of(listed).inspect(|probe| probe.describe(member, newest));
        describe_listeners(
            listed,
            member,
            probe.is_some_and(|probe| !probe.certificates.is_empty()) && !has_certificate,
        );
        if probe.is_some() {
            comparison.describe(member);
            describe_restarts(member, known().filter_map(|probe| Some(&probe.scrapes.as_ref().ok()?[1])));
        }
    }
    let is_inside = list
        .members
        .iter()
        .any(|member| of(member).is_some_and(|probe| member.client_ur_ls.contains(&probe.url)));
    for (at, listed) in list.members.iter().enumerate().filter(|(_, listed)| of(listed).is_none()) {
        let tried = probes.iter().find(|probe| listed.client_ur_ls.contains(&probe.url));
        let why = tried.map_or_else(|| "has no client URL".to_owned(), Probe::failure);
        // A firewall or a port forward may hide a healthy member from this client.
        let scraped = || known().filter_map(|probe| probe.scrapes.as_ref().ok());
        let is_heard = scraped().any(|[before, after]| after.has_heard(before, listed.id));
        // etcd 3.7 counts a hung peer as connected. But followers exchange no messages, so they know no more.
        let only_followers = members.iter().filter_map(|peer| peer.facts.leader).all(|leader| {
            ![0, listed.id].contains(&leader) && scraped().all(|[_, after]| after.member_id() != Some(leader))
        });
        if is_heard
            || only_followers && members.iter().any(|peer| peer.facts.links.get(&listed.id) == Some(&true))
        {
            members[at].why_unknown = format!("its peers are connected to it, but it {why}");
        } else if scraped().next().is_none() && !is_inside && read == Some(Ok(())) {
            members[at].why_unknown = format!("no metrics of its peers are readable, and it {why}");
        } else {
            members[at].presence = Presence::Unreachable(why);
        }
    }
    let statuses: Vec<_> = known().filter_map(|probe| probe.statuses.as_ref().ok()).collect();
    let alarms = statuses.iter().flat_map(|[_, status]| &status.errors).filter_map(|error| alarm(error));
    Ok(ClusterFacts {
        members,
        is_partial: false,
        read,
        alarms: (!statuses.is_empty()).then(|| alarms.collect()),
        has_auth: has_auth.clone().ok().flatten(),
        has_kubernetes,
        write_error: has_auth.err(),
        largest_prefix: None,
    })
}

/// A gRPC proxy may list itself instead of the members.
pub(super) fn is_of_proxy(list: &MemberListResponse) -> bool {
    list.header.is_none()
}

async fn real_list(client: &Client, endpoints: &BTreeSet<String>) -> Option<MemberListResponse> {
    let lists = endpoints
        .iter()
        .map(|url| in_time(async move { client.only(url).await?.members_serializable().await }));
    join_all(lists).await.into_iter().flatten().find(|list| !is_of_proxy(list))
}

/// What a proxy passes on about the cluster.
async fn behind_proxy(client: &Client) -> ClusterFacts {
    let (read, has_auth, status) =
        join3(read(client, WINDOW), has_auth(client), in_time(client.status())).await;
    ClusterFacts {
        is_partial: true,
        read: read.or(Some(Ok(()))),
        write_error: has_auth.err(),
        alarms: status.ok().map(|status| status.errors.iter().filter_map(|error| alarm(error)).collect()),
        ..ClusterFacts::default()
    }
}

/// Reads only the metrics of the endpoints. `None` if no endpoint has any.
pub(super) async fn endpoints(globals: &Globals) -> Option<ClusterFacts> {
    let probes =
        join_all(globals.endpoints().await.ok()?.into_iter().map(|url| Probe::run(globals, None, url))).await;
    let newest = probes.iter().filter_map(|probe| probe.applied(0)).fold(0.0, f64::max);
    let members = probes.iter().map(|probe| {
        let listed =
            Member { id: probe.member_id().unwrap_or(0), name: probe.url.clone(), ..Member::default() };
        let mut member = SurveyedMember::listed(&listed);
        match probe.member_id() {
            Some(_) => probe.describe(&mut member, newest),
            None => member.presence = Presence::Unreachable(probe.failure()),
        }
        member
    });
    let cluster = ClusterFacts { members: members.collect(), is_partial: true, ..ClusterFacts::default() };
    probes.iter().any(|probe| probe.member_id().is_some()).then_some(cluster)
}

/// Peers that have run for long do not tell when they lost a member. That matters only if it has just started.
fn describe_restarts<'a>(member: &mut SurveyedMember, scrapes: impl Iterator<Item = &'a Scrape>) {
    let peers = scrapes.filter(|scrape| scrape.member_id() != Some(member.id));
    let losses = peers.filter_map(|scrape| scrape.disconnects().remove(&member.id)).reduce(f64::min);
    if let Some(losses) = losses.filter(|losses| *losses > 3.0)
        && member.facts.uptime_seconds < ELECTIONS_WINDOW.as_secs_f64()
    {
        let why = format!(
            "it has just started, and its peers have lost it {losses:.0} times since their own start"
        );
        member.gaps.insert(Check::Reachability, why);
    }
}

/// `is_open` says that the member has served this client over TLS without a certificate.
fn describe_listeners(listed: &Member, member: &mut SurveyedMember, is_open: bool) {
    let client_urls = listed.client_ur_ls.clone();
    let peer_urls = listed.peer_ur_ls.clone();
    member.facts.reload_errors = Some(Vec::new());
    if client_urls.iter().chain(&peer_urls).any(|url| url.contains("s://")) {
        member.gaps.insert(
            Check::Certificates,
            "it hides its peer certificates, CAs and rejected clients".to_owned(),
        );
    }
    for check in [Check::Auth, Check::Tls] {
        member.gaps.insert(check, "it may listen on more URLs than it advertises".to_owned());
    }
    member.facts.listeners = Some(Listeners {
        client_urls,
        peer_urls,
        verifies_clients: is_open.then_some(false),
        verifies_peers: None,
    });
}

pub(super) fn is_denial(error: &Error) -> bool {
    error.is(status::PERMISSION_DENIED) || error.is(status::USER_EMPTY)
}

/// A member checks the permission after the quorum has confirmed the read.
pub(super) async fn read(client: &Client, limit: Duration) -> Option<Result<(), String>> {
    match timeout(limit, client.get("health").count_only().into_future())
        .await
        .unwrap_or(Err(Error::DeadlineExceeded))
    {
        Err(error) if error.is(status::NOT_SUPPORTED_FOR_LEARNER) => None,
        Err(error) if !is_denial(&error) => Some(Err(error.to_string())),
        _ => Some(Ok(())),
    }
}

async fn has_kubernetes(client: &Client) -> bool {
    let counting = client.get("/registry/").prefix().count_only().serializable().into_future();
    matches!(timeout(WINDOW, counting).await, Ok(Ok(found)) if found.count > 0)
}

/// etcd passes this question through its log, so an error means that writes fail. It is asked between the readings,
/// which then have fsyncs to measure.
async fn has_auth(client: &Client) -> Result<Option<bool>, String> {
    sleep(WINDOW / 5).await;
    let deadline = Instant::now() + WINDOW / 2;
    let has_auth = match timeout(WINDOW, client.auth_status()).await.unwrap_or(Err(Error::DeadlineExceeded)) {
        Ok(status) => Some(status.enabled),
        Err(error) if is_denial(&error) => Some(true),
        Err(error) if matches!(error.code(), None | Some(Code::Unavailable | Code::ResourceExhausted)) => {
            return Err(error.to_string());
        }
        Err(_) => None,
    };
    for _ in 1..LOG_REQUESTS {
        drop(timeout_at(deadline, client.auth_status()).await);
    }
    Ok(has_auth)
}

/// Parses an error of a status, such as `memberID:7 alarm:NOSPACE`. Listing the alarms would need a quorum.
pub(super) fn alarm(error: &str) -> Option<AlarmMember> {
    let field = |name| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    Some(AlarmMember { member_id, alarm: AlarmType::from_str_name(field("alarm:")?)?.into() })
}

impl Probe {
    async fn run(globals: &Globals, client: Option<&Client>, url: String) -> Self {
        let second = Instant::now() + WINDOW;
        let mut details = ServerDetails::default();
        let statuses = async {
            let client = client.ok_or("there is no login")?;
            let (client, before) = in_time(async {
                let client = client.only(&url).await?;
                client.status().await.map(|status| (client, status))
            })
            .await?;
            sleep_until(second).await;
            Ok([before, in_time(client.status()).await?])
        };
        let scrapes = async {
            let before = in_time(metrics_page::read(globals, &url, &mut details)).await?;
            sleep_until(second).await;
            let same_member = async {
                for _ in 0..if before.member_id().is_some() { BACKENDS_MAX } else { 0 } {
                    let after = metrics_page::read(globals, &url, &mut details).await?;
                    if after.member_id() == before.member_id() {
                        return Ok(after);
                    }
                }
                Err(Box::<dyn std::error::Error>::from("the URL leads to a proxy or load balancer"))
            };
            let after = in_time(same_member).await?;
            Ok([before, after])
        };
        let (statuses, scrapes) = join(Box::pin(statuses), Box::pin(scrapes)).await;
        Self { url, statuses, scrapes, certificates: details.certificates, clock: details.clock }
    }

    fn member_id(&self) -> Option<u64> {
        match (&self.scrapes, &self.statuses) {
            (Ok([_, scrape]), _) => scrape.member_id(),
            (_, statuses) => Some(statuses.as_ref().ok()?[1].header.as_ref()?.member_id),
        }
    }

    fn applied(&self, reading: usize) -> Option<f64> {
        match &self.statuses {
            Ok(statuses) => Some(statuses[reading].raft_applied_index as f64),
            Err(_) => self.scrapes.as_ref().ok()?[reading].applied(),
        }
    }

    /// Why the member that advertises this URL was not found there.
    fn failure(&self) -> String {
        let why = self.scrapes.as_ref().err().map_or("another member responds there", String::as_str);
        format!("cannot be queried at {}: {why}", self.url)
    }

    /// `newest` is the last entry that any member had applied at the first reading.
    fn describe(&self, member: &mut SurveyedMember, newest: f64) {
        member.facts.now = now();
        member.lag = self.applied(1).map(|applied| newest - applied);
        member.clock = self.clock.filter(|_| self.scrapes.is_ok());
        member.facts.certificates = Some(Certificate::list(self.certificates.clone(), "--cert-file", ""));
        if let Ok([_, status]) = &self.statuses {
            member.version = Some(format!("etcd {}", status.version));
            member.facts.leader = Some(status.leader);
            let quota = Share { used: status.db_size as f64, limit: status.db_size_quota as f64 };
            member.facts.quota = (status.db_size_quota != 0).then_some(quota);
        }
        match &self.scrapes {
            Ok([before, after]) => after.describe(before, WINDOW.as_secs_f64(), member),
            Err(error) => member.why_unknown = format!("cannot read /metrics: {error}"),
        }
    }
}

pub(super) async fn in_time<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    timeout(TIMEOUT, Box::pin(call)).await.map_err(|_| "timeout")?.map_err(|error| error.to_string())
}
