//! Splits a protobuf message into its fields without a schema.

use prost::encoding::{WireType, decode_key, decode_varint};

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
