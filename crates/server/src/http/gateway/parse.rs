//! Parses JSON objects into encoded messages, by the rules of Go's `protojson`, which etcd uses.
//!
//! An invalid value is refused with its position and field: `(line 1:8): invalid value for bytes field key:
//! "foo!"`. Unknown fields and enum names are ignored. Clients log these errors, so none quotes what may be a password.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::IgnoredAny;

use crate::grpc::Failure;

/// The maximum depth of nested objects. It is also the limit for decoding messages.
const DEPTH_MAX: usize = 100;

const PADDING: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PADDING);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, PADDING);

/// Encodes the message in a JSON object.
///
/// # Errors
/// The text is not valid JSON, or does not fit the message.
pub(super) fn parse(message: &MessageDescriptor, object: &[u8]) -> Result<Vec<u8>, Failure> {
    serde_json::from_slice::<IgnoredAny>(object).map_err(|error| malformed(&error))?;
    let text = str::from_utf8(object).map_err(|_| Failure::invalid("proto: invalid UTF-8 in string"))?;
    let mut parser = Parser { text, at: 0, depth: 0 };
    let mut wire = Vec::with_capacity(object.len());
    match parser.message(message, &mut wire) {
        Ok(()) => Ok(wire),
        Err(why) => Err(Failure::invalid(format!("proto: {why}"))),
    }
}

fn malformed(error: &serde_json::Error) -> Failure {
    if error.is_eof() {
        return Failure::invalid("unexpected EOF");
    }
    let text = error.to_string();
    let why = text.rsplit_once(" at line ").map_or(&*text, |(why, _)| why);
    Failure::invalid(format!("proto: syntax error (line {}:{}): {why}", error.line(), error.column()))
}

/// Parses JSON whose syntax is already checked.
struct Parser<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
}

/// A token (a bracket, a string with its quotes, a number or a literal) and its position.
#[derive(Clone, Copy)]
struct Token<'a> {
    text: &'a str,
    at: usize,
}

impl Token<'_> {
    /// The text for an error. A bracket reveals nothing.
    fn shown(&self, may_be_secret: bool) -> &str {
        if may_be_secret && !self.text.starts_with(['{', '[']) { "(not shown)" } else { self.text }
    }
}

/// The error text is sent to the client.
type ParseResult = Result<(), String>;

impl<'a> Parser<'a> {
    /// Returns the text from the next token on. Commas and colons are skipped, because the syntax is already
    /// checked.
    fn rest(&self) -> &'a str {
        self.text[self.at..].trim_start_matches([' ', '\t', '\r', '\n', ',', ':'])
    }

    fn next(&mut self) -> Token<'a> {
        let rest = self.rest();
        let length = match rest.as_bytes().first() {
            Some(b'"') => text_length(rest),
            Some(b'{' | b'}' | b'[' | b']') => 1,
            _ => rest.find([' ', '\t', '\r', '\n', ',', ':', ']', '}']).unwrap_or(rest.len()),
        };
        let at = self.text.len() - rest.len();
        self.at = at + length;
        Token { text: &rest[..length], at }
    }

    /// Skips a value.
    fn skip(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.next().text {
                "{" | "[" => depth += 1,
                "}" | "]" => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return;
            }
        }
    }

    fn place(&self, token: Token<'_>) -> String {
        let before = &self.text[..token.at];
        let line = before.rsplit('\n').next().unwrap_or_default();
        format!("(line {}:{})", before.matches('\n').count() + 1, line.chars().count() + 1)
    }

    /// Reads the next token, which must be this bracket.
    fn expect(&mut self, bracket: &str) -> ParseResult {
        let token = self.next();
        if token.text == bracket {
            return Ok(());
        }
        // A request that was encoded twice is one string.
        let shown = token.shown(token.text.starts_with('"'));
        Err(format!("syntax error {}: unexpected token {shown}", self.place(token)))
    }

    fn message(&mut self, message: &MessageDescriptor, wire: &mut Vec<u8>) -> ParseResult {
        self.expect("{")?;
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("exceeded max recursion depth".to_owned());
        }
        let mut fields = Vec::new();
        let mut oneofs = Vec::new();
        loop {
            let token = self.next();
            if token.text == "}" {
                self.depth -= 1;
                return Ok(());
            }
            let name = unquoted(token.text).unwrap_or_default();
            let known = message.get_field_by_json_name(&name).or_else(|| message.get_field_by_name(&name));
            let Some(field) = known else {
                self.skip();
                continue;
            };
            if fields.contains(&field.number()) {
                return Err(format!("{}: duplicate field {}", self.place(token), token.text));
            }
            fields.push(field.number());
            if self.rest().starts_with('n') {
                self.next();
                continue;
            }
            if let Some(oneof) = field.containing_oneof() {
                if oneofs.contains(&oneof) {
                    let place = self.place(token);
                    let oneof = oneof.full_name();
                    return Err(format!(
                        "{place}: error parsing {}, oneof {oneof} is already set",
                        token.text
                    ));
                }
                oneofs.push(oneof);
            }
            if field.is_list() {
                self.expect("[")?;
                while !self.rest().starts_with(']') {
                    self.value(&field, wire)?;
                }
                self.next();
            } else {
                self.value(&field, wire)?;
            }
        }
    }

    fn value(&mut self, field: &FieldDescriptor, wire: &mut Vec<u8>) -> ParseResult {
        if let Kind::Message(message) = field.kind() {
            let mut nested = Vec::new();
            self.message(&message, &mut nested)?;
            push_bytes(field, &nested, wire);
            return Ok(());
        }
        let token = self.next();
        scalar(field, token.text, wire).ok_or_else(|| {
            let kind = match field.kind() {
                Kind::Enum(_) => "enum".to_owned(),
                kind => format!("{kind:?}"),
            };
            let place = self.place(token);
            let name = field.json_name();
            let shown = token.shown(field.kind() == Kind::String || field.name().contains("password"));
            format!("{place}: invalid value for {kind} field {name}: {shown}")
        })
    }
}

/// Returns the length of the quoted string at the beginning.
fn text_length(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |end| end + 2)
}

/// Returns `None` if the token is not a string.
fn unquoted(token: &str) -> Option<String> {
    serde_json::from_str(token).ok()
}

fn push_bytes(field: &FieldDescriptor, bytes: &[u8], wire: &mut Vec<u8>) {
    encode_key(field.number(), WireType::LengthDelimited, wire);
    encode_varint(bytes.len() as u64, wire);
    wire.extend_from_slice(bytes);
}

/// Encodes a field. Returns `None` if the token is not a valid value for it.
fn scalar(field: &FieldDescriptor, token: &str, wire: &mut Vec<u8>) -> Option<()> {
    let number = match field.kind() {
        Kind::String => {
            push_bytes(field, unquoted(token)?.as_bytes(), wire);
            return Some(());
        }
        Kind::Bytes => {
            push_bytes(field, &decoded(unquoted(token)?)?, wire);
            return Some(());
        }
        Kind::Bool => u64::from(token.parse::<bool>().ok()?),
        Kind::Int32 => i64::from(i32::try_from(integer(token)?).ok()?).cast_unsigned(),
        Kind::Int64 => i64::try_from(integer(token)?).ok()?.cast_unsigned(),
        Kind::Uint32 => u64::from(u32::try_from(integer(token)?).ok()?),
        Kind::Uint64 => u64::try_from(integer(token)?).ok()?,
        Kind::Enum(names) => match unquoted(token) {
            Some(name) => match names.get_value_by_name(&name) {
                Some(value) => i64::from(value.number()).cast_unsigned(),
                None => return Some(()),
            },
            None => i64::from(i32::try_from(integer(token)?).ok()?).cast_unsigned(),
        },
        // Requests have no other types.
        _ => return None,
    };
    encode_key(field.number(), WireType::Varint, wire);
    encode_varint(number, wire);
    Some(())
}

/// Decodes base64 in either alphabet, with or without padding and line breaks.
fn decoded(mut text: String) -> Option<Vec<u8>> {
    if text.as_bytes().contains(&b'\n') || text.as_bytes().contains(&b'\r') {
        text.retain(|char| !matches!(char, '\r' | '\n'));
    }
    let engine = if text.contains(['-', '_']) { URL_SAFE } else { STANDARD };
    engine.decode(text).ok()
}

/// Parses an integer, with or without quotes. `1e3` and `5.0` are integers, too.
fn integer(token: &str) -> Option<i128> {
    let text = token.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(token);
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    if !is_number || text.trim_ascii_end() != text || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return None;
    }
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fraction = fraction.trim_end_matches('0');
    let shift = exponent.parse::<i32>().ok()?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let value = format!("{whole}{fraction}").parse::<i128>().ok()?;
    let power = 10_i128.checked_pow(shift.unsigned_abs());
    match power {
        _ if value == 0 => Some(0),
        Some(power) if shift >= 0 => value.checked_mul(power),
        Some(power) if value % power == 0 => Some(value / power),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, WatchCreateRequest};
    use api::json::POOL;
    use prost::Message;

    use super::*;

    fn read<M: Message + Default>(name: &str, json: &str) -> Result<M, String> {
        let message = POOL.get_message_by_name(&format!("etcdserverpb.{name}")).unwrap();
        let wire = parse(&message, json.as_bytes()).map_err(|failure| failure.text.into_owned())?;
        Ok(M::decode(&wire[..]).unwrap())
    }

    fn put(json: &str) -> Result<PutRequest, String> {
        read("PutRequest", json)
    }

    #[test]
    fn the_parser_accepts_the_same_variants_as_etcd() {
        let expected = PutRequest { key: "a?>".into(), lease: 7, prev_kv: true, ..Default::default() };
        for json in [
            r#"{"key":"YT8+","lease":"7","prev_kv":true}"#,
            r#" { "key" : "YT8-" , "lease" : 7.0 , "prevKv" : true , "value" : null , "stranger" : [ { "]" : "\"}" } ] } "#,
            r#"{"\u006bey":"YT8\u002b","lease":"70e-1","prev_kv":true,"ignore_value":false}"#,
        ] {
            assert_eq!(put(json).as_ref(), Ok(&expected), "{json}");
        }
        for (text, bytes) in [("YQ==", "a"), ("YQ", "a"), ("YR==", "a"), ("", "")] {
            assert_eq!(put(&format!(r#"{{"key":"{text}"}}"#)).unwrap().key, bytes, "{text}");
        }
        let range: RangeRequest =
            read("RangeRequest", r#"{"sort_order":"DESCEND","sort_target":"UNKNOWN"}"#).unwrap();
        assert_eq!((range.sort_order, range.sort_target), (2, 0));
        let watch: WatchCreateRequest =
            read("WatchCreateRequest", r#"{"filters":["NODELETE",0,"X"]}"#).unwrap();
        assert_eq!(watch.filters, [1, 0]);
    }

    /// Regression: the lines of MIME encoders, such as Ruby's `Base64.encode64`, were refused.
    #[test]
    fn base64_may_have_line_breaks_but_no_blanks() {
        let key = |text: &str| put(&format!(r#"{{"key":"{text}"}}"#)).ok().map(|put| put.key);
        for (text, bytes) in
            [(r"YWJj\n", "abc"), (r"YWJj\r\nZA==\r\n", "abcd"), (r"YQ=\n=", "a"), (r"\n", "")]
        {
            assert_eq!(key(text), Some(bytes.into()), "{text}");
        }
        for text in ["YWJj ZA==", r"YWJj\t", r"YQ==\nYQ=="] {
            assert_eq!(key(text), None, "{text}");
        }
    }

    /// Regression: errors quoted a password that was a number, and a whole login that was encoded twice.
    #[test]
    fn no_error_quotes_a_password() {
        let mut bodies =
            vec![r#""{\"password\":\"271828\"}""#.to_owned(), r#"{"password":"271828"#.to_owned()];
        for value in
            ["271828", r#""271828\ud800""#, r#"["271828"]"#, r#"{"271828":1}"#, "x271828", "'271828'"]
        {
            bodies.push(format!(r#"{{"password":{value}}}"#));
        }
        for name in ["AuthenticateRequest", "AuthUserAddRequest", "AuthUserChangePasswordRequest"] {
            for body in &bodies {
                let error = read::<()>(name, body).unwrap_err();
                assert!(!error.contains("271828"), "{name} {body}: {error}");
            }
        }
        for body in [r#"{"hashedPassword":271828}"#, r#"{"options":{"no_password":"271828"}}"#] {
            let error = read::<()>("AuthUserAddRequest", body).unwrap_err();
            assert!(error.ends_with("Password: (not shown)"), "{error}");
        }
    }

    /// The error texts are the same as in etcd 3.7.
    #[test]
    fn invalid_values_are_refused_with_position_and_field() {
        for (json, why) in [
            (r#"{"key":"foo!"}"#, r#"(line 1:8): invalid value for bytes field key: "foo!""#),
            (
                "{\n \"value\":\"\u{e9}\",\"x\":1,\"key\":5}",
                "(line 2:10): invalid value for bytes field value: \"\u{e9}\"",
            ),
            (r#"{"lease":"seven"}"#, r#"(line 1:10): invalid value for int64 field lease: "seven""#),
            (r#"{"lease":1.5}"#, "(line 1:10): invalid value for int64 field lease: 1.5"),
            (
                r#"{"lease":"9223372036854775808"}"#,
                r#"(line 1:10): invalid value for int64 field lease: "9223372036854775808""#,
            ),
            (r#"{"lease":" 7"}"#, r#"(line 1:10): invalid value for int64 field lease: " 7""#),
            (r#"{"prev_kv":"true"}"#, r#"(line 1:12): invalid value for bool field prevKv: "true""#),
            (r#"{"key":{"a":1}}"#, "(line 1:8): invalid value for bytes field key: {"),
            (r#"{"key":"YQ==","key":"Yg=="}"#, r#"(line 1:15): duplicate field "key""#),
            ("[1]", "syntax error (line 1:1): unexpected token ["),
        ] {
            assert_eq!(put(json), Err(format!("proto: {why}")), "{json}");
        }
        for (json, why) in [
            (r#"{"compare":{}}"#, "syntax error (line 1:12): unexpected token {"),
            (r#"{"compare":[5]}"#, "syntax error (line 1:13): unexpected token 5"),
            (r#"{"compare":[{"result":true}]}"#, "(line 1:23): invalid value for enum field result: true"),
            (
                r#"{"compare":[{"version":1,"value":"YQ=="}]}"#,
                r#"(line 1:26): error parsing "value", oneof etcdserverpb.Compare.target_union is already set"#,
            ),
        ] {
            assert_eq!(read::<TxnRequest>("TxnRequest", json), Err(format!("proto: {why}")), "{json}");
        }
        assert_eq!(put(r#"{"key":"#), Err("unexpected EOF".to_owned()));
    }

    #[test]
    fn too_deeply_nested_objects_are_refused() {
        let nested = |depth: usize| {
            let open = r#"{"success":[{"request_txn":"#.repeat(depth);
            let close = "}]}".repeat(depth);
            read::<TxnRequest>("TxnRequest", &format!("{open}{{}}{close}"))
        };
        nested(40).unwrap();
        assert_eq!(nested(10_000), Err("proto: exceeded max recursion depth".to_owned()));
    }

    #[test]
    fn all_field_types_of_requests_are_supported() {
        let requests = POOL.all_messages().filter(|message| message.name().ends_with("Request"));
        for field in requests.flat_map(|message| message.fields().collect::<Vec<_>>()) {
            let is_known =
                ["1", "true", "\"\""].iter().any(|token| scalar(&field, token, &mut Vec::new()).is_some());
            assert!(
                !field.is_map() && (is_known || field.kind().as_message().is_some()),
                "{}",
                field.full_name()
            );
        }
    }
}
