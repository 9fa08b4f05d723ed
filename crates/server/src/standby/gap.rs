//! Takes the standby to the compacted revision of its source, if it lacks earlier revisions.
//!
//! A snapshot of the source has the changes that the compaction has left. One entry applies them and compacts there, so
//! no reader sees a state between, and watches that have missed events end as after any compaction. The entry names
//! the revision that it follows, so a late one has no effect.
//!
//! That entry deletes each key that the source lacks, and a source with old data lacks keys, too. So the standby stops
//! if the source has another life than the noted one. A life is read before the history that confirms it, and after the
//! snapshot that it vouches for. So a restore between two calls can only make the standby stop.
//!
//! An etcd has no life, and a rolled back volume keeps its life. So the leader first saves the keys that the entry deletes
//! or overwrites:
//!
//! | the source has | the file |
//! |---|---|
//! | a later version of each of these keys | replaces the file of the last such gap, so that a busy source does not fill the disk |
//! | no later version of some key | stays |
//!
//! The file is complete before the entry is proposed, and is written only from the state that the entry follows. So a late
//! entry of an earlier attempt, or of an earlier leader, has its file, too.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::internal::standby_command::Step;
use bytes::Bytes;
use changes::{Record, Source};
use datadir::standby::OutdatedKeys;
use state::Life;
use state::standby::SourceNotes;

use super::leader::REVISION_BYTES_MAX;
use super::link::SourceMember;
use super::{Standby, snapshot_file, within};
use crate::grpc::{Failure, blocking};

impl Standby {
    /// The life of a source, and whether it is the one in the notes of a generation, if that is known.
    pub(super) async fn life_of(
        &self,
        source: &Source,
        generation: u64,
    ) -> Result<(Bytes, Option<bool>), Failure> {
        if source.is_etcd() {
            return Ok((Bytes::new(), None));
        }
        let life = within(self.request_timeout, source.client().standby_details()).await?.life;
        let is_same =
            self.member.standby.notes(generation).life.and_then(|noted| Life::is_same(&noted, &life));
        Ok((life, is_same))
    }

    /// Stops the standby, and fails, if the source has another life, or has lost revisions by a forced start.
    async fn check_life(&self, member: &SourceMember) -> Result<(), Failure> {
        let (life, is_same) = self.life_of(&member.source, member.generation).await?;
        let revision = self.member.reader.revision();
        let reason = match Life::forced_raise(&life) {
            _ if is_same == Some(false) => {
                format!("the source was restored, and has compacted revision {revision}")
            }
            Some(raise) if raise.start < revision && revision < raise.end => format!(
                "the source was rebuilt with --force-new-cluster, and has lost the revisions {} to {revision}",
                raise.start + 1
            ),
            _ => return Ok(()),
        };
        self.propose(member.generation, Step::Stop(reason.clone())).await?;
        Err(Failure::precondition(reason))
    }

    /// Saves the outdated keys of the state, which must have this revision, and tells the operator.
    async fn keep(&self, generation: u64, revision: i64, keys: OutdatedKeys) -> Result<(), Failure> {
        let member = Arc::clone(&self.member);
        let id = self.member.member_id;
        let count = keys.count();
        let has_losses = keys.has_losses;
        let name = if has_losses { format!("revision-{revision}") } else { "overwritten".to_owned() };
        let path = member.data_dir.join(format!("standby-{:06x}-{name}.db", self.record().tag));
        let kept = format!(
            "the standby has skipped compacted revisions, which deleted or overwrote {count} of its keys; member {id} has \
             kept these keys of revision {revision} as the snapshot {}",
            path.display()
        );
        let saved = move || {
            let failed = |error: &dyn std::error::Error| Failure::unknown(error.to_string());
            let backend = member.backend.get();
            let state = backend.read().map_err(|error| failed(&error))?;
            // The late entry of an earlier attempt may have changed the state.
            if mvcc::Export::new(&*state).map_err(|error| failed(&error))?.revision() != revision {
                return Err(Failure::precondition(format!(
                    "the standby is no longer at revision {revision}"
                )));
            }
            snapshot_file::save(&keys.select(&*state), member.host, &member.data_dir, &path)
        };
        blocking(self.member.host, saved).await??;
        tracing::warn!(detail = kept, "kept the outdated keys of the standby");
        if has_losses {
            let notes = SourceNotes { kept: Some(kept), ..SourceNotes::default() };
            self.propose(generation, notes.into_step()).await?;
        }
        Ok(())
    }

    pub(super) async fn bridge_gap(&self, member: &SourceMember) -> Result<(), Failure> {
        self.check_life(member).await?;
        let snapshot =
            snapshot_file::download(&member.source, self.member.host, &self.member.data_dir).await?;
        let reader = self.member.reader.clone();
        let found = move || datadir::standby::gap(snapshot, &reader.read(), REVISION_BYTES_MAX);
        let found = blocking(self.member.host, found).await?;
        let step = match found.map_err(|error| Failure::unknown(error.to_string()))? {
            Err(reason) => Step::Stop(reason.to_string()),
            // The next follower can resume.
            Ok((gap, _)) if gap.revision <= gap.after => return Ok(()),
            Ok((mut gap, keys)) => {
                self.check_life(member).await?;
                if keys.count() > 0 {
                    self.keep(member.generation, gap.after, keys).await?;
                }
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
