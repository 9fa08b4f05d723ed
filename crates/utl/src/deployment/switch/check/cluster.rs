//! Asks the member and its peers for their health, with the certificates that the member itself has.

use std::path::PathBuf;

use config::Config;
use datadir::MemberRecord;
use diagnosis::Scrape;
use futures_util::future::join_all;
use serde_json::Value;
use server::takeover::EtcdRelease;
use tls::{Settings, Side};

use super::Severity::{Advice, Problem, Unchecked};
use super::http::{self, FetchError};
use super::{LOGIN, Report};

/// etcd rejects writes at a member that is this many entries behind.
const BEHIND_ENTRIES: f64 = 5000.0;
const COMMITTED: &str = "etcd_server_proposals_committed_total";

/// What the member's client port tells.
#[derive(Debug)]
pub(super) struct MemberMetrics {
    scrape: Scrape,
    /// The minor version of etcd 3.
    pub(super) minor: u64,
    pub(super) release: Option<EtcdRelease>,
    /// The top of the v2 store; empty without that API.
    pub(super) v2_root: String,
}

impl MemberMetrics {
    pub(super) fn value(&self, name: &str) -> Option<f64> {
        self.scrape.value(name)?.ok()
    }
}

pub(super) async fn examine(
    config: &Config,
    certificate: Option<(PathBuf, PathBuf)>,
    with_peers: bool,
    report: &mut Report,
) -> Option<MemberMetrics> {
    let peer = peer_settings(config);
    let mut urls = config.listen_client_http_urls.iter().chain(&config.listen_client_urls);
    let url = local(urls.find(|url| url.starts_with("http")).map_or("", String::as_str));
    let (client, version) = match log_in(&url, config, certificate, &peer).await {
        Ok(found) => found,
        Err(true) => {
            let action = "Name a client's certificate on this host with --cert and --key.";
            report.add(Problem, LOGIN, format!("{url} rejects the certificates of this check"), action);
            return None;
        }
        Err(false) => {
            report.add(
                Problem,
                "health",
                format!("{url} does not respond to this check"),
                "Repair the member.",
            );
            return None;
        }
    };
    let get = async |path| http::get(&url, path, &client).await.unwrap_or_default();
    let health = get("/health").await;
    let scrape = Scrape::parse(&get("/metrics").await);
    let says_true =
        |page: &str| serde_json::from_str::<Value>(page).is_ok_and(|json| json["health"] == "true");
    report.is_full = health.contains("NOSPACE") && says_true(&get("/health?exclude=NOSPACE").await);
    report.is_healthy = says_true(&health) || report.is_full;
    if !report.is_healthy {
        report.add(
            Problem,
            "health",
            format!("the member is unhealthy: {}", health.trim()),
            "Repair the cluster first.",
        );
    }
    let minor = version.strip_prefix("3.").and_then(|rest| rest.split('.').next()?.parse().ok()).unwrap_or(0);
    if minor < 4 {
        report.add(Problem, "version", format!("etcd has version {version}"), "Upgrade it to 3.4 or later.");
    }
    let v2_root = if config.enable_v2 { get("/v2/keys").await } else { String::new() };
    // With authentication, the v2 API answers with an error.
    report.member.has_v2_keys = v2_root.contains("\"nodes\"") || v2_root.contains("errorCode");
    let metrics = MemberMetrics { scrape, minor, release: EtcdRelease::parse(&version), v2_root };
    read_members(config, &peer, &metrics, report).await;
    if with_peers {
        Box::pin(check_certificates(config, &url, &client, report)).await;
        let members = report.member.members.clone();
        let states = join_all(members.iter().map(|member| ask_member(member, &peer, &client))).await;
        members.iter().zip(states).for_each(|(member, state)| judge(member, state, &metrics, report));
    }
    Some(metrics)
}

/// The address at which this host reaches its own listener.
fn local(url: &str) -> String {
    url.replace("://0.0.0.0:", "://127.0.0.1:").replace("://[::]:", "://[::1]:")
}

/// How the member calls its peers.
fn peer_settings(config: &Config) -> Settings {
    let settings = config.peer_tls.settings.clone();
    Settings { insecure_skip_verify: config.peer_tls.auto && settings.is_empty(), ..settings }
}

/// Finds a certificate that the client port accepts, and returns it with etcd's version. No secret is sent, so the server is
/// not verified. The error tells whether the port has rejected all certificates.
async fn log_in(
    url: &str,
    config: &Config,
    certificate: Option<(PathBuf, PathBuf)>,
    peer: &Settings,
) -> Result<(Settings, String), bool> {
    let of = |settings: &Settings| {
        let as_client = settings.client_cert_file.clone().zip(settings.client_key_file.clone());
        as_client.or_else(|| settings.cert_file.clone().zip(settings.key_file.clone()))
    };
    let candidates = [certificate, of(&config.client_tls.settings), of(peer)].into_iter().flatten().map(Some);
    for candidate in candidates.chain([None]) {
        let (cert_file, key_file) = candidate.unzip();
        let settings = Settings { cert_file, key_file, insecure_skip_verify: true, ..Settings::default() };
        match http::get(url, "/version", &settings).await {
            Ok(page) => {
                let page = serde_json::from_str::<Value>(&page).unwrap_or_default();
                return Ok((settings, page["etcdserver"].as_str().ok_or(false)?.to_owned()));
            }
            Err(FetchError::Rejected(_)) => {}
            Err(FetchError::Unreachable(_)) => return Err(false),
        }
    }
    Err(url.starts_with("https"))
}

async fn read_members(config: &Config, peer: &Settings, metrics: &MemberMetrics, report: &mut Report) {
    let url = local(config.listen_peer_urls.first().map_or("", String::as_str));
    let page = http::get(&url, "/members", &Settings { insecure_skip_verify: true, ..peer.clone() }).await;
    let members = page.map_err(|error| error.text().to_owned());
    match members
        .and_then(|page| serde_json::from_str::<Vec<MemberRecord>>(&page).map_err(|error| error.to_string()))
    {
        Ok(mut members) => {
            members.sort_by_key(|member| member.id);
            let own = members.iter().find(|member| Some(member.id) == metrics.scrape.member_id());
            report.member.own =
                own.or(members.iter().find(|member| member.name == config.name)).cloned().unwrap_or_default();
            report.member.members = members;
        }
        Err(error) => {
            let text = format!("the member's peer certificate cannot list the members at {url}: {error}");
            report.add(
                Problem,
                "members",
                text,
                "The certificate must be valid for servers and for clients.",
            );
        }
    }
}

/// Checks that the listeners of etcd-rs would accept the certificates that etcd's listeners have just accepted.
async fn check_certificates(config: &Config, url: &str, client: &Settings, report: &mut Report) {
    let action = "Issue another certificate; compatibility.md lists the limits.";
    let peer = &config.peer_tls.settings;
    if config.listen_peer_urls.iter().any(|url| url.starts_with("https"))
        && let Some(reason) = http::rejection(peer, Side::Client, peer).await
    {
        report.add(
            Problem,
            "certificates",
            format!("etcd-rs rejects the peer certificate: {reason}"),
            action,
        );
    }
    if let Some(file) = client.cert_file.as_ref().filter(|_| url.starts_with("https"))
        && let Some(reason) = http::rejection(&config.client_tls.settings, Side::Client, client).await
    {
        report.add(
            Problem,
            "certificates",
            format!("etcd-rs rejects the client {}: {reason}", file.display()),
            action,
        );
    }
}

/// Calls a member's peer URL as etcd-rs would. Returns its commit index, if its client URL tells that.
async fn ask_member(
    member: &MemberRecord,
    peer: &Settings,
    client: &Settings,
) -> Result<Option<f64>, FetchError> {
    http::get(member.peer_urls.first().map_or("", String::as_str), "/version", peer).await?;
    let Some(url) = member.client_urls.first() else { return Ok(None) };
    let page = http::get(&local(url), "/metrics", client).await.unwrap_or_default();
    Ok(Scrape::parse(&page).value(COMMITTED).and_then(Result::ok))
}

fn judge(
    member: &MemberRecord,
    state: Result<Option<f64>, FetchError>,
    metrics: &MemberMetrics,
    report: &mut Report,
) {
    let url = member.peer_urls.join(",");
    let name = if member.name.is_empty() { &url } else { &member.name };
    let is_own = member.id == report.member.own.id;
    let is_alone = report.member.members.len() == 1;
    match (state, metrics.value(COMMITTED)) {
        _ if member.is_learner => {
            report.add(Problem, "members", format!("{name} is a learner"), "Promote or remove it.");
        }
        // A sole member has no peer that calls its peer port.
        (Err(_), _) if is_alone => {}
        (Err(FetchError::Unreachable(error)), _) if is_own => {
            let action =
                "If the other members cannot reach it either, see \"Unreachable members\" in clustering.md.";
            report.add(
                Advice,
                "members",
                format!("this host cannot reach its own peer URL {url}: {error}"),
                action,
            );
        }
        (Err(FetchError::Unreachable(error)), _) => {
            report.add(
                Problem,
                "members",
                format!("{name} is down at {url}: {error}"),
                "Start or remove it.",
            );
        }
        (Err(FetchError::Rejected(error)), _) => {
            let action = "Issue another certificate; compatibility.md lists the limits.";
            report.add(
                Problem,
                "certificates",
                format!("etcd-rs cannot call {name} at {url}: {error}"),
                action,
            );
        }
        (Ok(Some(theirs)), Some(own)) if own - theirs > BEHIND_ENTRIES => {
            let text = format!("{name} is {} entries behind", own - theirs);
            report.add(
                Advice,
                "members",
                text,
                "That lengthens the pause. Look at its disk and its network.",
            );
        }
        (Ok(None), _) if !is_own => {
            report.add(
                Unchecked,
                "members",
                format!("whether {name} is behind; its client URL shows no metrics"),
                "",
            );
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_named_only_if_it_is_far_behind_or_shows_no_metrics() {
        let scrape = Scrape::parse(&format!("{COMMITTED} 1e+04\n"));
        let metrics = MemberMetrics { scrape, minor: 4, release: None, v2_root: String::new() };
        let member = MemberRecord { id: 2, name: "b".to_owned(), ..MemberRecord::default() };
        for (committed, expected) in [
            (Some(20_000.0), None),
            (Some(5000.0), None),
            (Some(4999.0), Some((Advice, "b is 5001 entries behind"))),
            (None, Some((Unchecked, "whether b is behind; its client URL shows no metrics"))),
        ] {
            let mut report = Report::default();
            judge(&member, Ok(committed), &metrics, &mut report);
            let found = report.findings.first().map(|finding| (finding.severity, &*finding.text));
            assert_eq!(found, expected, "{committed:?}");
        }
    }
}
