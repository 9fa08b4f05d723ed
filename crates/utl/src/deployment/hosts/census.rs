//! Which members serve, and whether the cluster can spare one of them.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use ctl::failure::Result;
use ctl::output::err_line;
use serde_json::Value;

use super::DATA_DIR;
use super::cluster_host::ClusterHost;
use super::connection::shell_word;
use super::service::{MEMBER, Process};
use crate::deployment::init::env_file;

const TOKEN: &str = "ETCD_INITIAL_CLUSTER_TOKEN";
/// A failed query with one of these texts has reached a member, but the member rejects root's certificate or user.
const REFUSALS: [&str; 4] = ["tls: ", "permission denied", "user name", "authentication"];
const REFUSED: &str = "it runs, but refuses the queries of root";
/// Members that seem to lack a quorum may be in an election.
const ELECTION_WAIT: Duration = Duration::from_secs(10);

/// What a member says about itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberStatus {
    pub(crate) cluster: u64,
    id: u64,
    pub(crate) revision: i64,
    pub(super) leader: u64,
    pub(crate) is_leader: bool,
    is_learner: bool,
    /// The errors in the member's status, such as alarms.
    pub(crate) errors: Vec<String>,
    /// Why a linearizable read through this member has failed.
    read_error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct MemberState {
    pub(crate) process: Process,
    /// The error says why there is no status.
    pub(crate) status: Result<MemberStatus, String>,
    /// Whether its process is ready, and belongs to this cluster. The package starts a default member, which does
    /// not count.
    pub(crate) is_ready: bool,
}

#[derive(Debug)]
pub(crate) struct Census {
    /// In the order of the hosts.
    pub(crate) members: Vec<MemberState>,
    /// The names of the voters; empty without a quorum.
    pub(crate) voters: Vec<String>,
    serving_voters: BTreeSet<u64>,
}

impl MemberState {
    pub(super) fn of(host: &ClusterHost) -> Result<Self> {
        let process = MEMBER.process(host)?;
        let wanted = env_file::values(&host.member.text(MEMBER.file));
        let is_ready =
            process.is_ready() && wanted.get(TOKEN).map_or("", String::as_str) == process.variable(TOKEN);
        let status = match is_ready {
            true => status(host, client_url(&process))?,
            false if process.is_started() => {
                Err("it has started, but has not caught up with a quorum".to_owned())
            }
            false => Err("it does not run".to_owned()),
        };
        Ok(Self { process, status, is_ready })
    }

    fn unknown() -> Self {
        Self { process: Process::default(), status: Err("its host has failed".to_owned()), is_ready: false }
    }

    fn refusal(&self) -> Option<String> {
        self.serving().err().filter(|reason| reason.starts_with(REFUSED))
    }

    /// Its status if it serves linearizable reads and has its final role, or why not.
    pub(crate) fn serving(&self) -> Result<&MemberStatus, String> {
        let status = self.status.as_ref()?;
        let is_observer = ctl::go::parse_bool(self.process.variable("ETCD_OBSERVER")).unwrap_or(false);
        if status.is_learner && !is_observer {
            return Err("it is still a learner".to_owned());
        }
        status.read_error.clone().map_or(Ok(status), Err)
    }
}

impl Census {
    pub(crate) fn take(hosts: &[ClusterHost]) -> Result<Self> {
        let start = Instant::now();
        loop {
            let census = Self::take_once(hosts)?;
            let responding = census.members.iter().filter(|member| member.status.is_ok()).count();
            if census.has_quorum() || 2 * responding <= hosts.len() || start.elapsed() > ELECTION_WAIT {
                return Ok(census);
            }
            thread::sleep(Duration::from_millis(500));
        }
    }

    fn take_once(hosts: &[ClusterHost]) -> Result<Self> {
        let state =
            |host: &ClusterHost| Ok(host.attempt(MemberState::of)?.unwrap_or_else(MemberState::unknown));
        let members = hosts.iter().map(state).collect::<Result<Vec<_>>>()?;
        for (host, witness) in hosts.iter().zip(&members).filter(|(_, member)| member.serving().is_ok()) {
            let listed = host.attempt(|host| voters(host, witness, hosts, &members))?;
            if let Some((voters, serving_voters)) = listed.flatten() {
                return Ok(Self { members, voters, serving_voters });
            }
        }
        Ok(Self { members, voters: Vec::new(), serving_voters: BTreeSet::new() })
    }

    /// The status of a member that has a quorum.
    pub(crate) fn serving(&self) -> Option<&MemberStatus> {
        self.members.iter().filter_map(|member| member.serving().ok()).max_by_key(|status| status.revision)
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.serving().is_some()
    }

    /// The report of `check cluster`, or why there is none. Each attempt asks the next voter that serves.
    pub(crate) fn check_cluster(
        &self,
        hosts: &[ClusterHost],
        attempt: usize,
    ) -> Result<Result<Value, String>> {
        let members = hosts.iter().zip(&self.members).filter(|(host, _)| host.is_reached());
        let voters = members.filter(|(_, member)| member.serving().is_ok_and(|status| !status.is_learner));
        let report = voters.cycle().nth(attempt).map(|(host, member)| {
            // The member itself waits up to five seconds for its peers.
            host.attempt(|host| {
                query(host, client_url(&member.process), "check cluster --command-timeout=15s")
            })
        });
        Ok(report.transpose()?.flatten().unwrap_or_else(|| Err("no voter can be asked".to_owned())))
    }

    /// Logs in as root from a host, with the password in a file there. The inner error says why that fails.
    pub(crate) fn log_in(&self, host: &ClusterHost, file: &str) -> Result<Result<(), String>> {
        let serving = self.members.iter().filter(|member| member.serving().is_ok());
        let Some(member) = serving.max_by_key(|member| member.process.variable("ETCD_NAME") == host.name())
        else {
            return Ok(Err("no member serves".to_owned()));
        };
        // The password stays out of all arguments.
        let prefix =
            format!("sh -c 'export ETCDCTL_PASSWORD=\"$(cat \"$0\")\"; exec \"$@\"' {}", shell_word(file));
        Ok(query_through(host, &prefix, client_url(&member.process), "get health --keys-only --user=root")?
            .map(drop))
    }

    /// Whether a member may serve others, although it refuses this run.
    pub(crate) fn has_refusals(&self) -> bool {
        self.members.iter().any(|member| member.refusal().is_some())
    }

    pub(crate) fn warn_about_refusals(&self, hosts: &[ClusterHost]) {
        for (host, member) in hosts.iter().zip(&self.members) {
            if let Some(reason) = member.refusal() {
                err_line(format!("Warning: {}: {}", host.name(), ctl::go::printable(reason.as_bytes())));
            }
        }
    }

    /// Whether a majority of the members looks ready to systemd. Without a quorum, the queries themselves may be at fault.
    pub(crate) fn looks_ready(&self) -> bool {
        2 * self.members.iter().filter(|member| member.is_ready).count() > self.members.len()
    }

    /// Whether a majority of the voters serves without the member with this index, if `returning` others come back first.
    pub(crate) fn can_spare(&self, index: usize, returning: usize) -> bool {
        let own = self.members[index].status.as_ref().map_or(0, |status| status.id);
        2 * (self.serving_voters.iter().filter(|id| **id != own).count() + returning) > self.voters.len()
    }
}

/// Whether the member certainly has no data, neither ours nor files of etcd that its start would convert.
pub(crate) fn is_member_empty(host: &ClusterHost) -> Result<bool> {
    let directory = match MEMBER.process(host)?.environment.remove(DATA_DIR) {
        None if !MEMBER.other_settings(host)?.contains(DATA_DIR) => MEMBER.settings(host)?.remove(DATA_DIR),
        running => running,
    };
    let Some(directory) = directory.filter(|directory| directory.starts_with('/')) else { return Ok(false) };
    let script = format!(
        "for part in state wal snap/db; do [ ! -e {}/member/$part ] || exit; done",
        shell_word(&directory)
    );
    Ok(host.try_run(&script)?.is_success)
}

/// The cluster ids in the data of the hosts that are set up for this cluster, as words. The members need not run.
pub(crate) fn cluster_ids(hosts: &[ClusterHost]) -> Result<String> {
    let identity = |host: &ClusterHost| {
        let found = MEMBER.settings(host)?;
        let wanted = env_file::values(&host.member.text(MEMBER.file));
        match found.get(DATA_DIR).filter(|_| found.get(TOKEN) == wanted.get(TOKEN)) {
            Some(directory) => {
                Ok(host.try_run(&format!("cat {}/member/IDENTITY", shell_word(directory)))?.stdout)
            }
            None => Ok(String::new()),
        }
    };
    let identities = hosts.iter().map(|host| host.attempt(identity)).collect::<Result<Vec<_>>>()?;
    let ids = identities.iter().flatten().filter_map(|identity| identity.split_whitespace().nth(1));
    Ok(Vec::from_iter(ids).join(" "))
}

/// The names of the voters that the member on `host` lists, and the ids of those that serve.
fn voters(
    host: &ClusterHost,
    witness: &MemberState,
    hosts: &[ClusterHost],
    members: &[MemberState],
) -> Result<Option<(Vec<String>, BTreeSet<u64>)>> {
    let Ok(list) = query(host, client_url(&witness.process), "member list")? else { return Ok(None) };
    let mut voters = Vec::new();
    let mut serving_voters = BTreeSet::new();
    for voter in list["members"].as_array().into_iter().flatten().filter(|member| member["isLearner"] != true)
    {
        let id = voter["ID"].as_u64().unwrap_or(0);
        let name = voter["name"].as_str().unwrap_or_default();
        let is_reached = hosts.iter().any(|host| host.name() == name && host.is_reached());
        let is_serving = match (is_reached, voter["clientURLs"][0].as_str()) {
            (false, Some(url)) => {
                status(host, url)?.is_ok_and(|status| status.id == id && status.read_error.is_none())
            }
            _ => members.iter().any(|member| member.serving().is_ok_and(|status| status.id == id)),
        };
        voters.push(name.to_owned());
        serving_voters.extend(is_serving.then_some(id));
    }
    Ok(Some((voters, serving_voters)))
}

fn client_url(process: &Process) -> &str {
    process.variable("ETCD_ADVERTISE_CLIENT_URLS").split(',').next().unwrap_or_default()
}

fn status(host: &ClusterHost, url: &str) -> Result<Result<MemberStatus, String>> {
    let found = match query(host, url, "endpoint status")? {
        Ok(list) => list[0]["Status"].clone(),
        Err(error) => return Ok(Err(error)),
    };
    // `endpoint health` would fail for NOSPACE, which a deploy of a larger quota cures.
    let read = query(host, url, "get health --keys-only")?;
    let header = &found["header"];
    let id = found["header"]["member_id"].as_u64().unwrap_or(0);
    let errors = found["errors"].as_array().into_iter().flatten().filter_map(Value::as_str);
    Ok(Ok(MemberStatus {
        cluster: header["cluster_id"].as_u64().unwrap_or(0),
        id,
        revision: header["revision"].as_i64().unwrap_or(0),
        leader: found["leader"].as_u64().unwrap_or(0),
        is_leader: found["leader"] == id,
        is_learner: found["isLearner"] == true,
        errors: errors.map(|error| error.trim().to_owned()).collect(),
        read_error: read.err(),
    }))
}

/// Runs a command of `etcd-rs-ctl` as root. The inner error is that command's.
fn query(host: &ClusterHost, url: &str, command: &str) -> Result<Result<Value, String>> {
    query_through(host, "", url, command)
}

/// Like [`query`]. `prefix` is a command that runs its further arguments.
fn query_through(
    host: &ClusterHost,
    prefix: &str,
    url: &str,
    command: &str,
) -> Result<Result<Value, String>> {
    let response = host.try_run(&format!(
        "env -i PATH=\"$PATH\" {prefix} etcd-rs-ctl --endpoints={} --cacert=root/ca.crt --cert=root/client.crt \
         --key=root/client.key --dial-timeout=5s --command-timeout=5s --write-out=json {command}",
        shell_word(url)
    ))?;
    // `check cluster` fails if it has findings.
    let json = serde_json::from_str::<Value>(&response.stdout)
        .ok()
        .filter(|json| response.is_success || json["findings"].is_array());
    let lines = response.stderr.lines().filter(|line| !line.starts_with('{'));
    Ok(json.ok_or_else(|| {
        let error = format!("`{command}` at {url} fails: {}", lines.collect::<Vec<_>>().join(" "));
        if REFUSALS.iter().any(|text| error.contains(text)) { format!("{REFUSED}: {error}") } else { error }
    }))
}
