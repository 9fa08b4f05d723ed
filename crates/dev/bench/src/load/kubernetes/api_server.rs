//! The calls with which an API server serves kubelets and controllers. It has 61 connections and 56 watches.

use std::time::{Duration, Instant};

use anyhow::Result;
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Mutex;

use super::go_client::GoClient;
use super::objects::{self, Objects};
use super::resource::Resource;
use crate::messages::{COMPACT, LEASE_GRANT, STATUS};
use crate::server::{Target, now};

/// The resources with a cache, besides pods, nodes and leases.
const OTHERS: usize = 52;
/// The connections without a watch, besides that of the events. They serve health checks and metrics.
const MONITORS: usize = 4;
/// The roles and other objects that the API server creates for itself.
const BUILT_IN: usize = 200;
/// The lifetime of an event, in seconds of the schedule. Kubernetes' default of an hour would let none expire.
const EVENT_TTL: u32 = 30;
const COMPACTION_KEY: &str = "compact_rev_key";

/// A running API server. Dropping it closes its connections.
#[derive(Debug)]
pub(super) struct ApiServer<'a> {
    /// A second of the schedule.
    pub(super) second: Duration,
    objects: &'a Objects,
    pub(super) pods: Resource,
    nodes: Resource,
    leases: Resource,
    pub(super) others: Vec<Resource>,
    /// Events have no cache.
    events: Resource,
    compactor: Resource,
    monitors: Vec<GoClient>,
    /// The lease that new events share, and the time of its grant.
    event_lease: Mutex<Option<(i64, Instant)>>,
}

impl<'a> ApiServer<'a> {
    /// Opens all connections.
    pub(super) async fn connect(target: &Target, objects: &'a Objects, second: Duration) -> Result<Self> {
        let connect = async |prefix: &str| Resource::connect(target, prefix, second).await;
        let mut others = Vec::new();
        let mut monitors = Vec::new();
        for number in 0..OTHERS {
            others.push(connect(&format!("/registry/resource-{number:02}/")).await?);
        }
        for _ in 0..MONITORS {
            monitors.push(GoClient::connect(target).await?);
        }
        Ok(Self {
            second,
            objects,
            pods: connect(objects::PODS).await?,
            nodes: connect(objects::NODES).await?,
            leases: connect(objects::LEASES).await?,
            others,
            events: connect(objects::EVENTS).await?,
            compactor: connect(COMPACTION_KEY).await?,
            monitors,
            event_lease: Mutex::default(),
        })
    }

    fn cached(&self) -> impl Iterator<Item = &Resource> {
        [&self.pods, &self.nodes, &self.leases].into_iter().chain(&self.others)
    }

    /// Fills all caches, and starts their watches.
    pub(super) async fn start(&self) -> Result<()> {
        self.compactor.fill_cache(false).await?;
        try_join_all(self.cached().map(|resource| resource.fill_cache(true))).await?;
        Ok(())
    }

    /// Reads each built-in object, and creates the missing ones.
    pub(super) async fn bootstrap(&self) -> Result<()> {
        for (number, resource) in self.others[..8].iter().cycle().take(BUILT_IN).enumerate() {
            let key = Bytes::from(format!("{}system:controller:{number:03}", resource.prefix));
            if resource.get(&key).await?.kvs.is_empty() {
                resource.put(&key, self.objects.value(objects::BUILT_IN_BYTES), 0).await?;
            }
        }
        Ok(())
    }

    /// Waits until each watch has delivered an event for each write.
    pub(super) async fn expect_events(&self) -> Result<()> {
        try_join_all(self.cached().chain([&self.compactor]).map(Resource::expect_events)).await?;
        Ok(())
    }

    /// Reads the size of the store.
    pub(super) async fn status(&self) -> Result<()> {
        self.monitors[0].call::<pb::StatusResponse>(STATUS, &pb::StatusRequest {}).await.map(drop)
    }

    /// Announces a compaction to other API servers, and runs it.
    pub(super) async fn compact(&self, revision: i64) -> Result<()> {
        self.compactor.put(&COMPACTION_KEY.into(), revision.to_string().into(), 0).await?;
        let request = pb::CompactionRequest { revision, physical: false };
        self.compactor.client.call::<pb::CompactionResponse>(COMPACT, &request).await.map(drop)
    }

    /// Renews a Lease object, which is an ordinary key. `name` includes its namespace.
    pub(super) async fn renew(&self, name: &str) -> Result<()> {
        let key = format!("{}{name}", objects::LEASES).into();
        self.leases.put(&key, self.objects.value(objects::LEASE_BYTES), 0).await
    }

    pub(super) async fn renew_node(&self, node: usize) -> Result<()> {
        self.renew(&format!("kube-node-lease/{}", objects::node_name(node))).await
    }

    /// Writes a node with its status.
    pub(super) async fn report_node(&self, node: usize) -> Result<()> {
        let key = format!("{}{}", objects::NODES, objects::node_name(node)).into();
        self.nodes.put(&key, self.objects.value(objects::NODE_BYTES), 0).await
    }

    /// A pod is created and bound to a node. Its kubelet reports it as pending, and then as running.
    pub(super) async fn add_pod(&self, pod: usize) -> Result<()> {
        let key = objects::pod_key(pod);
        let without_status = objects::pod_bytes(pod) * 3 / 4;
        for _ in ["create", "bind"] {
            self.pods.put(&key, self.objects.value(without_status), 0).await?;
        }
        self.record_event(pod).await?;
        self.update_pod(pod).await?;
        for _ in ["pulled", "created", "started"] {
            self.record_event(pod).await?;
        }
        self.update_pod(pod).await
    }

    /// A pod gets a deletion timestamp. Its kubelet reports it as ended, ends its grace period, and deletes it.
    pub(super) async fn remove_pod(&self, pod: usize) -> Result<()> {
        self.update_pod(pod).await?;
        self.record_event(pod).await?;
        self.update_pod(pod).await?;
        self.update_pod(pod).await?;
        // The delete follows that update at once, and the cache lacks the update about every second time.
        self.pods.delete(&objects::pod_key(pod), pod.is_multiple_of(2)).await
    }

    async fn update_pod(&self, pod: usize) -> Result<()> {
        let key = objects::pod_key(pod);
        self.pods.get(&key).await?;
        self.pods.put(&key, self.objects.value(objects::pod_bytes(pod)), 0).await
    }

    async fn record_event(&self, pod: usize) -> Result<()> {
        let lease = self.event_lease().await?;
        self.events.put(&self.objects.event_key(pod), self.objects.value(objects::EVENT_BYTES), lease).await
    }

    /// The events of one second share a lease.
    async fn event_lease(&self) -> Result<i64> {
        let mut shared = self.event_lease.lock().await;
        if let Some((id, _)) = shared.filter(|(_, granted)| granted.elapsed() < self.second) {
            return Ok(id);
        }
        let ttl = i64::try_from((EVENT_TTL * self.second).as_secs())? + 1;
        let granted = now();
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease: pb::LeaseGrantResponse = self.events.client.call(LEASE_GRANT, &request).await?;
        *shared = Some((lease.id, granted));
        Ok(lease.id)
    }
}
