//! Collects the facts of members that cannot check their cluster, from their status and metrics.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use api::etcdserverpb::{AlarmMember, AlarmType, Member, MemberListResponse, StatusResponse};
use api::status;
use client::{Client, Error};
use diagnosis::{Certificate, Check, ClusterFacts, Listeners, Presence, Scrape, Share, SurveyedMember};
use futures_util::future::{join, join_all, join3};
use tls::{Connector, Validity};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::failure::Outcome;
use crate::global::Globals;
use crate::https_proxy;

/// The time between the two readings of a member.
const WINDOW: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_BYTES_MAX: usize = 16 << 20;

/// Two readings of one URL.
struct Probe {
    url: String,
    statuses: Result<[StatusResponse; 2], String>,
    scrapes: Result<[Scrape; 2], String>,
    certificates: Vec<Validity>,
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
) -> Outcome<ClusterFacts> {
    let mut urls = BTreeSet::from_iter(globals.endpoints().await?);
    urls.extend(list.members.iter().flat_map(|member| member.client_ur_ls.clone()));
    let probing = join_all(urls.into_iter().map(|url| Probe::run(globals, Some(client), url)));
    let (probes, read, has_auth) = join3(probing, read(client), has_auth(client)).await;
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
    }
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
        has_auth,
    })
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

/// `is_open` says that the member has served this client over TLS without a certificate.
fn describe_listeners(listed: &Member, member: &mut SurveyedMember, is_open: bool) {
    let (client_urls, peer_urls) = (listed.client_ur_ls.clone(), listed.peer_ur_ls.clone());
    if client_urls.iter().chain(&peer_urls).any(|url| url.contains("s://")) {
        member.gaps.insert(
            Check::Certificates,
            "a client cannot see its peer certificates and trusted CAs".to_owned(),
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

fn is_denial(error: &Error) -> bool {
    error.is(status::PERMISSION_DENIED) || error.is(status::USER_EMPTY)
}

/// A member checks the permission after the quorum has confirmed the read.
async fn read(client: &Client) -> Option<Result<(), String>> {
    match timeout(WINDOW, client.get("health").count_only().into_future())
        .await
        .unwrap_or(Err(Error::DeadlineExceeded))
    {
        Err(error) if error.is(status::NOT_SUPPORTED_FOR_LEARNER) => None,
        Err(error) if !is_denial(&error) => Some(Err(error.to_string())),
        _ => Some(Ok(())),
    }
}

/// etcd passes this question through its log. It is asked between the readings, which then have an fsync to measure.
async fn has_auth(client: &Client) -> Option<bool> {
    sleep(WINDOW / 5).await;
    match timeout(WINDOW, client.auth_status()).await.ok()? {
        Ok(status) => Some(status.enabled),
        Err(error) => is_denial(&error).then_some(true),
    }
}

/// Parses an error of a status, such as `memberID:7 alarm:NOSPACE`. Listing the alarms would need a quorum.
fn alarm(error: &str) -> Option<AlarmMember> {
    let field = |name| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    Some(AlarmMember { member_id, alarm: AlarmType::from_str_name(field("alarm:")?)?.into() })
}

impl Probe {
    async fn run(globals: &Globals, client: Option<&Client>, url: String) -> Self {
        let (second, mut certificates) = (Instant::now() + WINDOW, Vec::new());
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
            let before = in_time(scrape(globals, &url, &mut certificates)).await?;
            sleep_until(second).await;
            let after = in_time(scrape(globals, &url, &mut certificates)).await?;
            if after.member_id().is_none() || after.member_id() != before.member_id() {
                return Err("the URL leads to a proxy or load balancer".to_owned());
            }
            Ok([before, after])
        };
        let (statuses, scrapes) = join(Box::pin(statuses), Box::pin(scrapes)).await;
        Self { url, statuses, scrapes, certificates }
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
        (member.facts.now, member.lag) = (now(), self.applied(1).map(|applied| newest - applied));
        member.facts.certificates = Some(Certificate::list(self.certificates.clone(), "--cert-file", ""));
        if let Ok([_, status]) = &self.statuses {
            (member.version, member.facts.leader) =
                (Some(format!("etcd {}", status.version)), Some(status.leader));
            let quota = Share { used: status.db_size as f64, limit: status.db_size_quota as f64 };
            member.facts.quota = (status.db_size_quota != 0).then_some(quota);
        }
        match &self.scrapes {
            Ok([before, after]) => after.describe(before, member),
            Err(error) => member.why_unknown = format!("cannot read /metrics: {error}"),
        }
    }
}

async fn in_time<T, E: ToString>(call: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    timeout(TIMEOUT, Box::pin(call)).await.map_err(|_| "timeout")?.map_err(|error| error.to_string())
}

/// Also sets the `certificates` that the server presents.
async fn scrape(
    globals: &Globals,
    url: &str,
    certificates: &mut Vec<Validity>,
) -> Result<Scrape, Box<dyn std::error::Error>> {
    if url.starts_with("unix") {
        return Err("the URL is a Unix socket".into());
    }
    let (host, settings) = globals.plain_http(url).map_err(|failure| failure.message.unwrap_or_default())?;
    let stream = https_proxy::connect(&host).await.map_err(|error| crate::go::os_error(&error))?;
    let request = http::Request::get("/metrics").body(Vec::new().into())?;
    let response = match settings {
        None => serve::http1::exchange(stream, &host, request, PAGE_BYTES_MAX).await?,
        Some(settings) => {
            let stream = Box::new(Connector::http1(settings)?.connect(tcp::host(&host), stream).await?);
            *certificates = Validity::of_server(&stream);
            serve::http1::exchange(stream, &host, request, PAGE_BYTES_MAX).await?
        }
    };
    if !response.status().is_success() {
        return Err(format!("status {}", response.status()).into());
    }
    Ok(Scrape::parse(&String::from_utf8_lossy(response.body())))
}
