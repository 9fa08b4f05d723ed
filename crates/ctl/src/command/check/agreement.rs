//! Compares the data of members that do not do so themselves.
//!
//! A linearizable read never returns a lower revision than an earlier one, on whichever member. So a few reads in a row
//! expose a member that has lost or doubled writes, also under load. Hashes expose other values at the same revision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::etcdserverpb::{MemberListResponse, ResponseHeader, StatusResponse};
use client::{Client, Error};
use diagnosis::{Check, SurveyedMember};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::probe::{in_time, is_denial};

/// A hash reads the whole store.
const HASHED_BYTES_MAX: i64 = 256 << 20;
const HASH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Comparison {
    /// For each compared member, the members that differ, with the evidence.
    differences: BTreeMap<u64, BTreeMap<u64, String>>,
    /// Why only the revisions were compared.
    gap: Option<String>,
}

/// A voter that serves linearizable reads.
struct Voter {
    id: u64,
    client: Client,
    status: StatusResponse,
}

pub(super) async fn compare(
    client: &Client,
    urls: &BTreeSet<String>,
    list: &MemberListResponse,
) -> Comparison {
    let mut comparison = Comparison::default();
    if let [only] = &list.members[..] {
        comparison.differences.insert(only.id, BTreeMap::new());
        return comparison;
    }
    let connect = async |url: &String| {
        let client = client.only(url).await?;
        let header = revision(&client).await?;
        Ok::<_, Error>((header, client.status().await?, client))
    };
    let mut voters = BTreeMap::new();
    for (header, status, client) in
        join_all(urls.iter().map(|url| in_time(connect(url)))).await.into_iter().flatten()
    {
        if Some(header.cluster_id) == list.header.map(|header| header.cluster_id) {
            voters.insert(header.member_id, Voter { id: header.member_id, client, status });
        }
    }
    let voters: Vec<_> = voters.into_values().collect();
    if voters.len() > 1
        && let Ok(revision) = in_time(comparison.compare_revisions(&voters)).await
        && comparison.differences.values().all(BTreeMap::is_empty)
    {
        comparison.gap = comparison.compare_hashes(&voters, revision).await.err();
    }
    comparison
}

/// The header of a linearizable read. A member checks the permission after it has caught up.
async fn revision(client: &Client) -> Result<ResponseHeader, Error> {
    let header = match client.get("health").count_only().await {
        Err(error) if is_denial(&error) => client.status().await?.header,
        read => read?.header,
    };
    Ok(header.unwrap_or_default())
}

impl Comparison {
    pub(super) fn describe(&self, member: &mut SurveyedMember) {
        member.differences = self.differences.get(&member.id).cloned();
        let gap = match &member.differences {
            Some(_) => self.gap.clone(),
            None => Some("this needs linearizable reads and the status of two voters".to_owned()),
        };
        member.gaps.extend(gap.map(|gap| (Check::Agreement, gap)));
    }

    fn add(&mut self, a: u64, b: u64, evidence: &str) {
        for (own, other) in [(a, b), (b, a)] {
            self.differences.entry(own).or_default().entry(other).or_insert_with(|| evidence.to_owned());
        }
    }

    /// Reads from each voter before and after each other one, and returns a revision that all have reached.
    async fn compare_revisions(&mut self, voters: &[Voter]) -> Result<i64, Error> {
        let mut reads: Vec<ResponseHeader> = Vec::new();
        for voter in voters.iter().chain(voters.iter().rev()).cycle().take(4 * voters.len()) {
            let read = revision(&voter.client).await?;
            // A proxy may serve each read from another member.
            let is_ahead = |earlier: &&ResponseHeader| {
                earlier.revision > read.revision && earlier.member_id != read.member_id
            };
            for earlier in reads.iter().filter(is_ahead) {
                let evidence = format!(
                    "a linearizable read went back from revision {} to {}",
                    earlier.revision, read.revision
                );
                self.add(earlier.member_id, read.member_id, &evidence);
            }
            reads.push(read);
        }
        for read in &reads {
            self.differences.entry(read.member_id).or_default();
        }
        Ok(reads.first().map_or(0, |read| read.revision))
    }

    async fn compare_hashes(&mut self, voters: &[Voter], revision: i64) -> Result<(), String> {
        let only_revisions = |why: &str| format!("only the revisions were compared, because {why}");
        if voters.iter().any(|voter| voter.status.db_size_in_use > HASHED_BYTES_MAX) {
            return Err(only_revisions(
                "the store is large; `endpoint hashkv --cluster --rev` compares the values",
            ));
        }
        if voters.iter().any(|voter| voter.status.version != voters[0].status.version) {
            return Err(only_revisions("the versions differ"));
        }
        let hashing = join_all(voters.iter().map(|voter| voter.client.hash_kv(revision)));
        let hashes =
            timeout(HASH_TIMEOUT, hashing).await.map_err(|_| only_revisions("hashing took too long"))?;
        let hashes: Result<Vec<_>, _> = hashes.into_iter().collect();
        let hashes = hashes.map_err(|error| only_revisions(&format!("hashing failed: {error}")))?;
        if hashes.iter().any(|hash| hash.compact_revision != hashes[0].compact_revision) {
            return Err(only_revisions("the members are compacted at different revisions"));
        }
        for (a, own) in voters.iter().zip(&hashes) {
            for (b, _) in voters.iter().zip(&hashes).filter(|(_, other)| other.hash != own.hash) {
                self.add(a.id, b.id, &format!("the hashes differ at revision {revision}"));
            }
        }
        Ok(())
    }
}
