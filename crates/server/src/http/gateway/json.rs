//! Converts responses to JSON, by protobuf's rules.

use api::json::Style;
use bytes::Bytes;
use prost_reflect::MessageDescriptor;

use crate::grpc::{Failure, PREFIX_BYTES};

/// Converts a framed message to JSON.
pub(super) fn text(message: &MessageDescriptor, frame: &Bytes) -> Result<Bytes, Failure> {
    let mut text = Vec::with_capacity(2 * frame.len());
    write(message, frame.slice(PREFIX_BYTES..), &mut text)?;
    Ok(text.into())
}

/// Appends an encoded message as JSON.
pub(super) fn write(message: &MessageDescriptor, wire: Bytes, text: &mut Vec<u8>) -> Result<(), Failure> {
    let written = api::json::write(message, wire, Style::Protobuf, text);
    written.map_err(|error| Failure::internal(error.to_string()))
}
