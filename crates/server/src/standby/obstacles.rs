//! What would stop a promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{StandbyStatusRequest, StandbyStatusResponse};
use api::etcdserverpb::{AlarmMember, AlarmType};
use api::internal::StandbyRecord;
use api::status::Code;
use changes::Source;
use client::Client;
use diagnosis::Scrape;
use state::standby::{Fence, FenceKind};

use super::{Standby, cause, within};
use crate::grpc::Failure;

/// With a longer lag the writes would pause for too long.
const LAG_MAX: Duration = Duration::from_secs(1);

impl Standby {
    /// The obstacles that this member knows without a call.
    pub(crate) fn known_obstacles(&self, record: &StandbyRecord) -> Vec<String> {
        let mut obstacles = self.own_obstacles(record);
        if record.stopped.is_empty() && self.lag().1 > LAG_MAX {
            obstacles.push(self.late());
        }
        obstacles
    }

    fn late(&self) -> String {
        let gap_problem = self.gap_problem.borrow().clone();
        let cause = gap_problem
            .or_else(|| self.link.problem())
            .map_or(String::new(), |problem| format!(" ({problem})"));
        format!("the standby is more than {LAG_MAX:?} behind the source{cause}")
    }

    fn own_obstacles(&self, record: &StandbyRecord) -> Vec<String> {
        let stopped = (!record.stopped.is_empty())
            .then(|| format!("the standby has stopped, because {}", record.stopped));
        let alarms = self.member.alarms.list(AlarmType::None).into_iter();
        let alarms = alarms.map(|alarm| format!("the standby has the alarm {}", alarm.alarm().as_str_name()));
        let is_spent = record.fences == Fence::NUMBER_MAX;
        let spent =
            is_spent.then(|| format!("the standby has made its {} attempts; start a new one", record.fences));
        let refusal = self.link.refusal.borrow().as_ref().map(|refusal| cause(refusal).to_owned());
        let old_users = self.check_rights().err().filter(|_| stopped.is_none());
        stopped
            .into_iter()
            .chain(refusal)
            .chain(old_users.map(|failure| cause(&failure).to_owned()))
            .chain(alarms)
            .chain(spent)
            .collect()
    }

    /// All obstacles for the standby with this record.
    pub(crate) async fn obstacles(&self, record: &StandbyRecord, counts_watchers: bool) -> Vec<String> {
        let mut obstacles = self.own_obstacles(record);
        if !record.stopped.is_empty() || self.link.refusal.borrow().is_some() {
            return obstacles;
        }
        let Ok(member) = tokio::time::timeout(self.link.patience, self.link.member(record.generation)).await
        else {
            let problem = self.link.problem().unwrap_or_else(|| "it does not respond".to_owned());
            obstacles.push(format!("the source cannot be reached: {problem}"));
            return obstacles;
        };
        let client = member.source.client();
        let asked = async {
            let status = self.status_of(client).await?;
            let alarms = self.alarms_of(&member.source).await?;
            obstacles.extend(refusal_of(status.as_ref(), &alarms, record));
            if alarms
                .iter()
                .filter_map(Fence::of)
                .any(|fence| fence.kind == FenceKind::Handover && fence.tag == record.tag)
            {
                obstacles.push("the source is still fenced; repeat `standby follow`".to_owned());
            }
            if counts_watchers && !(status.is_some() && self.refuses_stale_reads(client).await?) {
                obstacles.extend(self.other_watchers(client, record).await?);
            }
            Ok::<_, Failure>(())
        };
        if let Err(failure) = asked.await {
            obstacles.push(format!("a call to the source failed: {}", cause(&failure)));
        }
        if obstacles.is_empty() && within(LAG_MAX, self.barrier()).await.is_err() {
            obstacles.push(self.late());
        }
        obstacles
    }

    /// The role of a source; `None` if it knows no standbys.
    pub(super) async fn status_of(&self, client: &Client) -> Result<Option<StandbyStatusResponse>, Failure> {
        match within(self.request_timeout, client.standby_status(StandbyStatusRequest::default())).await {
            Err(failure) if failure.code == Code::Unimplemented => Ok(None),
            status => status.map(Some),
        }
    }

    /// The alarms of a source that bear on a fence. Before 3.6, etcd enforces only the alarm that has changed last, so
    /// the end of an alarm NOSPACE lifts a fence.
    pub(super) async fn alarms_of(&self, source: &Source) -> Result<Vec<AlarmMember>, Failure> {
        let mut alarms = within(self.request_timeout, source.client().alarms()).await?.alarms;
        alarms.retain(|alarm| {
            alarm.alarm() == AlarmType::Corrupt || source.is_etcd() && source.is_before_3_6()
        });
        Ok(alarms)
    }

    /// Whether all members of an etcd-rs know the fence of a promotion. Their clients may then stay.
    async fn refuses_stale_reads(&self, client: &Client) -> Result<bool, Failure> {
        let builds = within(self.request_timeout, client.builds(true)).await?;
        Ok(builds.members.iter().all(|member| !member.responds || !member.version.is_empty()))
    }

    /// A fenced etcd serves its old data without an error. Watchers are the clients that can be counted.
    async fn other_watchers(
        &self,
        client: &Client,
        record: &StandbyRecord,
    ) -> Result<Option<String>, Failure> {
        let mut counts = BTreeMap::new();
        for url in record.source.iter().flat_map(|source| &source.urls) {
            counts.extend(self.link.dialer.metrics(url).await.ok().as_deref().and_then(watchers));
        }
        let mut total = 0;
        for member in within(self.request_timeout, client.members()).await?.members {
            for url in &member.client_ur_ls {
                if !counts.contains_key(&member.id) {
                    counts.extend(self.link.dialer.metrics(url).await.ok().as_deref().and_then(watchers));
                }
            }
            let Some(count) = counts.get(&member.id) else {
                return Ok(Some(format!(
                    "member {:x} of the source shows no /metrics, so its watchers cannot be counted (--ignore-watchers \
                     skips this check)",
                    member.id
                )));
            };
            total += count;
        }
        // One of the watchers belongs to this standby's leader, which follows the source.
        Ok((total > 1).then(|| {
            format!(
                "other clients watch the source (watchers: {}), and would get old data without an error; move them to \
                 the standby (--ignore-watchers skips this check)",
                total - 1
            )
        }))
    }
}

/// Why a source does not take writes, unless fences of this cluster are the only reason.
pub(super) fn refusal_of(
    status: Option<&StandbyStatusResponse>,
    alarms: &[AlarmMember],
    record: &StandbyRecord,
) -> Option<String> {
    if status.is_some_and(|status| ![Role::Primary, Role::Fenced].contains(&status.role())) {
        return Some("the source is a standby itself".to_owned());
    }
    alarms.iter().find_map(|alarm| match Fence::of(alarm) {
        Some(fence) => (fence.tag != record.tag).then(|| "another cluster has fenced the source".to_owned()),
        None => Some(format!("the source has the alarm {}", alarm.alarm().as_str_name())),
    })
}

/// The id of a member and the number of its watchers, from its metrics.
fn watchers(metrics: &str) -> Option<(u64, u64)> {
    let scrape = Scrape::parse(metrics);
    let count = scrape.value("etcd_debugging_mvcc_watcher_total")?.ok()?;
    Some((scrape.member_id()?, format!("{count:.0}").parse::<u32>().ok()?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_are_read_from_the_metrics_of_a_member() {
        let page = |count: &str| {
            let help = "# HELP etcd_debugging_mvcc_watcher_total 7\netcd_debugging_mvcc_watcher_total";
            watchers(&format!("{help} {count}\netcd_server_id{{server_id=\"ab\"}} 1\n"))
        };
        assert_eq!(
            ["3", "1.2e+06", "-1", "NaN"].map(page),
            [Some((0xab, 3)), Some((0xab, 1_200_000)), None, None]
        );
        assert_eq!(watchers("404 page not found"), None);
    }
}
