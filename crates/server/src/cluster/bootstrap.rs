//! Determines the ids of a member and of its cluster before it runs.
//!
//! ```text
//! data directory with ids ───► use them; flags for the first start are ignored
//! no data, state "new" ──────► initial_cluster ─► founders ─► ids from the URLs and the token
//!                                  └► srv, registry: members from DNS, or from a discovery cluster
//! no data, state "existing" ─► initial_cluster ─► join ─────► ids from the running cluster
//! no data, --auto-join ──────► initial_cluster ─► auto_join ► a random id, in a new or a running cluster
//!                                                   └► restorer: the new cluster has the data of the backup
//! ```
//!
//! A new cluster is refused if the other initial members already know this member, or if a cluster calls the only
//! initial member: then it has lost its data.
//!
//! Without `--auto-join`, the rules, their order and the messages are etcd's (`server/etcdserver/bootstrap.go`).

mod auto_join;
mod founders;
mod initial_cluster;
mod join;
mod registry;
mod remote;
mod resolve;
mod restorer;
mod srv;

use api::{ClusterId, MemberId};
use config::{ClusterState, Config};
use datadir::{DataDir, MemberRecord, Origin};
use host::Host;
use raftlog::Dial;

pub(crate) use auto_join::retire_old_data;
pub(crate) use initial_cluster::InitialCluster;
pub(crate) use restorer::Restorer;

use crate::cluster::peer::PeerPort;
use crate::error::{Error, Result};
use crate::member::Identity;

/// Returns the ids of this member and its cluster, and the initial members. At the first start they are
/// determined from the flags and stored.
///
/// # Errors
/// Fails if the flags are inconsistent or do not match the running cluster. Then nothing is stored.
pub(crate) async fn identity(
    config: &Config,
    data_dir: &DataDir,
    host: Host,
    dial: &dyn Dial,
    peers: &PeerPort,
    mut restorer: Restorer<'_>,
) -> Result<(Identity, Origin)> {
    if let Some(identity) = data_dir.identity()? {
        if config.discovery.registry.is_set() {
            tracing::warn!(
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
        }
        auto_join::JoiningFile::remove(data_dir)?;
        restorer::place_state(data_dir, identity.cluster_id)?;
        return Ok((identity, data_dir.origin()?));
    }
    let (identity, mut origin) = match config.initial_cluster_state {
        _ if config.auto_join => {
            auto_join::identity(config, data_dir, host, dial, peers.empty(), &mut restorer).await?
        }
        ClusterState::New if config.observer => {
            return Err(Error::config(
                "an observer cannot found a cluster: start it with --auto-join, or with \
                 --initial-cluster-state=existing after `member add --learner`",
            ));
        }
        ClusterState::New => found(config, InitialCluster::of(config).await?, dial, peers).await?,
        ClusterState::Existing => join::join(config, InitialCluster::of(config).await?, dial).await?,
    };
    if !origin.joined {
        check_standby(config, origin.members.len())?;
    }
    origin.earlier_request = restorer.earlier_request(identity.cluster_id);
    data_dir.remember(identity, &origin)?;
    auto_join::JoiningFile::remove(data_dir)?;
    restorer::place_state(data_dir, identity.cluster_id)?;
    Ok((identity, origin))
}

/// The identity of an initial member, determined from the flags alone, as for etcd's snapshot restore. No
/// other member is called.
///
/// # Errors
/// Fails if the flags are inconsistent.
pub(crate) async fn founder(config: &Config) -> Result<(Identity, Origin)> {
    let cluster = InitialCluster::of(config).await?;
    cluster.check_advertised(config).await?;
    cluster.check_duplicates()?;
    let token = &config.initial_cluster_token;
    let member_id = cluster.member_id(&config.name, token);
    let members = cluster.members(token)?;
    let cluster_id = initial_cluster::cluster_id(&members);
    Ok((Identity::new(member_id, cluster_id), Origin::founded(members)))
}

/// The identity of an initial member of a new cluster. Waits for a majority of the initial members. Meanwhile
/// the peer port already returns the list of members.
async fn found(
    config: &Config,
    mut cluster: InitialCluster,
    dial: &dyn Dial,
    peers: &PeerPort,
) -> Result<(Identity, Origin)> {
    cluster.check_advertised(config).await?;
    cluster.check_duplicates()?;
    let registry = &config.discovery.registry;
    // With discovery, the initial members use the discovery token instead of `--initial-cluster-token`.
    let token = if registry.is_set() { &registry.token } else { &config.initial_cluster_token };
    let member_id = cluster.member_id(&config.name, token);
    if registry.is_set() {
        // Until this call, the other initial members are unknown.
        cluster = registry::join(registry, member_id, &cluster).await?;
    }
    let members = cluster.members(token)?;
    check_standby(config, members.len())?;
    if members.len() == 1 {
        founders::listen(config, peers.empty()).await?;
    }
    let cluster_id = initial_cluster::cluster_id(&members);
    peers.found(cluster_id, members.clone());
    let identity = Identity::new(member_id, cluster_id);
    founders::agree(dial, &cluster, &config.name, identity).await?;
    Ok((identity, Origin::founded(members)))
}

/// Initial members must have the same state, and each would get another snapshot of the source.
fn check_standby(config: &Config, founders: usize) -> Result<()> {
    if founders > 1 && !config.standby.of.is_empty() {
        return Err(Error::config(
            "a standby begins with one member, which the others join: start all members with --auto-join",
        ));
    }
    Ok(())
}

/// The error for a member that has lost its data: it cannot rejoin with the same id.
fn already_bootstrapped(id: MemberId) -> Error {
    Error::config(format!("member {id} has already been bootstrapped"))
}

/// The error for a member whose peers run etcd. Without it the member would wait forever for a leader.
fn served_by_etcd(cluster: ClusterId) -> Error {
    Error::config(format!(
        "the members of cluster {cluster} are etcd, not etcd-rs, and the two cannot form one cluster. Bring the data over instead: from \
         the data directory of a stopped etcd with `etcd-rs-utl migrate-from-etcd`, from a snapshot with `etcd-rs-utl snapshot restore`, \
         or from the running etcd with `etcd-rs-ctl make-mirror`. If this member was added to that cluster, remove it there: it counts \
         towards the quorum"
    ))
}
