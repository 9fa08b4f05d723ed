//! The read barrier, which makes reads from this member's state linearizable.

use std::time::Duration;

use api::status::{self, Status};
use raftlog::{Node, ReadIndexError};

/// The read barrier: waits until this member has applied all writes that any member acknowledged before the
/// call.
pub(crate) async fn barrier(node: &Node, timeout: Duration) -> Result<(), Status> {
    let confirmed = async {
        let index = node.read_index().await.map_err(|error| match error {
            ReadIndexError::Stopped => status::STOPPED,
            _ => status::NO_LEADER,
        })?;
        node.wait_applied(index).await.map_err(|_| status::STOPPED)
    };
    // Most barriers complete at once. The timer is only created for the others.
    let mut confirmed = std::pin::pin!(confirmed);
    match futures_util::poll!(&mut confirmed) {
        std::task::Poll::Ready(outcome) => outcome,
        std::task::Poll::Pending => {
            tokio::time::timeout(timeout, confirmed).await.unwrap_or(Err(status::TIMEOUT))
        }
    }
}
