//! Membership changes of a running cluster.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::cluster_client::ClusterClient;
use tonic::Status;
use tonic::transport::Channel;

use super::Cluster;
use crate::eventually;

/// The timeout of a single attempt. Then the next member is asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Adds a member, starts it, and waits until it serves requests.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn grow(&mut self) -> usize {
        let number = self.prepare().await;
        self.admit(number).await;
        number
    }

    /// Adds a learner, starts it, and waits until it responds.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn grow_learner(&mut self) -> usize {
        let number = self.prepare().await;
        self.add(number, true).await;
        number
    }

    /// Promotes a learner as soon as it has caught up.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn promote(&self, number: usize) {
        let id = self.id(number).await;
        self.change(async |mut cluster| {
            let promoted = cluster.member_promote(pb::MemberPromoteRequest { id }).await.map(drop);
            // This error means that an earlier attempt succeeded, but its response was lost. The error for a
            // learner that has not caught up has another text.
            let is_done =
                |refused: &Status| refused.message() == "etcdserver: can only promote a learner member";
            promoted.or_else(|refused| if is_done(&refused) { Ok(()) } else { Err(refused) })
        })
        .await;
    }

    /// Adds a stopped member to the cluster, and starts it with an empty data directory.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn admit(&mut self, number: usize) {
        self.add(number, false).await;
    }

    async fn add(&mut self, number: usize, is_learner: bool) {
        let peer_urls = vec![self[number].peer_url().to_owned()];
        let members = self
            .change(async |mut cluster| {
                // An earlier attempt may have succeeded without a response. etcd would reject another one,
                // because the new member has not started.
                let request = pb::MemberListRequest { linearizable: true };
                let members = cluster.member_list(request).await?.into_inner().members;
                if members.iter().any(|member| member.peer_ur_ls == peer_urls) {
                    return Ok(members);
                }
                let request = pb::MemberAddRequest { peer_ur_ls: peer_urls.clone(), is_learner };
                cluster.member_add(request).await.map(|added| added.into_inner().members)
            })
            .await;
        // Stopped members are part of the cluster, too.
        let belongs = |other: &usize| members.iter().any(|one| one.peer_ur_ls == [self[*other].peer_url()]);
        let members: Vec<usize> = self.numbers().filter(belongs).collect();
        self.finds(number, &members);
        // The new member may ask any other for the member list, and does not start if it is missing there.
        for other in self.running() {
            eventually("a member that knows the new one", async || {
                let answer =
                    self[other].cluster().member_list(pb::MemberListRequest::default()).await.ok()?;
                answer.into_inner().members.iter().any(|member| member.peer_ur_ls == peer_urls).then_some(())
            })
            .await;
        }
        if self[number].data_dir().exists() {
            self[number].wipe();
        }
        self.launch(number).await;
    }

    /// Removes a member and waits until its process exits.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn shrink(&mut self, number: usize) {
        self.dismiss(self.id(number).await).await;
        eventually("the end of a removed member", async || self[number].ended()).await;
        self[number].kill();
    }

    /// Removes a member by its ID.
    ///
    /// # Panics
    /// If that does not succeed within the timeout.
    pub async fn dismiss(&self, id: u64) {
        self.change(async |mut cluster| {
            let removed = cluster.member_remove(pb::MemberRemoveRequest { id }).await.map(drop);
            removed.or_else(|refused| if says(&refused, "member not found") { Ok(()) } else { Err(refused) })
        })
        .await;
    }

    /// Retries a change with all members in turn until it succeeds. Changes can be rejected while members are
    /// starting.
    async fn change<T>(&self, ask: impl AsyncFn(ClusterClient<Channel>) -> Result<T, Status>) -> T {
        eventually("a change of the membership", async || {
            for number in self.running() {
                let asked = tokio::time::timeout(ATTEMPT_TIMEOUT, ask(self[number].cluster())).await;
                if let Ok(Ok(made)) = asked {
                    return Some(made);
                }
            }
            None
        })
        .await
    }
}

fn says(refused: &Status, text: &str) -> bool {
    refused.message().contains(text)
}
