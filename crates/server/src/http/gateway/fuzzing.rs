//! Fuzz target for the JSON conversion.

use bytes::Bytes;

use super::{METHODS, json, requests};

/// Checks that a message converted to JSON and back does not change. Transactions contain all types of
/// fields.
pub fn gateway(bytes: &[u8]) {
    let message = METHODS["kv/txn"].input();
    let Ok(frame) = requests::message(&message, bytes) else { return };
    let Ok(text) = json::text(&message, &frame) else { panic!("an encoded message does not decode") };
    assert_eq!(requests::message(&message, &text), Ok::<Bytes, _>(frame));
}
