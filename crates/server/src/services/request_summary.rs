//! Describes any request for a log, without its values and passwords.
//!
//! ```text
//! compare:<target:MOD key:"/a" mod_revision:7> success:<request_put:<key:"/a" value_size:512>>
//! ```
//!
//! The text has numbers, and only those strings that are listed here. So a new field cannot leak a secret. The request is
//! not decoded as a whole, because it may have a hundred thousand operations.

use std::fmt::Write as _;

use api::Method;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

/// The fields whose bytes are shown.
const SHOWN: [&str; 8] = ["key", "range_end", "prefix", "name", "user", "role", "peerURLs", "version"];
/// The text ends after the field that reaches this size.
const TEXT_BYTES: usize = 1024;
const FIELD_BYTES_MAX: usize = 256;

/// What a log says about a request.
#[derive(Debug, Default)]
pub(super) struct RequestSummary<'a> {
    pub(super) text: String,
    /// The first key or range.
    pub(super) key: &'a [u8],
    pub(super) range_end: &'a [u8],
}

impl<'a> RequestSummary<'a> {
    /// Describes an encoded request, as far as it is valid.
    pub(super) fn new(method: Method, request: &'a [u8]) -> Self {
        let (service, name) = method.names();
        let mut summary = Self::default();
        let service = api::json::POOL.get_service_by_name(service);
        let method = service.and_then(|service| service.methods().find(|known| known.name() == name));
        if method.is_some_and(|method| summary.add_message(&method.input(), request).is_none()) {
            summary.text.push_str("...");
        }
        summary
    }

    /// Returns `None` if something is left out. Each level adds text, which limits the depth.
    fn add_message(&mut self, message: &MessageDescriptor, mut rest: &'a [u8]) -> Option<()> {
        let mut key: &[u8] = b"";
        let mut range_end: &[u8] = b"";
        while !rest.is_empty() && self.text.len() < TEXT_BYTES {
            let (tag, wire_type) = decode_key(&mut rest).ok()?;
            let field = message.get_field(tag);
            let number = decode_varint(&mut rest).ok()?;
            let bytes = match wire_type {
                WireType::Varint => None,
                WireType::LengthDelimited => Some(rest.split_off(..usize::try_from(number).ok()?)?),
                _ => return None,
            };
            let Some(field) = field else { continue };
            match (field.name(), bytes) {
                ("key", Some(bytes)) => key = bytes,
                ("range_end", Some(bytes)) => range_end = bytes,
                _ => {}
            }
            self.add_field(&field, number, bytes)?;
        }
        if self.key.is_empty() {
            self.key = key;
            self.range_end = range_end;
        }
        rest.is_empty().then_some(())
    }

    fn add_field(&mut self, field: &FieldDescriptor, number: u64, bytes: Option<&'a [u8]>) -> Option<()> {
        let name = field.name();
        let text = &mut self.text;
        let space = if text.is_empty() || text.ends_with('<') { "" } else { " " };
        match (field.kind(), bytes) {
            (Kind::Message(inner), Some(bytes)) => {
                write!(text, "{space}{name}:<").ok()?;
                self.add_message(&inner, bytes)?;
                write!(self.text, ">")
            }
            (_, Some(url)) if name == "peerURLs" && url.contains(&b'@') => {
                write!(text, "{space}{name}:(not shown)")
            }
            (_, Some(bytes)) if SHOWN.contains(&name) => {
                let (shown, cut) = bytes.split_at(bytes.len().min(FIELD_BYTES_MAX));
                let mark = if cut.is_empty() { "" } else { "..." };
                write!(text, "{space}{name}:\"{}\"{mark}", shown.escape_ascii())
            }
            (_, Some(_)) if name == "value" => write!(text, "{space}value_size:{number}"),
            (_, Some(_)) => Ok(()),
            (Kind::Bool, None) => write!(text, "{space}{name}:{}", number != 0),
            (Kind::Enum(values), None) => {
                write!(text, "{space}{name}:{}", values.get_value(i32::try_from(number).ok()?)?.name())
            }
            // Ids are hexadecimal, as on the command line.
            (_, None) if name.ends_with("ID") || name == "lease" => write!(text, "{space}{name}:{number:x}"),
            (_, None) => write!(text, "{space}{name}:{}", number.cast_signed()),
        }
        .ok()
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
    use prost::Message as _;
    use prost::encoding::bytes;

    use super::*;

    #[test]
    fn a_summary_has_the_keys_and_ends_early() {
        let put = PutRequest { key: "a\n".into(), value: "value".into(), lease: 255, ..Default::default() };
        let op = RequestOp { request: Some(Request::RequestPut(put)) };
        let request = TxnRequest { success: vec![op; 1000], ..Default::default() }.encode_to_vec();
        let RequestSummary { text, key, .. } = RequestSummary::new(Method::Txn, &request);
        assert!(
            text.starts_with(r#"success:<request_put:<key:"a\n" value_size:5 lease:ff>> success:"#),
            "{text}"
        );
        assert!(text.ends_with("...") && text.len() < 2 * TEXT_BYTES, "{text}");
        assert_eq!(key, b"a\n");
    }

    /// One message for each place at which a value or password can stand.
    fn with_secret(message: &MessageDescriptor, depth: usize) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        for field in message.fields() {
            let name = field.name().to_lowercase();
            let contents = match field.kind() {
                Kind::Message(inner) if depth > 0 => with_secret(&inner, depth - 1),
                _ if name == "value" || name.contains("password") => vec![b"secret".to_vec()],
                _ if name == "peerurls" => vec![b"http://ann:secret@host:2380".to_vec()],
                _ => Vec::new(),
            };
            for content in contents {
                let mut encoded = Vec::new();
                bytes::encode(field.number(), &content, &mut encoded);
                messages.push(encoded);
            }
        }
        messages
    }

    #[test]
    fn no_summary_has_a_value_or_a_password() {
        let mut places = 0;
        for service in api::json::POOL.services() {
            for described in service.methods() {
                let method =
                    Method::from_path(&format!("/{}/{}", service.full_name(), described.name())).unwrap();
                for request in with_secret(&described.input(), 4) {
                    let RequestSummary { text, key, .. } = RequestSummary::new(method, &request);
                    assert!(!text.contains("secret") && key.is_empty(), "{method:?}: {text}");
                    places += 1;
                }
            }
        }
        assert!(places > 10, "{places}");
    }
}
