//! Applies the steps of a [standby](crate::standby): the records of its source, and the changes of its role.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use api::etcdserverpb::LeaseCheckpoint;
use api::internal::standby_command::Step;
use api::internal::{PrefixQuota, StandbyFollow, StandbyPromotion, StandbyRecord};
use api::{LeaseId, status};
use bytes::Bytes;
use lease::Checkpoint;
use mvcc::{Compaction, WriteTxn};
use prost::Message as _;

use super::Context;
use crate::records::{self, Lease, Observation, QuotaList, Record, RecordError, Regrants};
use crate::standby::{Fence, FenceKind, Phase, SourceNotes};
use crate::{Error, Event, Fatal, Output, Standby, prefix_quotas};

/// The refusal of a step that another one has overtaken.
const OVERTAKEN: Error = Error::Refused(status::STANDBY_ROLE_CHANGED);

pub(super) fn apply(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    generation: u64,
    step: Step,
) -> Result<Output, Error> {
    let before = cx.state.standby.record();
    if generation != before.generation && !matches!(step, Step::Compact(_)) {
        return Err(OVERTAKEN);
    }
    if let Step::Observation(bytes) = &step
        && let Some(notes) = SourceNotes::of_observation(bytes.clone())
    {
        cx.state.standby.add_notes(txn.tx(), generation, notes);
        return Ok(Output::Revision(txn.revision()));
    }
    let mut record = StandbyRecord::clone(&before);
    let phase = record.phase();
    let has_next_fence = record.fences < Fence::NUMBER_MAX;
    let follows = phase != Phase::Primary && record.stopped.is_empty();
    let mut compacted = None;
    let mut running = None;
    match step {
        Step::Revisions(bytes) if follows => {
            record.stopped = revisions(cx, txn, bytes, &mut running)?.unwrap_or_default();
        }
        Step::Observation(bytes) if follows => compacted = observe(cx, txn, decode(bytes)?)?,
        // A promotion has compared the users, so they must stay.
        Step::Users(users) if follows && phase == Phase::Following => {
            match cx.state.users.replace(txn.tx(), &users) {
                Err(auth::Error::Backend(error)) => return Err(Fatal::from(error).into()),
                Err(error) => record.stopped = format!("the users of the source are invalid: {error}"),
                Ok(()) => {}
            }
        }
        Step::Grant(lease) if phase == Phase::Following => {
            let mut lease = Lease::new(lease.id, lease.ttl);
            keep_longer_ttl(cx, &mut lease);
            records::grant(txn, &cx.state.lessor, lease, (cx.lease_now)());
        }
        Step::Compact(revision) => compacted = Some(revision),
        Step::Compared(comparison) if follows => record.comparison = Some(comparison),
        Step::Stop(reason) if follows => record.stopped = reason,
        Step::Begin(fence)
            if follows && phase == Phase::Following && has_next_fence && fence == record.fences + 1 =>
        {
            record.fences = fence;
            record.set_phase(Phase::Promoting);
        }
        Step::Abort(fence) if phase == Phase::Promoting && fence == record.fences => {
            record.set_phase(Phase::Following);
        }
        Step::Promote(promotion)
            if follows && phase == Phase::Promoting && promotion.fence == record.fences =>
        {
            promote(cx, txn, &mut record, promotion)?;
        }
        Step::Force(raise) if phase != Phase::Primary => {
            become_primary(cx, txn, &mut record, &[]);
            compacted = Some(txn.raise_revision(raise));
            cx.observer.notify(Event::RevisionRaised);
        }
        Step::Fence(tag) if phase == Phase::Primary && has_next_fence => {
            record.tag = tag_or(&record, tag);
            record.fences += 1;
            cx.state.alarms.set_fence(txn, Fence::last(FenceKind::Handover, &record), true);
        }
        Step::Follow(request) if phase != Phase::Promoting => follow(cx, txn, &mut record, request)?,
        _ => return Err(OVERTAKEN),
    }
    if record != *before {
        log(&before, &record);
        let has_begun_to_follow =
            record.generation != before.generation && record.phase() == Phase::Following;
        Standby::store(txn.tx(), &record);
        cx.state.standby.publish(record, cx.observer);
        // After the new role is visible, so that no read finds neither the fence nor the role.
        if has_begun_to_follow {
            cx.state
                .alarms
                .fences()
                .into_iter()
                .for_each(|fence| cx.state.alarms.set_fence(txn, fence, false));
        }
    }
    let revision = txn.revision();
    if let Some(at) = compacted.filter(|at| (txn.compact_revision().max(0) + 1..=revision).contains(at)) {
        running = Some(txn.compact(at)?);
    }
    Ok(running.map_or(Output::Revision(revision), |running| Output::Compaction { revision, running }))
}

fn log(before: &StandbyRecord, after: &StandbyRecord) {
    if before.stopped != after.stopped && !after.stopped.is_empty() {
        tracing::error!(reason = after.stopped, "the standby has stopped following its source");
    } else if (before.phase, before.generation) != (after.phase, after.generation) {
        tracing::info!(
            from = before.phase().as_str_name(),
            to = after.phase().as_str_name(),
            "changed the role"
        );
    }
}

fn tag_or(record: &StandbyRecord, tag: u32) -> u32 {
    if record.tag == 0 { tag & Fence::TAG_MAX } else { record.tag }
}

fn undecodable(what: &str) -> Fatal {
    Fatal::Undecodable(format!("a log entry has {what} of an unknown format; it may be from a newer version"))
}

fn decode(bytes: Bytes) -> Result<Observation, Fatal> {
    Observation::decode(bytes).map_err(|_| undecodable("an observation"))
}

/// Applies the revisions that the state lacks. Returns why the standby must stop, if one of them does not fit.
/// `running` gets the compaction of a gap.
fn revisions(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    mut bytes: Bytes,
    running: &mut Option<Compaction>,
) -> Result<Option<String>, Error> {
    while !bytes.is_empty() {
        let mut record = Record::read(&mut bytes).ok().flatten().ok_or_else(|| undecodable("a revision"))?;
        let (after, leases) = match &mut record {
            Record::Revision(next) => (next.revision.saturating_sub(1), &mut next.leases),
            Record::Gap(gap) => (gap.after, &mut gap.leases),
            Record::Observation(_) => return Err(undecodable("a revision").into()),
        };
        // A proposal that has failed may still be applied, and its revisions are then proposed twice.
        if after < txn.revision() {
            continue;
        }
        if after > txn.revision() {
            return Err(OVERTAKEN);
        }
        leases.iter_mut().for_each(|lease| keep_longer_ttl(cx, lease));
        match records::apply(txn, &cx.state.lessor, &record, (cx.lease_now)()) {
            Err(RecordError::Fatal(fatal)) => return Err(fatal.into()),
            Err(mismatch) => return Ok(Some(mismatch.to_string())),
            Ok(None) => {}
            Ok(compaction) => {
                *running = compaction;
                cx.observer.notify(Event::RevisionRaised);
            }
        }
    }
    Ok(None)
}

/// A client may grant the id of an ended lease again, and a lookup of the old lease may arrive after that grant. So the
/// TTL of a lease on a standby shrinks only at the promotion.
fn keep_longer_ttl(cx: Context<'_>, lease: &mut Lease) {
    lease.ttl = lease.ttl.max(cx.state.lessor.granted_ttl(LeaseId::new(lease.id)).unwrap_or(0));
}

/// Applies the leases and the quotas of an observation. Returns its compacted revision.
fn observe(cx: Context<'_>, txn: &mut WriteTxn<'_>, observation: Observation) -> Result<Option<i64>, Fatal> {
    let Observation { compacted, mut leases, quotas, .. } = observation;
    leases.iter_mut().flat_map(|list| &mut list.granted).for_each(|lease| keep_longer_ttl(cx, lease));
    let leases = Record::Observation(Observation { leases, ..Observation::default() }.into());
    if let Err(RecordError::Fatal(fatal)) = records::apply(txn, &cx.state.lessor, &leases, (cx.lease_now)()) {
        return Err(fatal);
    }
    quotas.map(|list| set_quotas(cx, txn, list)).transpose()?;
    Ok(compacted)
}

fn set_quotas(cx: Context<'_>, txn: &mut WriteTxn<'_>, list: QuotaList) -> Result<(), Fatal> {
    let without_limits = |old: &PrefixQuota| PrefixQuota { prefix: old.prefix.clone(), bytes: 0, keys: 0 };
    let removed: Vec<_> = cx.state.prefix_quotas.read().iter().map(|old| (without_limits(old), 0)).collect();
    let listed = list.quotas.into_iter().filter_map(|one| Some((one.quota?, one.history_bytes)));
    let by_prefix: BTreeMap<_, _> =
        removed.into_iter().chain(listed).map(|one| (one.0.prefix.clone(), one)).collect();
    for (quota, history_bytes) in by_prefix.into_values() {
        prefix_quotas::set(cx.state, txn, quota, history_bytes)?;
    }
    Ok(())
}

/// Promotes the standby of a fenced source, if the state has all of the source's revisions and leases.
fn promote(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    record: &mut StandbyRecord,
    promotion: StandbyPromotion,
) -> Result<(), Error> {
    let regrants = Regrants::decode(promotion.observation.clone()).map_err(|_| undecodable("a promotion"))?;
    let observation = decode(promotion.observation)?;
    let has_leases = observation.leases.as_ref().is_some_and(|list| {
        let is_granted = |id: &i64| list.granted.binary_search_by_key(id, |lease| lease.id).is_ok();
        list.ids.iter().all(|id| cx.state.lessor.contains(LeaseId::new(*id)) || is_granted(id))
    });
    if promotion.revision != txn.revision() || !has_leases {
        return Err(OVERTAKEN);
    }
    observe(cx, txn, observation)?;
    regrants
        .leases
        .into_iter()
        .for_each(|lease| records::grant(txn, &cx.state.lessor, lease, (cx.lease_now)()));
    become_primary(cx, txn, record, &promotion.remaining);
    Ok(())
}

/// Ends the role of a standby. Older checkpoints of leases know nothing of the renewals at the source.
fn become_primary(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    record: &mut StandbyRecord,
    remaining: &[LeaseCheckpoint],
) {
    let lessor = &cx.state.lessor;
    let cleared = lessor.checkpointed().into_iter().map(|id| (id, 0));
    for (id, remaining_ttl) in
        cleared.chain(remaining.iter().map(|one| (LeaseId::new(one.id), one.remaining_ttl)))
    {
        lessor.checkpoint(txn.tx(), Checkpoint { id, remaining_ttl }, (cx.lease_now)());
    }
    cx.state.standby.keep_former(txn.tx(), record);
    *record = StandbyRecord {
        generation: record.generation + 1,
        tag: record.tag,
        fences: record.fences,
        final_revision: txn.revision(),
        ..StandbyRecord::default()
    };
}

/// Begins to follow a source. A cluster that took writes must have been fenced since its data was compared.
fn follow(
    cx: Context<'_>,
    txn: &WriteTxn<'_>,
    record: &mut StandbyRecord,
    request: StandbyFollow,
) -> Result<(), Error> {
    let is_unchanged = request.comparison.is_some_and(|compared| compared.revision == txn.revision());
    if record.phase() == Phase::Primary && (!is_unchanged || cx.state.alarms.fences().is_empty()) {
        return Err(OVERTAKEN);
    }
    cx.state.lessor.demote();
    *record = StandbyRecord {
        phase: Phase::Following.into(),
        generation: record.generation + 1,
        source: request.source,
        tag: tag_or(record, request.tag),
        fences: record.fences,
        comparison: request.comparison,
        ..StandbyRecord::default()
    };
    Ok(())
}
