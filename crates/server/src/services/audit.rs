//! What the receiving member adds to the audit log: calls, reads and refusals. The Applier adds the changes of keys.

use std::cell::RefCell;
use std::fmt::{Display, Write as _};
use std::sync::Arc;

use api::Method;
use api::etcdserverpb::compare::CompareTarget;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::response_op::Response as OpResponse;
use api::etcdserverpb::{
    AlarmRequest, AuthEnableResponse, AuthenticateRequest, DeleteRangeResponse, LeaseGrantResponse,
    LeaseRevokeRequest, TxnRequest, TxnResponse, alarm_request,
};
use api::internal::Author;
use api::status::{self, Code};
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use parking_lot::Mutex;
use prost::Message as _;
use state::{Command, OpOutput, TxnOutput};

use super::GrpcServer;
use super::call_log::is_denial;
use super::caller::Caller;
use super::request_summary::RequestSummary;
use crate::audit::{AuditEvent, AuditLog, AuditRecord};
use crate::grpc::{Failure, PREFIX_BYTES};

/// The way in of a request that is no gRPC call. It is an extension of the request.
#[derive(Clone, Debug)]
pub(crate) enum Via {
    Json,
    WebSocket,
    Console,
    V2(Arc<V2Login>),
}

/// The client of a v2 request, whose calls may have the permissions of root.
#[derive(Debug, Default)]
pub(crate) struct V2Login {
    pub(super) certificate: Option<Arc<str>>,
    pub(super) user: Mutex<Bytes>,
}

impl V2Login {
    pub(super) fn set_user(&self, name: &str) {
        *self.user.lock() = name.to_owned().into();
    }
}

/// What only the audit log needs to know about a caller.
#[derive(Clone, Default)]
pub(super) struct AuditOrigin {
    via: Option<Via>,
    certificate: Option<Arc<str>>,
}

impl AuditOrigin {
    pub(super) fn of(server: &GrpcServer, head: &Parts) -> Self {
        if server.member.audit.get().is_none() {
            return Self::default();
        }
        Self {
            via: head.extensions.get().cloned(),
            certificate: server.certificate_name(&head.extensions).cloned(),
        }
    }
}

/// Formats a text without an allocation of its own, which each put would need.
fn text(value: impl Display) -> Bytes {
    thread_local! {
        static BUFFER: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(1024));
    }
    BUFFER.with_borrow_mut(|buffer| {
        write!(buffer, "{value}").expect("the buffer grows as needed");
        buffer.split().freeze()
    })
}

/// The caller at the current time.
fn author(log: &AuditLog, caller: &Caller) -> Author {
    let mut author = log.now();
    let mut certificate = &caller.origin.certificate;
    author.via = Bytes::from_static(match &caller.origin.via {
        None => b"grpc",
        Some(Via::Json) => b"json",
        Some(Via::WebSocket) => b"websocket",
        Some(Via::Console) => b"console",
        Some(Via::V2(login)) => {
            author.user = Some(login.user.lock().clone());
            certificate = &login.certificate;
            b"v2"
        }
    });
    if let Some(name) = certificate {
        author.certificate = text(name);
    }
    if let Some(mut address) = caller.remote {
        address.set_ip(address.ip().to_canonical());
        author.address = text(address);
    }
    author
}

/// Whether a failure is recorded, whatever the method.
fn is_refusal(failure: &Failure) -> bool {
    let logins = [status::AUTH_FAILED, status::AUTH_NO_PASSWORD_USER];
    is_denial(failure)
        || failure.code == Code::ResourceExhausted
        || logins.iter().any(|refusal| failure.text == refusal.text())
}

/// A call that gets its line when this is dropped. Without an [end](Self::end), its result is unknown.
pub(super) struct AuditedCall<'a> {
    log: &'a AuditLog,
    /// The call may invalidate its own token, so the user is looked up first.
    author: Author,
    method: Method,
    request: Bytes,
    result: Option<Result<Bytes, Failure>>,
    is_cancelled: bool,
}

impl AuditedCall<'_> {
    /// Takes the framed response. A refusal has a line of its own.
    pub(super) fn end(&mut self, result: Result<&Bytes, &Failure>) {
        self.is_cancelled = result.is_err_and(is_refusal);
        self.result = Some(result.cloned().map_err(Failure::clone));
    }

    pub(super) fn cancel(&mut self) {
        self.is_cancelled = true;
    }
}

impl Drop for AuditedCall<'_> {
    fn drop(&mut self) {
        if self.is_cancelled {
            return;
        }
        let summary = RequestSummary::new(self.method, &self.request);
        let mut record = describe(AuditEvent::Call, &self.author, self.method, &summary);
        if self.method == Method::LeaseRevoke {
            record.lease = LeaseRevokeRequest::decode(&self.request[..]).map_or(0, |revoke| revoke.id);
        }
        record.result = match &self.result {
            Some(Ok(frame)) => {
                let response = frame.get(PREFIX_BYTES..).unwrap_or_default();
                // This message has only the header, with which all responses begin.
                let header = AuthEnableResponse::decode(response).ok().and_then(|response| response.header);
                // The revision of such a response belongs to another client's change.
                let header = header.filter(|_| !has_changed_no_key(self.method, response));
                record.revision = header.map_or(0, |header| header.revision);
                if self.method == Method::LeaseGrant {
                    record.lease = LeaseGrantResponse::decode(response).map_or(0, |grant| grant.id);
                }
                "ok"
            }
            // After these, the request may still take effect.
            None
            | Some(Err(Failure {
                code: Code::Unavailable | Code::DeadlineExceeded | Code::Canceled, ..
            })) => "unknown",
            Some(Err(failure)) => failure.logged_text(),
        };
        self.log.record(&record);
    }
}

/// Whether this is the response to a delete or a transaction that had no effect.
fn has_changed_no_key(method: Method, response: &[u8]) -> bool {
    fn has_changed(txn: &TxnResponse) -> bool {
        txn.responses.iter().any(|op| match &op.response {
            Some(OpResponse::ResponsePut(_)) => true,
            Some(OpResponse::ResponseDeleteRange(delete)) => delete.deleted > 0,
            Some(OpResponse::ResponseTxn(nested)) => has_changed(nested),
            Some(OpResponse::ResponseRange(_)) | None => false,
        })
    }
    match method {
        Method::DeleteRange => DeleteRangeResponse::decode(response).is_ok_and(|delete| delete.deleted == 0),
        Method::Txn => TxnResponse::decode(response).is_ok_and(|txn| !has_changed(&txn)),
        _ => false,
    }
}

fn describe<'a>(
    event: AuditEvent,
    author: &'a Author,
    method: Method,
    summary: &'a RequestSummary<'_>,
) -> AuditRecord<'a> {
    let RequestSummary { text: request, key, range_end } = summary;
    AuditRecord { operation: method.names().1, request, key, range_end, ..AuditRecord::new(event, author) }
}

impl GrpcServer {
    /// The audit log, and the caller with its user and the current time.
    fn audited(&self, caller: &Caller) -> Option<(&AuditLog, Author)> {
        let log = self.member.audit.get()?;
        let mut author = author(log, caller);
        author.user.get_or_insert_with(|| self.client_name(caller).user().to_owned().into());
        Some((log, author))
    }

    /// Like [`audited`](Self::audited). The user of a login is the one that it names.
    fn audited_call(&self, caller: &Caller, method: Method, request: &[u8]) -> Option<(&AuditLog, Author)> {
        let (log, mut author) = self.audited(caller)?;
        if method == Method::Authenticate {
            author.user = AuthenticateRequest::decode(request).ok().map(|login| login.name.into());
        }
        Some((log, author))
    }

    /// Lets all members name the caller of a command.
    pub(super) fn with_author(&self, caller: &Caller, command: Command) -> Command {
        let Some(log) = self.member.audit.get() else { return command };
        command.with_author(&author(log, caller))
    }

    /// Begins the record of a call.
    pub(super) async fn audit_call(
        &self,
        caller: &Caller,
        method: Method,
        request: &Bytes,
    ) -> Option<Box<AuditedCall<'_>>> {
        self.member.audit.get()?;
        // Probes list the alarms.
        let lists = |alarm: AlarmRequest| alarm.action() == alarm_request::AlarmAction::Get;
        if method == Method::Alarm && AlarmRequest::decode(&request[..]).is_ok_and(lists) {
            return None;
        }
        if method != Method::Authenticate {
            // This waits for a token that another member has just issued.
            drop(Box::pin(self.identity(caller)).await);
        }
        let (log, author) = self.audited_call(caller, method, request)?;
        let request = request.clone();
        Some(Box::new(AuditedCall { log, author, method, request, result: None, is_cancelled: false }))
    }

    /// Records a failed request if it was refused.
    pub(super) fn audit_failure(&self, caller: &Caller, method: Method, request: &[u8], failure: &Failure) {
        if is_refusal(failure)
            && let Some((log, author)) = self.audited_call(caller, method, request)
        {
            let summary = RequestSummary::new(method, request);
            log.record(&AuditRecord {
                result: &failure.text,
                ..describe(AuditEvent::Refusal, &author, method, &summary)
            });
        }
    }

    /// Records an HTTP request that was refused before it became a call. The query may have a value, so `path` lacks it.
    pub(crate) fn audit_refusal(&self, head: &Parts, (method, path): (&http::Method, &str), result: &str) {
        if let Some((log, author)) = self.audited(&self.caller(head)) {
            let refusal = AuditRecord::new(AuditEvent::Refusal, &author);
            log.record(&AuditRecord { operation: method.as_str(), request: path, result, ..refusal });
        }
    }

    /// Records a permitted read, before its data leaves.
    pub(super) fn audit_read(&self, caller: &Caller, method: Method, key: &[u8], range_end: &[u8]) {
        if self.member.audit.get().is_some_and(|log| log.records_read(key, range_end))
            && let Some((log, author)) = self.audited(caller)
        {
            let operation = method.names().1;
            let read = AuditRecord::new(AuditEvent::Read, &author);
            log.record(&AuditRecord { operation, key, range_end, result: "ok", ..read });
        }
    }

    /// Records what a transaction has read. Without its output, both branches count.
    pub(super) fn audit_txn(&self, caller: &Caller, request: &TxnRequest, output: Option<&TxnOutput>) {
        if self.member.audit.get().is_none() {
            return;
        }
        let read = |key: &[u8], range_end: &[u8]| self.audit_read(caller, Method::Txn, key, range_end);
        for compare in request.compare.iter().filter(|compare| compare.target() == CompareTarget::Value) {
            read(&compare.key, &compare.range_end);
        }
        let branches = [(true, &request.success), (false, &request.failure)].into_iter();
        let taken =
            branches.filter(|(succeeded, _)| output.is_none_or(|output| output.succeeded == *succeeded));
        for (at, op) in taken.flat_map(|(_, ops)| ops).enumerate() {
            match (&op.request, output.and_then(|output| output.ops.get(at))) {
                (Some(Op::RequestRange(range)), _) => read(&range.key, &range.range_end),
                (Some(Op::RequestPut(put)), _) if put.prev_kv => read(&put.key, b""),
                (Some(Op::RequestDeleteRange(delete)), _) if delete.prev_kv => {
                    read(&delete.key, &delete.range_end);
                }
                (Some(Op::RequestTxn(nested)), Some(OpOutput::Txn(output))) => {
                    self.audit_txn(caller, nested, Some(output));
                }
                (Some(Op::RequestTxn(nested)), _) => self.audit_txn(caller, nested, None),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::ResponseOp;

    use super::*;

    /// Regression: on a standby, a lost compare-and-put had the revision of the winner's change.
    #[test]
    fn only_puts_and_deletes_of_existing_keys_are_changes_at_any_depth() {
        let delete = |deleted| DeleteRangeResponse { deleted, ..Default::default() };
        assert_eq!(
            [0, 1].map(|n| has_changed_no_key(Method::DeleteRange, &delete(n).encode_to_vec())),
            [true, false]
        );
        for (mut op, has_changed) in [
            (OpResponse::ResponsePut(Default::default()), true),
            (OpResponse::ResponseRange(Default::default()), false),
            (OpResponse::ResponseDeleteRange(delete(1)), true),
            (OpResponse::ResponseDeleteRange(delete(0)), false),
        ] {
            for _ in 0..3 {
                let txn =
                    TxnResponse { responses: vec![ResponseOp { response: Some(op) }], ..Default::default() };
                assert_ne!(has_changed_no_key(Method::Txn, &txn.encode_to_vec()), has_changed);
                op = OpResponse::ResponseTxn(txn);
            }
        }
    }
}
