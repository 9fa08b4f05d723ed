//! Permission checks for requests: when a request arrives, and again on every member when it is applied.

use api::LeaseId;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use auth::{Access, Identity, Result, Rules};
use lease::Lessor;

/// A user, and the rules to check. Errors are the same as etcd's, in the same order.
#[derive(Clone, Copy, Debug)]
pub struct Permit<'a> {
    rules: &'a Rules,
    identity: Option<&'a Identity>,
    lessor: &'a Lessor,
}

impl<'a> Permit<'a> {
    /// Creates the checks for `identity`, which is `None` for a request without a user.
    pub fn new(rules: &'a Rules, identity: Option<&'a Identity>, lessor: &'a Lessor) -> Self {
        Self { rules, identity, lessor }
    }

    /// Whether the request names a user.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    fn check(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<()> {
        self.rules.check(self.identity, access, key, range_end)
    }

    /// Checks that the request is from an authenticated user.
    pub fn user(&self) -> Result<()> {
        self.rules.check_user(self.identity)
    }

    /// Checks that the user has the role root.
    pub fn root(&self) -> Result<()> {
        self.rules.check_root(self.identity)
    }

    /// Checks a range request.
    pub fn range(&self, request: &RangeRequest) -> Result<()> {
        self.check(Access::Read, &request.key, &request.range_end)
    }

    /// Checks a watch, or any other read of a range. The empty key stands for the smallest key that a client can put.
    pub fn watch(&self, key: &[u8], range_end: &[u8]) -> Result<()> {
        self.check(Access::Read, key.max(&[0]), range_end)
    }

    /// Checks a put, its lease, and the read of the previous value.
    pub fn put(&self, request: &PutRequest) -> Result<()> {
        self.check(Access::Write, &request.key, &[])?;
        if request.lease != 0 {
            // Otherwise a user could delete others' keys through a shared lease.
            self.lease(Access::Write, request.lease)?;
        }
        if request.prev_kv { self.check(Access::Read, &request.key, &[]) } else { Ok(()) }
    }

    /// Checks a delete, and the read of the previous values.
    pub fn delete_range(&self, request: &DeleteRangeRequest) -> Result<()> {
        self.check(Access::Write, &request.key, &request.range_end)?;
        if request.prev_kv { self.check(Access::Read, &request.key, &request.range_end) } else { Ok(()) }
    }

    /// Checks all comparisons and both branches, whichever branch is executed.
    pub fn txn(&self, request: &TxnRequest) -> Result<()> {
        if !self.rules.enabled() {
            return Ok(());
        }
        for compare in &request.compare {
            self.check(Access::Read, &compare.key, &compare.range_end)?;
        }
        request.success.iter().chain(&request.failure).try_for_each(|op| self.op(op))
    }

    fn op(&self, op: &RequestOp) -> Result<()> {
        match &op.request {
            Some(Request::RequestRange(request)) => self.range(request),
            Some(Request::RequestPut(request)) => self.put(request),
            Some(Request::RequestDeleteRange(request)) => self.delete_range(request),
            Some(Request::RequestTxn(request)) => self.txn(request),
            None => Ok(()),
        }
    }

    /// Checks access to every key attached to a lease. A lease that does not exist has no keys.
    pub fn lease(&self, access: Access, id: i64) -> Result<()> {
        if !self.rules.enabled() || self.rules.check_root(self.identity).is_ok() {
            return Ok(());
        }
        let keys = self.lessor.keys(LeaseId::new(id)).unwrap_or_default();
        keys.iter().try_for_each(|key| self.check(access, key, &[]))
    }
}
