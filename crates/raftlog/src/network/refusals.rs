//! The refusals that members recognise by their texts. Released members match these texts, so they never change.

use tonic::{Code, Status};

/// The error message for a member that was removed.
const REMOVED: &str = "removed member";
/// The error message of a member that received a call for another member or cluster.
pub(crate) const MISMATCH: &str = "ID mismatch: ";
/// The start of the error message for a caller that is not [at its URLs](super::callers).
pub(super) const MISPLACED: &str = "the caller is not at its peer URLs: ";

/// Part of that message if the caller would be admitted without a call back, but looks like a copy.
pub(super) const COPY: &str = "; the caller looks like a copy: ";

/// The error for a caller that was removed from the cluster.
pub(crate) fn removed() -> Status {
    Status::permission_denied(REMOVED)
}

/// Whether a call was refused because the caller was removed from the cluster.
pub(crate) fn is_removal(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.message() == REMOVED
}

/// Whether a call was refused because it was for another member, or came from another cluster.
pub(super) fn is_mismatch(status: &Status) -> bool {
    status.message().contains(MISMATCH)
}

pub(super) fn is_misplaced(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message().starts_with(MISPLACED)
}

/// Whether another gRPC server answered, such as an etcd.
pub(super) fn is_foreign(status: &Status) -> bool {
    status.code() == Code::Unimplemented && status.message().starts_with("unknown service")
}
