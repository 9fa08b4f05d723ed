//! Fuzz targets for the JSON conversion and the frames of a WebSocket.

use bytes::Bytes;

use super::websocket::wire::{ClientInput, InputDecoder};
use super::{METHODS, json, requests};

/// Checks that a message converted to JSON and back does not change. Transactions contain all types of
/// fields.
pub fn gateway(bytes: &[u8]) {
    let message = METHODS["kv/txn"].input();
    let Ok(frame) = requests::message(&message, bytes) else { return };
    let Ok(text) = json::text(&message, &frame) else { panic!("an encoded message does not decode") };
    assert_eq!(requests::message(&message, &text), Ok::<Bytes, _>(frame));
}

/// Checks that frames mean the same however they are split, and that the decoder keeps only a few bytes.
pub fn websocket(bytes: &[u8]) {
    let decode = |size: usize| {
        let mut decoder = InputDecoder::default();
        let mut data = Vec::new();
        let mut ends = Vec::new();
        let mut others = Vec::new();
        for chunk in bytes.chunks(size) {
            decoder.buffer.extend_from_slice(chunk);
            while let Some(input) = decoder.decode() {
                match input {
                    ClientInput::Piece { bytes, ends_message } => {
                        data.extend_from_slice(&bytes);
                        ends.extend(ends_message.then_some(data.len()));
                    }
                    ClientInput::End(code) => return (data, ends, others, Some(code)),
                    other => others.push(other),
                }
            }
            assert!(decoder.buffer.len() < 125);
        }
        (data, ends, others, None)
    };
    for size in [1, 7] {
        assert_eq!(decode(size), decode(usize::MAX));
    }
}
