//! Empties the write buffer of the state while there are few writes.
//!
//! Many writes need a large buffer. But a few fill it, too, in the end, and then it is most of the memory of a
//! small installation.

use std::sync::atomic::Ordering;
use std::time::Duration;

use backend::Size;
use tokio::sync::oneshot;

use super::rewrite::Rewriter;
use crate::member::MemberState;

/// How often the buffer is checked. After a burst, it must be flushed before another program can take the space for it.
const INTERVAL: Duration = Duration::from_secs(1);
/// The member is quiet if the buffer changes by less than this in an interval.
const QUIET_BYTES: u64 = 256 * 1024;
/// Less than this is not worth a flush.
const FLUSH_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Each flush adds files. So the database may be at most this many times larger than what is flushed.
const DATABASE_PER_FLUSH: u64 = 32;

/// Runs until the sender of `running` is dropped. The [`Rewriter`] shares this thread.
///
/// # Errors
/// Fails if the backend does; the member must then stop.
pub(crate) async fn run(member: &MemberState, mut running: oneshot::Receiver<()>) -> backend::Result<()> {
    let mut before = 0;
    let mut rewriter = Rewriter::default();
    while member.host.timeout(INTERVAL, &mut running).await.is_none() {
        rewriter.step(member)?;
        let backend = member.backend.get();
        let size = backend.size()?;
        let is_wanted = member.wants_flush.swap(false, Ordering::Relaxed) || is_due(size, before);
        if is_wanted && member.disk.decide_for(size, member.reader.live_bytes()).can_flush {
            backend.flush()?;
        }
        before = size.unflushed_bytes;
    }
    Ok(())
}

/// `before` is the size of the buffer at the last check.
fn is_due(size: Size, before: u64) -> bool {
    size.unflushed_bytes.abs_diff(before) < QUIET_BYTES
        && size.unflushed_bytes >= FLUSH_BYTES_MIN.max(size.total_bytes / DATABASE_PER_FLUSH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quiet_member_flushes_and_only_what_is_worth_a_file() {
        let due = |total: u64, before: u64, now: u64| {
            is_due(Size { total_bytes: total << 20, unflushed_bytes: now << 20, live_bytes: 0 }, before << 20)
        };
        assert!(due(100, 10, 10));
        assert!(!due(100, 9, 10), "the buffer grows");
        assert!(!due(100, 30, 10), "the buffer was full and has grown again");
        assert!(!due(3, 3, 3), "the buffer is small");
        assert!(!due(2000, 30, 30), "the database is large");
    }
}
