//! Logs slow and failed calls with their client and their request.

use std::time::Duration;

use api::Method;
use api::status::{self, Code};
use tracing::Level;

use super::GrpcServer;
use super::caller::Caller;
use super::request_summary::RequestSummary;
use crate::grpc::Failure;

/// Whether the credentials or the permissions of the caller do not suffice. Locks and elections keep only the text of
/// a status.
pub(super) fn is_denial(failure: &Failure) -> bool {
    [status::PERMISSION_DENIED, status::INVALID_AUTH_TOKEN, status::USER_EMPTY, status::AUTH_OLD_REVISION]
        .iter()
        .any(|denial| failure.text == denial.text())
}

impl GrpcServer {
    /// Logs a unary call with etcd's message if it was slow, and each one at the level debug.
    pub(super) fn log_stats(
        &self,
        path: &str,
        caller: impl Fn() -> Caller,
        took: Duration,
        request: &[u8],
        response: Result<usize, &Failure>,
    ) {
        // The level of a line must be a constant.
        macro_rules! stats {
            ($level:expr) => {
                tracing::event!(
                    $level,
                    "time spent" = ?took,
                    remote = caller().remote.map(tracing::field::display),
                    user = self.client_name(&caller()).user.as_deref(),
                    "response type" = path,
                    "request size" = request.len(),
                    "response size" = response.unwrap_or(0),
                    "request content" = Method::from_path(path).map(|method| RequestSummary::new(method, request).text),
                    error = response.err().map(Failure::logged_text),
                    "request stats"
                )
            };
        }
        if took > self.limits.slow {
            stats!(Level::WARN);
        } else {
            stats!(Level::DEBUG);
        }
    }

    /// Reports a failed request if it was refused, or was a change.
    pub(super) fn report_failure(&self, caller: &Caller, method: Method, request: &[u8], failure: &Failure) {
        self.audit_failure(caller, method, request, failure);
        let details = || (self.client_name(caller), RequestSummary::new(method, request).text);
        // Logins and quotas have lines of their own, and Kubernetes' servers often repeat a compaction.
        let is_notable = method != Method::Authenticate
            && !matches!(failure.code, Code::ResourceExhausted | Code::Canceled)
            && *failure != status::COMPACTED.into();
        if is_denial(failure) {
            self.member.refusals.denied(method.names().1, &failure.text, details);
        } else if method.has_keys() && failure.text == status::NO_SPACE.text() {
            self.member.refusals.no_space(|| self.client_name(caller));
        } else if method.is_write() && is_notable {
            self.member.refusals.failed(method.names().1, failure.logged_text(), details);
        }
    }
}
