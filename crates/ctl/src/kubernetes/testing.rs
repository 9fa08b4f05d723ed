//! Encodes objects for tests.

use super::wire::MARK;

pub(crate) fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number.into(), &parts.concat(), &mut field);
    field
}

pub(crate) fn object(api_version: &str, kind: &str, fields: &[&[u8]]) -> Vec<u8> {
    let object_type = field(1, &[&field(1, &[api_version.as_bytes()]), &field(2, &[kind.as_bytes()])]);
    [MARK, &object_type, &field(2, fields)].concat()
}
