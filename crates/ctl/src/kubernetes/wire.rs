//! Splits a protobuf message into its fields without a schema.

use prost::encoding::{WireType, decode_key, decode_varint};

pub(super) const MARK: &[u8] = b"k8s\0";

#[derive(Clone, Copy, Debug)]
pub(super) struct WireField<'a> {
    pub(super) number: u64,
    pub(super) value: WireValue<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireValue<'a> {
    Number(i64),
    /// Text, bytes, a message or a number of fixed size.
    Bytes(&'a [u8]),
}

/// The fields in their order; `None` if the bytes are not a message.
pub(super) fn fields(mut message: &[u8]) -> Option<Vec<WireField<'_>>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let value = match wire_type {
            WireType::Varint => WireValue::Number(decode_varint(&mut message).ok()?.cast_signed()),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                WireValue::Bytes(message.split_off(..length)?)
            }
            WireType::SixtyFourBit => WireValue::Bytes(message.split_off(..8)?),
            WireType::ThirtyTwoBit => WireValue::Bytes(message.split_off(..4)?),
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.push(WireField { number: number.into(), value });
    }
    Some(fields)
}

/// The type and the fields of an object in protobuf.
pub(super) fn unwrap(value: &[u8]) -> Option<[Vec<WireField<'_>>; 2]> {
    let envelope = fields(value.strip_prefix(MARK)?)?;
    Some([fields(first(&envelope, 1)?)?, fields(first(&envelope, 2)?)?])
}

/// The bytes of each field with this number.
pub(super) fn each<'a>(fields: &[WireField<'a>], number: u64) -> impl Iterator<Item = &'a [u8]> {
    fields.iter().filter_map(move |field| match field.value {
        WireValue::Bytes(bytes) if field.number == number => Some(bytes),
        _ => None,
    })
}

/// The bytes of the first field with this number.
pub(super) fn first<'a>(fields: &[WireField<'a>], number: u64) -> Option<&'a [u8]> {
    each(fields, number).next()
}

/// The integer in a field; 0 if the field is missing.
pub(super) fn integer(fields: &[WireField<'_>], number: u64) -> i64 {
    let found = fields.iter().find_map(|field| match field.value {
        WireValue::Number(value) if field.number == number => Some(value),
        _ => None,
    });
    found.unwrap_or(0)
}
