//! Applies one request within a batch.

mod auth;
mod kv;
mod lease;
mod prefix_quotas;
mod reads;
#[cfg(test)]
mod rights;
mod standby;
mod txn;

use std::time::Duration;

use ::auth::{Access, Identity};
use api::internal::Request;
use api::internal::request::Command;
use api::status;
use bytes::Bytes;
use mvcc::WriteTxn;

pub(crate) use self::auth::changes_rules;
use self::reads::Awaited;
pub use self::reads::RESPONSE_BYTES_MAX;
pub use self::txn::{compared, evaluate};
use crate::cause::Causes;
use crate::prefix_quotas::set as set_prefix_quota;
use crate::{
    Error, Event, Fatal, Observer, Output, Permit, Position, ReplicatedState, alarms, members, nested_txn,
    raise,
};

/// What all requests of a batch share.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) state: &'a ReplicatedState,
    pub(crate) observer: &'a dyn Observer,
    /// The start of the lifetime of new leases and tokens. No stored record depends on it.
    pub(crate) lease_now: &'a dyn Fn() -> Duration,
    pub(crate) token_now: &'a dyn Fn() -> Duration,
    pub(crate) causes: Option<&'a Causes>,
}

/// Applies one request of the entry at `position`. Permissions are checked again, by the rules at this entry, so
/// all members decide alike. Data that is only needed for the response is only read on the member where a client
/// waits.
///
/// # Errors
/// The error is fatal if the state cannot be read or is invalid, or if this version does not know the command.
pub(crate) fn request(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    position: Position,
    request: Request,
    awaited: Awaited<'_>,
) -> Result<Output, Error> {
    let state = cx.state;
    let command = request.command.ok_or_else(|| unknown_command(position))?;
    if request.term != 0 && request.term != position.term {
        return Err(status::LEADER_CHANGED.into());
    }
    state.standby.admit(&command)?;
    state.alarms.admit(&command)?;
    let username = request.username;
    let revision = request.auth_revision;
    let identity = (!username.is_empty()).then(|| Identity { username: username.into(), revision });
    let rules = state.users.rules();
    let permit = Permit::new(&rules, identity.as_ref(), &state.lessor);
    let is_exempt = matches!(command, Command::ExemptPut(_) | Command::ExemptTxn(_));
    Ok(match command {
        Command::Put(request) | Command::ExemptPut(request) => {
            let request = decode(request)?;
            permit.put(&request)?;
            kv::put(state, txn, &request, is_exempt, awaited)?
        }
        Command::DeleteRange(request) => {
            let request = decode(request)?;
            permit.delete_range(&request)?;
            kv::delete_range(state, txn, &request, awaited)?
        }
        Command::Txn(request) | Command::ExemptTxn(request) => {
            let request = nested_txn::decode(&request).map_err(|error| mvcc::Error::undecodable(&error))?;
            permit.txn(&request)?;
            cx.observer.notify(Event::TxnStarted);
            txn::apply(state, txn, &request, is_exempt, awaited)?
        }
        Command::Compaction(request) => kv::compact(txn, &request)?,
        Command::LeaseGrant(request) => lease::grant(cx, txn, &request)?,
        Command::LeaseRevoke(request) => {
            permit.lease(Access::Write, request.id)?;
            lease::revoke(cx, txn, request.id)?
        }
        Command::LeaseExpire(request) => lease::expire(cx, txn, &request.ids)?,
        Command::LeaseCheckpoint(request) => lease::checkpoint(cx, txn, &request),
        Command::Alarm(request) => alarms::apply(state, txn, &request),
        Command::MembersFound(request) => members::found(cx, txn, request),
        Command::MemberPublish(request) => members::publish(cx, txn, request),
        Command::MemberAdd(request) => members::add(cx, txn, request),
        Command::MemberRemove(request) => members::remove(cx, txn, &request),
        Command::MemberUpdate(request) => members::update(cx, txn, request),
        Command::MemberPromote(request) => members::promote(cx, txn, &request),
        Command::MembersKeep(request) => members::keep(cx, txn, request),
        Command::RevisionRaise(request) => raise::apply(cx, txn, request)?,
        Command::DowngradeSet(request) => members::set_downgrade(cx, txn, request.target),
        Command::QuotaAlarm(request) => alarms::apply_quota(state, txn, &request),
        Command::PrefixQuotaSet(request) => {
            permit.root()?;
            set_prefix_quota(state, txn, request, 0)?
        }
        Command::HistoryQuotaSet(request) => {
            permit.root()?;
            set_prefix_quota(state, txn, request.quota.unwrap_or_default(), request.history_bytes)?
        }
        Command::AuthChange(request) => {
            let change = request.change.as_ref().ok_or_else(|| unknown_command(position))?;
            auth::apply(cx, txn, position.index, identity.as_ref(), change)?
        }
        Command::Standby(request) => {
            let step = request.step.ok_or_else(|| unknown_command(position))?;
            standby::apply(cx, txn, request.generation, step)?
        }
        Command::ClusterVersionSet(request) => members::set_version(cx, txn, request.version),
    })
}

/// Decodes a client's request. The proposing member has already validated it.
fn decode<M: prost::Message + Default>(request: Bytes) -> mvcc::Result<M> {
    M::decode(request).map_err(|error| mvcc::Error::undecodable(&error))
}

/// Unknown command from a newer version. Skipping it would diverge, so the member stops.
fn unknown_command(position: Position) -> Fatal {
    Fatal::Undecodable(format!(
        "log entry {position} has a command that etcd-rs {} does not know: other members run a newer version; upgrade this one",
        env!("CARGO_PKG_VERSION")
    ))
}
