//! Takes the standby to the compacted revision of its source, if it lacks earlier revisions.
//!
//! A snapshot of the source has the changes that the compaction has left. One entry applies them and compacts there, so
//! no reader sees a state between, and watches that have missed events end as after any compaction. The entry names
//! the revision that it follows, so a late one has no effect.

use std::collections::BTreeSet;

use api::internal::standby_command::Step;
use changes::Record;

use super::leader::REVISION_BYTES_MAX;
use super::link::SourceMember;
use super::{Standby, dialer};
use crate::grpc::{Failure, blocking};

impl Standby {
    pub(super) async fn bridge_gap(&self, member: &SourceMember) -> Result<(), Failure> {
        self.ask_versions().await;
        if let Some(outdated) = self.outdated_member() {
            return Err(Failure::precondition(format!(
                "the source has compacted revisions that the standby lacks; to recover, start or upgrade member {outdated}"
            )));
        }
        let snapshot = dialer::snapshot(&member.source, self.member.host, &self.member.data_dir).await?;
        let reader = self.member.reader.clone();
        let found = move || ::migrate::standby::gap(snapshot.file, &reader.read(), REVISION_BYTES_MAX);
        let found = blocking(self.member.host, found).await?;
        let step = match found.map_err(|error| Failure::unknown(error.to_string()))? {
            Err(reason) => Step::Stop(reason),
            // The next follower can resume.
            Ok(gap) if gap.revision <= gap.after => return Ok(()),
            Ok(mut gap) => {
                tracing::warn!(
                    from = gap.after,
                    to = gap.revision,
                    "skipping revisions that the source has compacted"
                );
                let named: BTreeSet<_> =
                    gap.changes.iter().map(|kv| kv.lease).filter(|id| *id != 0).collect();
                gap.leases = member.source.leases(named.into_iter().collect()).await?;
                let mut bytes = Vec::new();
                Record::Gap(gap.into()).write(&mut bytes);
                Step::Revisions(bytes.into())
            }
        };
        self.propose(member.generation, step).await?;
        Ok(())
    }
}
