//! The client's view: whether each given and advertised URL leads to this cluster.
//!
//! A given URL must work. An advertised one may be hidden from this host, or be meant for clients with other
//! credentials, so its failure is a problem only with evidence that other clients share it.

use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};
use api::etcdrs::v1::{CheckClusterResponse, Finding};
use api::etcdserverpb::Member;

use super::{finding, host, is_local, unchecked};
use crate::facts::member_name;
use crate::report::is_problem;
use crate::visits::{Obstacle, Responder, Visit};

pub(crate) const NAME: &str = "endpoints";

struct View<'a> {
    report: &'a CheckClusterResponse,
    visits: &'a [Visit],
    /// A given URL of the cluster that the report describes, and its member.
    home: (&'a str, &'a Responder),
}

/// Each finding with the name of its check.
pub(crate) fn findings(report: &CheckClusterResponse, visits: &[Visit]) -> Vec<(&'static str, Finding)> {
    let given = visits.iter().filter(|visit| visit.is_given);
    let responders = given.filter_map(|visit| Some((&*visit.url, visit.result.as_ref().ok()?)));
    let header = report.header.unwrap_or_default();
    let home = responders.min_by_key(|(_, one)| {
        (one.cluster_id != header.cluster_id, one.members.is_empty(), one.entry(header.member_id).is_none())
    });
    let no_responder = Responder::default();
    let view = View { report, visits, home: home.unwrap_or(("", &no_responder)) };
    let mut findings: Vec<_> = visits.iter().filter_map(|visit| view.judge(visit)).collect();
    findings.extend(view.home.1.members.iter().filter_map(useless_url).map(|finding| (NAME, finding)));
    if view.home.1.members.is_empty() {
        findings.push((NAME, unchecked("no endpoint has listed the members' URLs")));
    }
    findings
}

/// Clients that sync their endpoints with the member list would call their own host.
fn useless_url(member: &Member) -> Option<Finding> {
    let is_useless = |url: &String| is_local(url) || ["0.0.0.0", "::"].contains(&&*host(url));
    let url = member.client_ur_ls.first()?;
    (member.client_ur_ls.iter().all(is_useless) && !member.peer_ur_ls.iter().all(is_useless)).then(|| {
        let action = "Set --advertise-client-urls to an address that clients reach.";
        let mut finding =
            finding("local-url", Advice, format!("advertises {url}, which other hosts cannot use"), action);
        finding.members.push(member_name(member));
        finding
    })
}

impl View<'_> {
    fn judge(&self, visit: &Visit) -> Option<(&'static str, Finding)> {
        let members = self.advertisers(&visit.url);
        if members.is_empty() && !visit.is_given {
            return None;
        }
        let is_explained = self.report.findings.iter().filter(|old| is_problem(old)).any(|old| {
            old.check == "reachability" && old.members.iter().any(|name| members.contains(name))
                || old.check == "quorum" && visit.result.is_ok() && !self.serves_reads()
        });
        let (check, mut finding) = match &visit.result {
            Ok(other) if !other.shares_cluster(self.home.1) => (NAME, self.foreign(visit, other)),
            _ if is_explained => return None,
            Ok(Responder { rejects_token: true, .. }) => {
                let text = format!("{} rejects the tokens that {} issues", visit.url, self.home.0);
                let action = "Give all members the same --auth-token, keys and time.";
                (NAME, finding("token-rejected", Warning, text, action))
            }
            Ok(Responder { read_error: None, is_stalling: true, .. }) => {
                let text = format!("{} serves small responses, but /metrics times out", visit.url);
                let action = "Check the MTU between this host and the member, and the member's load.";
                (NAME, finding("large-responses-lost", Warning, text, action))
            }
            Err(Obstacle::Learner) if !visit.is_given => return None,
            Err(Obstacle::Learner) => {
                let text = format!("{} leads to a learner, which refuses most requests", visit.url);
                let action = "Promote it, or remove it from the load balancer and the clients' endpoints.";
                (NAME, finding("learner", Advice, text, action))
            }
            Ok(Responder { read_error, .. }) => {
                let text = format!("a linearizable read at {} fails: {}", visit.url, read_error.as_ref()?);
                let action = "Check that member's log, its disk and its link to the leader.";
                (NAME, finding("read-fails", Warning, text, action))
            }
            Err(Obstacle::Handshake(error)) if visit.is_given || self.fails_for_all(visit, error) => {
                let action =
                    "Give the member a certificate for this address, from the CA that its clients trust.";
                let text = format!("the TLS handshake at {} fails: {error}", visit.url);
                ("certificates", finding("handshake-fails", Warning, text, action))
            }
            Err(Obstacle::Other(error)) if visit.is_given => {
                let action = "Check the member's log, its load and the firewall, or remove the URL from the clients' endpoints.";
                (NAME, finding("unusable", Warning, format!("{} is unusable: {error}", visit.url), action))
            }
            Err(Obstacle::Handshake(error) | Obstacle::Other(error)) => {
                (NAME, unchecked(&format!("this client cannot use {}: {error}", visit.url)))
            }
        };
        finding.members = members;
        Some((check, finding))
    }

    fn serves_reads(&self) -> bool {
        self.visits
            .iter()
            .any(|visit| visit.result.as_ref().is_ok_and(|responder| responder.read_error.is_none()))
    }

    /// The names of the members that advertise a URL.
    fn advertisers(&self, url: &str) -> Vec<String> {
        let members =
            self.home.1.members.iter().filter(|member| member.client_ur_ls.iter().any(|own| own == url));
        let mut names: Vec<_> = members.map(member_name).collect();
        names.sort();
        names
    }

    /// The given URLs that no member advertises: load balancers, port forwards and aliases.
    fn detours(&self) -> impl Iterator<Item = &Visit> {
        self.visits.iter().filter(|visit| visit.is_given && self.advertisers(&visit.url).is_empty())
    }

    /// Whether the handshake at an advertised URL fails because of the member, and not because of this client's files.
    fn fails_for_all(&self, visit: &Visit, error: &str) -> bool {
        let is_proof = |other: &Visit| {
            other.result.is_ok()
                && other.url.starts_with("https://")
                && ![Vec::new(), self.advertisers(&visit.url)].contains(&self.advertisers(&other.url))
        };
        // Behind a load balancer, the certificates may name only the balancer.
        self.visits.iter().any(is_proof)
            || tls::is_wrong_host(error) && self.detours().all(|detour| is_local(&detour.url))
    }

    fn foreign(&self, visit: &Visit, other: &Responder) -> Finding {
        let url = &visit.url;
        let (home_url, home) = self.home;
        if !visit.is_given {
            // Through a port forward, a member's loopback address is another one than this client's.
            if is_local(url) && self.detours().next().is_some() {
                return unchecked(&format!("on this host, {url} leads to another cluster"));
            }
            let text = format!("advertises {url}, which leads to another cluster");
            return finding("other-cluster", Warning, text, "Correct --advertise-client-urls or DNS.");
        }
        if other.is_fenced() {
            let action = "Remove it from the clients' endpoints. Do not disarm the fence.";
            return match other.read_error {
                None => finding(
                    "fenced-serves-reads",
                    Warning,
                    format!("{url} belongs to a fenced cluster, and serves its old data"),
                    action,
                ),
                Some(_) => finding("fenced", Advice, format!("{url} belongs to a fenced cluster"), action),
            };
        }
        let are_standbys = !home.source.is_empty() && home.source == other.source;
        if home.is_fenced() || are_standbys || self.may_follow(home, other) || self.may_follow(other, home) {
            return unchecked(&format!(
                "{url} belongs to a standby or its source, which needs a check of its own"
            ));
        }
        let action = "Their data differs, so give the clients only one of them. A restore or bootstrap without the cluster \
                      flags causes this. See docs/recovery.md.";
        let text = format!("{home_url} and {url} belong to separate clusters");
        finding("separate-clusters", Critical, text, action)
    }

    /// Whether a standby follows `source`, as far as this client reaches the URLs of its source.
    fn may_follow(&self, standby: &Responder, source: &Responder) -> bool {
        let visits = self.visits.iter().filter(|visit| standby.source.contains(&visit.url));
        let mut reached = visits.filter_map(|visit| visit.result.as_ref().ok()).peekable();
        !standby.source.is_empty()
            && (reached.peek().is_none() || reached.any(|one| one.shares_cluster(source)))
    }
}
