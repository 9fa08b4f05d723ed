//! Encoded messages as JSON.
//!
//! A response may contain the whole keyspace, and a decoded tree would take ten times its size, so the JSON
//! is written directly from the encoded message. Encoders write fields in the order of their numbers, so the
//! elements of an array are adjacent.

use std::io::Write as _;
use std::sync::LazyLock;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf as _, Bytes};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

const GROWS: &str = "a vector grows as needed";

/// The descriptors of the client API.
pub static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(crate::DESCRIPTORS).expect("the generated descriptors are valid")
});

/// How values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// By protobuf's rules: 64-bit integers are strings, and values of enums names.
    Protobuf,
    /// As Go writes the generated structs: integers and values of enums are numbers.
    Go {
        /// Whether the IDs of clusters and members are hexadecimal strings.
        hex: bool,
    },
}

/// Appends an encoded message as JSON.
///
/// # Errors
/// The bytes are not an encoded message.
pub fn write(
    message: &MessageDescriptor,
    mut wire: Bytes,
    style: Style,
    text: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    text.push(b'{');
    let mut last: Option<FieldDescriptor> = None;
    while wire.has_remaining() {
        let (number, wire_type) = decode_key(&mut wire)?;
        if let Some(list) = last.as_ref().filter(|last| last.is_list() && last.number() == number) {
            text.push(b',');
            value(list, wire_type, &mut wire, style, text)?;
            continue;
        }
        let Some(field) = message.get_field(number).filter(|field| !is_from_later_etcd(field)) else {
            skip_field(wire_type, number, &mut wire, DecodeContext::default())?;
            continue;
        };
        end(last.as_ref(), style, text);
        if last.is_some() {
            text.push(b',');
        }
        if is_wrapped(&field, style) {
            text.extend_from_slice(b"\"Response\":{");
        }
        write!(text, "\"{}\":", field.name()).expect(GROWS);
        if field.is_list() {
            text.push(b'[');
        }
        value(&field, wire_type, &mut wire, style, text)?;
        last = Some(field);
    }
    end(last.as_ref(), style, text);
    text.push(b'}');
    Ok(())
}

/// Parsers of JSON refuse unknown fields, so JSON has only the fields of the etcd version that a member reports.
fn is_from_later_etcd(field: &FieldDescriptor) -> bool {
    field.full_name() == "etcdserverpb.ResponseHeader.leader_id"
}

fn end(field: Option<&FieldDescriptor>, style: Style, text: &mut Vec<u8>) {
    if field.is_some_and(FieldDescriptor::is_list) {
        text.push(b']');
    }
    if field.is_some_and(|field| is_wrapped(field, style)) {
        text.push(b'}');
    }
}

/// Go has a struct around the alternatives of a field. In responses, only an operation of a transaction has
/// alternatives.
fn is_wrapped(field: &FieldDescriptor, style: Style) -> bool {
    style != Style::Protobuf && field.containing_oneof().is_some()
}

fn value(
    field: &FieldDescriptor,
    wire_type: WireType,
    wire: &mut Bytes,
    style: Style,
    text: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let kind = field.kind();
    if let Kind::Message(_) | Kind::Bytes | Kind::String = kind {
        let mut value = Bytes::new();
        prost::encoding::bytes::merge(wire_type, &mut value, wire, DecodeContext::default())?;
        match kind {
            Kind::Message(message) => write(&message, value, style, text)?,
            Kind::Bytes => write!(text, "\"{}\"", Base64Display::new(&value, &BASE64)).expect(GROWS),
            _ if style == Style::Protobuf => {
                serde_json::to_writer(text, &String::from_utf8_lossy(&value)).expect(GROWS);
            }
            _ => text.extend_from_slice(go_string(&String::from_utf8_lossy(&value)).as_bytes()),
        }
        return Ok(());
    }
    if let Kind::Double = kind {
        let mut value = 0.0_f64;
        prost::encoding::double::merge(wire_type, &mut value, wire, DecodeContext::default())?;
        serde_json::to_writer(text, &value).expect(GROWS);
        return Ok(());
    }
    let number = decode_varint(wire)?;
    let signed = number.cast_signed();
    match (kind, style) {
        (Kind::Bool, _) => write!(text, "{}", number != 0),
        (Kind::Uint64, Style::Go { hex: true })
            if ["cluster_id", "member_id", "ID"].contains(&field.name()) =>
        {
            write!(text, "\"{number:x}\"")
        }
        (Kind::Uint64, Style::Go { .. }) => write!(text, "{number}"),
        (Kind::Int64, Style::Protobuf) => write!(text, "\"{signed}\""),
        (Kind::Uint64, Style::Protobuf) => write!(text, "\"{number}\""),
        (Kind::Enum(names), Style::Protobuf) => {
            match i32::try_from(signed).ok().and_then(|number| names.get_value(number)) {
                Some(value) => write!(text, "\"{}\"", value.name()),
                None => write!(text, "{signed}"),
            }
        }
        // The remaining type is a 32-bit integer; the API has no other.
        _ => write!(text, "{signed}"),
    }
    .expect(GROWS);
    Ok(())
}

/// Returns a text as a JSON string, with the escapes of Go's `encoding/json`.
#[must_use]
pub fn go_string(text: &str) -> String {
    let literal = serde_json::to_string(text).expect("a text has no other type");
    // Go escapes them, too, so that JSON can be a part of HTML and JavaScript.
    let escaped = ['<', '>', '&', '\u{2028}', '\u{2029}'];
    escaped.into_iter().fold(literal, |text, c| text.replace(c, &format!("\\u{:04x}", u32::from(c))))
}
