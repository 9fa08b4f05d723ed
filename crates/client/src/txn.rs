//! Transactions: compare keys, then run one of two lists of operations atomically.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! use etcd_rs_client::{Compare, Get, Put, Txn};
//!
//! let txn = Txn::new()
//!     .when([Compare::version("lock").equal(0)])
//!     .then([Put::new("lock", "mine")])
//!     .otherwise([Get::new("lock")]);
//! let taken = client.txn(txn).await?.succeeded;
//! # Ok(()) }
//! ```

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::LeaseId;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{Compare as CompareMessage, RequestOp, TxnRequest, TxnResponse};
use bytes::Bytes;

use crate::error::{effective_code, is_inconclusive, never_sent};
use crate::kv::{from_key_range, prefix_range};
use crate::retry::{Repeat, unary};
use crate::{Client, Delete, Get, Put, Result};

impl Client {
    /// Runs a transaction.
    ///
    /// As in etcd, a transaction without operations is serializable, so its comparisons may see a stale state. Add a
    /// [`Get`](crate::Get) to check whether a lock is still held.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error). If a comparison is false, this is not an error: see `succeeded` in the
    /// response.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse> {
        let repeat = if txn.only_reads() { Repeat::Harmless } else { Repeat::Unsafe };
        self.txn_as(repeat, txn).await
    }

    /// Runs a transaction that the caller declares idempotent or not, as its comparisons may make a
    /// repetition harmless.
    pub(crate) async fn txn_as(&self, repeat: Repeat, txn: Txn) -> Result<TxnResponse> {
        unary!(self, repeat, kv.txn(txn.request)).await
    }

    /// Runs an idempotent transaction. `in_flight` counts the attempts that a member may still apply, even after a
    /// later attempt has succeeded.
    pub(crate) async fn txn_counting(&self, txn: Txn, in_flight: &AtomicUsize) -> Result<TxnResponse> {
        let call = self.unary(Repeat::Harmless, txn.request, |stub, request| async move {
            in_flight.fetch_add(1, Ordering::Relaxed);
            let answer = stub.kv().txn(request).await;
            if !answer.as_ref().is_err_and(|status| {
                !never_sent(status) && !net::is_unsent(status) && is_inconclusive(effective_code(status))
            }) {
                in_flight.fetch_sub(1, Ordering::Relaxed);
            }
            answer
        });
        call.await
    }
}

/// A transaction. If all comparisons of `when` are true, the operations of `then` run. If not, the operations of
/// `otherwise` run.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Txn {
    request: TxnRequest,
}

impl Txn {
    /// Creates a transaction without comparisons and operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds comparisons; all must be true.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.request.compare.extend(compares.into_iter().map(|compare| compare.0));
        self
    }

    /// Adds operations to run if all comparisons are true.
    pub fn then<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Self {
        self.request.success.extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    /// Adds operations to run if a comparison is false.
    pub fn otherwise<O: Into<Op>>(mut self, ops: impl IntoIterator<Item = O>) -> Self {
        self.request.failure.extend(ops.into_iter().map(|op| op.into().0));
        self
    }

    fn only_reads(&self) -> bool {
        let mut ops = self.request.success.iter().chain(&self.request.failure);
        ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
    }
}

/// An operation in a transaction: a [`Get`], [`Put`], [`Delete`] or nested [`Txn`].
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Op(RequestOp);

impl From<Request> for Op {
    fn from(request: Request) -> Self {
        Self(RequestOp { request: Some(request) })
    }
}

impl From<Get> for Op {
    fn from(get: Get) -> Self {
        Request::RequestRange(get.request).into()
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Self {
        Request::RequestPut(put.request).into()
    }
}

impl From<Delete> for Op {
    fn from(delete: Delete) -> Self {
        Request::RequestDeleteRange(delete.request).into()
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Self {
        Request::RequestTxn(txn.request).into()
    }
}

/// A comparison with a key, or with all keys in a range, as they are before the transaction.
///
/// For a key that does not exist, the version, revisions and lease are 0, and a comparison of the value is
/// always false.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Compare(CompareMessage);

impl Compare {
    /// Compares the version: the number of writes since the key was created, 0 if the key does not exist.
    pub fn version(key: impl Into<Bytes>) -> Comparand<i64> {
        Comparand::new(key, CompareTarget::Version, TargetUnion::Version)
    }

    /// Compares the create revision.
    pub fn create_revision(key: impl Into<Bytes>) -> Comparand<i64> {
        Comparand::new(key, CompareTarget::Create, TargetUnion::CreateRevision)
    }

    /// Compares the mod revision.
    pub fn mod_revision(key: impl Into<Bytes>) -> Comparand<i64> {
        Comparand::new(key, CompareTarget::Mod, TargetUnion::ModRevision)
    }

    /// Compares the value, byte by byte.
    pub fn value(key: impl Into<Bytes>) -> Comparand<Bytes> {
        Comparand::new(key, CompareTarget::Value, TargetUnion::Value)
    }

    /// Compares the lease.
    pub fn lease(key: impl Into<Bytes>) -> Comparand<LeaseId> {
        Comparand::new(key, CompareTarget::Lease, |lease: LeaseId| TargetUnion::Lease(lease.get()))
    }

    /// Compares all keys in the range from the key to `end`, without `end`.
    pub fn range_end(mut self, end: impl Into<Bytes>) -> Self {
        self.0.range_end = end.into();
        self
    }

    /// Compares all keys with this prefix.
    pub fn prefix(mut self) -> Self {
        (self.0.key, self.0.range_end) = prefix_range(self.0.key);
        self
    }

    /// Compares all keys from this one on.
    pub fn from_key(mut self) -> Self {
        (self.0.key, self.0.range_end) = from_key_range(self.0.key);
        self
    }
}

/// The part of a key to compare. Its methods add the operator and the value, and return a [`Compare`].
#[must_use]
pub struct Comparand<T> {
    message: CompareMessage,
    wrap: fn(T) -> TargetUnion,
}

impl<T> fmt::Debug for Comparand<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Comparand").field("message", &self.message).finish_non_exhaustive()
    }
}

impl<T> Comparand<T> {
    fn new(key: impl Into<Bytes>, target: CompareTarget, wrap: fn(T) -> TargetUnion) -> Self {
        Self {
            message: CompareMessage { key: key.into(), target: target.into(), ..Default::default() },
            wrap,
        }
    }

    fn with(mut self, result: CompareResult, value: T) -> Compare {
        self.message.result = result.into();
        self.message.target_union = Some((self.wrap)(value));
        Compare(self.message)
    }

    /// True if they are equal.
    pub fn equal(self, value: impl Into<T>) -> Compare {
        self.with(CompareResult::Equal, value.into())
    }

    /// True if they differ.
    pub fn not_equal(self, value: impl Into<T>) -> Compare {
        self.with(CompareResult::NotEqual, value.into())
    }

    /// True if the key's is greater than `value`.
    pub fn greater(self, value: impl Into<T>) -> Compare {
        self.with(CompareResult::Greater, value.into())
    }

    /// True if the key's is less than `value`.
    pub fn less(self, value: impl Into<T>) -> Compare {
        self.with(CompareResult::Less, value.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_contains_its_target_operator_and_value() {
        let Compare(message) = Compare::value("k").not_equal("v").prefix();
        assert_eq!(message.result(), CompareResult::NotEqual);
        assert_eq!(message.target(), CompareTarget::Value);
        assert_eq!(message.target_union, Some(TargetUnion::Value("v".into())));
        assert_eq!((message.key, message.range_end), ("k".into(), "l".into()));
    }

    #[test]
    fn only_a_transaction_without_writes_is_idempotent() {
        assert!(Txn::new().then([Get::new("a")]).otherwise([Get::new("b")]).only_reads());
        assert!(!Txn::new().then([Get::new("a")]).otherwise([Put::new("b", "1")]).only_reads());
        assert!(!Txn::new().then([Txn::new()]).only_reads());
    }
}
