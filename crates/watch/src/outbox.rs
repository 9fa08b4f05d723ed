//! The interface through which the hub sends responses.

/// The sending side of a watch stream, implemented by the server.
///
/// The hub calls it from its one thread, tens of thousands of times per commit, so `push` should only copy
/// into a buffer. Wake the task that sends the buffer in [`flush`](Self::flush).
pub trait Outbox: Send + Sync {
    /// Appends one encoded `WatchResponse`, which is the concatenation of the given slices. It cannot fail:
    /// the hub checks [`has_room`](Self::has_room) before it pushes events, and every control message
    /// responds to one request (a server bounds these by not reading requests while there is no room).
    ///
    /// In a response with events, the first two slices are the header and the watch id. The others are equal for
    /// all watchers that get the same events.
    fn push(&self, response: &[&[u8]]);

    /// Appends a response if there is [room](Self::has_room), and returns whether there was. Most events are
    /// sent through this method; an implementation can make it cheaper than the two separate calls.
    fn offer(&self, response: &[&[u8]]) -> bool {
        let has_room = self.has_room();
        if has_room {
            self.push(response);
        }
        has_room
    }

    /// Whether the outbox accepts more events. If not, the hub suspends the stream's watchers and sends them
    /// history later.
    fn has_room(&self) -> bool;

    /// About how large a response from history should be. A response has at least one whole revision.
    fn history_bytes(&self) -> usize {
        usize::MAX
    }

    /// Called once for each [`flush`](crate::Hub::flush) of the hub if responses were pushed since the last
    /// one.
    fn flush(&self) {}
}
