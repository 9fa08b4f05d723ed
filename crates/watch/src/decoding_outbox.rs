use api::etcdserverpb::WatchResponse;
use parking_lot::Mutex;
use prost::Message as _;

use crate::Outbox;

/// An [`Outbox`] that decodes its responses and keeps them until they are [taken](Self::take). It suits watchers in
/// the process of the hub.
#[derive(Debug)]
#[non_exhaustive]
pub struct DecodingOutbox {
    responses: Mutex<Vec<WatchResponse>>,
    capacity: usize,
}

impl DecodingOutbox {
    /// Creates an outbox that accepts events while it holds fewer than `capacity` responses. A capacity of 0 counts
    /// as 1.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { responses: Mutex::default(), capacity: capacity.max(1) }
    }

    /// Removes and returns all responses, oldest first. If the outbox was full, [`Hub::sync`](crate::Hub::sync) then
    /// sends the events that it has missed.
    #[must_use]
    pub fn take(&self) -> Vec<WatchResponse> {
        std::mem::take(&mut self.responses.lock())
    }
}

impl Outbox for DecodingOutbox {
    fn push(&self, response: &[&[u8]]) {
        let response = WatchResponse::decode(bytes::Bytes::from(response.concat()));
        self.responses.lock().push(response.expect("the hub pushes encoded responses"));
    }

    fn has_room(&self) -> bool {
        self.responses.lock().len() < self.capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_outbox_has_room_after_its_responses_are_taken() {
        let outbox = DecodingOutbox::new(2);
        let responses = [1, 2, 3].map(|watch_id| WatchResponse { watch_id, ..WatchResponse::default() });
        let accepted = responses.each_ref().map(|response| {
            let encoded = response.encode_to_vec();
            outbox.offer(&[&encoded[..1], &encoded[1..]])
        });
        assert_eq!(accepted, [true, true, false]);
        assert_eq!(outbox.take(), responses[..2]);
        assert!(outbox.has_room() && outbox.take().is_empty());
    }
}
