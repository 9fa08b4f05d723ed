//! Takes the standby to the compacted revision of its source, if it lacks earlier revisions.
//!
//! A snapshot of the source has the changes that the compaction has left. One entry applies them and compacts there, so
//! no reader sees a state between, and watches that have missed events end as after any compaction. The entry names
//! the revision that it follows, so a late one has no effect.
//!
//! That entry deletes each key that the source lacks, and a source that was restored from old data lacks keys, too.
//! So the life of the source decides:
//!
//! | life | the standby |
//! |---|---|
//! | the noted one | continues |
//! | another | stops with its data |
//! | unknown, as that of an etcd | saves its state to a file, and continues |
//!
//! A life is read before the history that confirms it, and after the snapshot that it vouches for. So a restore between
//! two calls can only make the standby stop.

use std::collections::BTreeSet;
use std::sync::Arc;

use ::state::Life;
use ::state::standby::SourceNotes;
use api::internal::standby_command::Step;
use bytes::Bytes;
use changes::{Record, Source};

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

    /// Stops the standby, and fails, if the source has another life. Returns whether it surely has the same.
    async fn check_life(&self, member: &SourceMember) -> Result<bool, Failure> {
        let (_, is_same) = self.life_of(&member.source, member.generation).await?;
        if is_same == Some(false) {
            let reason = format!(
                "the source was restored, and has compacted revision {}",
                self.member.reader.revision()
            );
            self.propose(member.generation, Step::Stop(reason.clone())).await?;
            return Err(Failure::precondition(reason));
        }
        Ok(is_same.is_some())
    }

    /// Saves the state, which has this revision, and tells the operator. Any earlier file may be the only copy of some
    /// keys, so all of them stay.
    async fn keep_state(&self, generation: u64, revision: i64) -> Result<(), Failure> {
        let (member, id) = (Arc::clone(&self.member), self.member.member_id);
        let path = member.data_dir.join(format!("standby-{:06x}-revision-{revision}.db", self.record().tag));
        let kept = format!(
            "the standby has skipped compacted revisions, and cannot tell whether its source was restored; member {id} \
             has kept a copy of revision {revision} as the snapshot {}",
            path.display()
        );
        // An earlier attempt may have saved it, and its late entry may change the state now.
        let saved = move || match path.exists() {
            true => Ok(()),
            false => snapshot_file::save(&*member.backend.get(), member.host, &member.data_dir, &path),
        };
        blocking(self.member.host, saved).await??;
        tracing::warn!(detail = kept, "kept a copy of the standby");
        self.propose(generation, SourceNotes { kept: Some(kept), ..SourceNotes::default() }.into_step())
            .await?;
        Ok(())
    }

    pub(super) async fn bridge_gap(&self, member: &SourceMember) -> Result<(), Failure> {
        self.check_life(member).await?;
        self.ask_versions().await;
        if let Some(outdated) = self.outdated_member() {
            return Err(Failure::precondition(format!(
                "the source has compacted revisions that the standby lacks; to recover, start or upgrade member {outdated}"
            )));
        }
        let snapshot =
            snapshot_file::download(&member.source, self.member.host, &self.member.data_dir).await?;
        let reader = self.member.reader.clone();
        let found = move || ::migrate::standby::gap(snapshot, &reader.read(), REVISION_BYTES_MAX);
        let found = blocking(self.member.host, found).await?;
        let step = match found.map_err(|error| Failure::unknown(error.to_string()))? {
            Err(reason) => Step::Stop(reason),
            // The next follower can resume.
            Ok(gap) if gap.revision <= gap.after => return Ok(()),
            Ok(mut gap) => {
                if !self.check_life(member).await? {
                    self.keep_state(member.generation, gap.after).await?;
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
