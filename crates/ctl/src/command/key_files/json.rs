//! The JSON of `export`, and the JSON of `etcdctl get -w json`. Both are read as a stream.
//!
//! ```json
//! {"prefix": "/app/", "revision": 7, "keys": [
//!   {"key": "/app/color", "value": "red"},
//!   {"key": "/app/logo", "value_base64": "/9j/"}
//! ]}
//! ```

use std::fmt;
use std::io::Read;
use std::marker::PhantomData;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::FileEntry;
use super::utf8_reader::utf8;

const EXPECTED: &str =
    r#"the output of `export` or `get -w json`, such as {"keys": [{"key": "a", "value": "b"}]}"#;
pub(crate) const END: &str = "\n]}\n";

pub(crate) fn start(prefix: &[u8], revision: i64) -> String {
    format!("{{{}, \"revision\": {revision}, \"keys\": [", field("prefix", prefix))
}

pub(crate) fn line(key: &[u8], value: &[u8], is_first: bool) -> String {
    format!("{}\n  {{{}, {}}}", if is_first { "" } else { "," }, field("key", key), field("value", value))
}

/// Bytes that a terminal or an editor might not keep are base64.
fn field(name: &str, bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t')) => {
            format!("\"{name}\": {}", Value::from(text))
        }
        _ => format!("\"{name}_base64\": \"{}\"", BASE64.encode(bytes)),
    }
}

/// What an input says besides its keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct InputSummary {
    pub(super) prefix: Option<Vec<u8>>,
    /// Whether `get` has left out keys of its range.
    pub(super) is_partial: bool,
    /// Whether this may be from `get --keys-only`, whose output looks like empty values.
    pub(super) lacks_values: bool,
}

type Sink<'a> = &'a mut dyn FnMut(FileEntry) -> Result<(), String>;

/// Passes each entry to `add`. An error has its line and column.
pub(crate) fn read(input: impl Read, add: Sink<'_>) -> Result<InputSummary, String> {
    let mut json = serde_json::Deserializer::from_reader(utf8(input).map_err(|error| error.to_string())?);
    let summary = json.deserialize_map(DocumentVisitor(add)).and_then(|summary| json.end().map(|()| summary));
    summary.map_err(|error| match error.classify() {
        serde_json::error::Category::Eof => format!("the input is empty or cut off: {error}"),
        serde_json::error::Category::Syntax => format!("invalid JSON: {error}"),
        _ => error.to_string(),
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct ExportedEntry {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

impl TryFrom<ExportedEntry> for FileEntry {
    type Error = String;

    fn try_from(entry: ExportedEntry) -> Result<Self, String> {
        let either = |name: &str, text: Option<String>, encoded: Option<String>| match (text, encoded) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(encoded)) => decode(&encoded),
            _ => Err(format!("an entry needs either `{name}` or `{name}_base64`")),
        };
        Ok(Self {
            key: either("key", entry.key, entry.key_base64)?,
            value: Some(either("value", entry.value, entry.value_base64)?),
        })
    }
}

#[derive(Deserialize)]
#[serde(expecting = "an object with a key and a value")]
struct EtcdctlEntry {
    key: String,
    /// `get` omits an empty value, and jq writes null for a field that is missing.
    value: Option<String>,
    lease: Option<Value>,
}

impl TryFrom<EtcdctlEntry> for FileEntry {
    type Error = String;

    fn try_from(entry: EtcdctlEntry) -> Result<Self, String> {
        let is_leased = entry.lease.is_some_and(|lease| lease != 0 && lease != "0");
        let value = decode(&entry.value.unwrap_or_default())?;
        Ok(Self { key: decode(&entry.key)?, value: (!is_leased).then_some(value) })
    }
}

/// `base64` breaks its output into lines.
fn decode(encoded: &str) -> Result<Vec<u8>, String> {
    BASE64
        .decode(String::from_iter(encoded.split_ascii_whitespace()))
        .map_err(|_| "invalid base64".to_owned())
}

struct DocumentVisitor<'a>(Sink<'a>);

impl<'de> Visitor<'de> for DocumentVisitor<'_> {
    type Value = InputSummary;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<InputSummary, A::Error> {
        let mut summary = InputSummary::default();
        let mut is_known = false;
        let mut listed = 0;
        let mut count = 0;
        while let Some(name) = map.next_key::<String>()? {
            // `get` omits `kvs` if there are none.
            is_known |= matches!(&*name, "keys" | "kvs" | "header");
            match &*name {
                "keys" => map.next_value_seed(ListVisitor::<ExportedEntry>(self.0, PhantomData))?,
                "kvs" => {
                    summary.lacks_values = true;
                    let mut add = |entry: FileEntry| {
                        listed += 1_u64;
                        summary.lacks_values &= entry.value.as_ref().is_none_or(Vec::is_empty);
                        (self.0)(entry)
                    };
                    map.next_value_seed(ListVisitor::<EtcdctlEntry>(&mut add, PhantomData))?;
                }
                "prefix" => summary.prefix = Some(map.next_value::<String>()?.into_bytes()),
                "prefix_base64" => {
                    summary.prefix = Some(decode(&map.next_value::<String>()?).map_err(A::Error::custom)?);
                }
                "more" => summary.is_partial = map.next_value::<Option<bool>>()?.unwrap_or_default(),
                // The JSON gateway quotes numbers.
                "count" => {
                    count = map
                        .next_value::<Option<Value>>()?
                        .unwrap_or(0.into())
                        .to_string()
                        .trim_matches('"')
                        .parse()
                        .map_err(A::Error::custom)?;
                }
                "header" | "revision" => IgnoredAny = map.next_value()?,
                _ => return Err(A::Error::custom(format!("unknown field {name:?}, expected {EXPECTED}"))),
            }
        }
        summary.is_partial |= count > listed;
        is_known.then_some(summary).ok_or_else(|| A::Error::custom(format!("expected {EXPECTED}")))
    }
}

struct ListVisitor<'a, T>(Sink<'a>, PhantomData<T>);

impl<'de, T: DeserializeOwned + TryInto<FileEntry, Error = String>> DeserializeSeed<'de>
    for ListVisitor<'_, T>
{
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: DeserializeOwned + TryInto<FileEntry, Error = String>> Visitor<'de> for ListVisitor<'_, T> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of objects with a key and a value")
    }

    /// `get` omits an empty list, too.
    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(entry) = list.next_element::<T>()? {
            entry.try_into().and_then(&mut *self.0).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(input: &[u8]) -> Result<Vec<FileEntry>, String> {
        let mut found = Vec::new();
        let mut add = |entry| {
            found.push(entry);
            Ok(())
        };
        read(input, &mut add).map(|_| found)
    }

    #[test]
    fn a_file_means_the_same_however_an_editor_saves_it() {
        let clean = start(b"", 1) + &line("ü".as_bytes(), "🙂\n".as_bytes(), true) + END;
        let windows = format!("\u{feff}{}\r\n", clean.replace('\n', " \r\n\t"));
        let utf16 = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(bytes));
        for saved in [
            clean.trim().into(),
            windows.clone().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(entries(&saved), Ok(vec![FileEntry { key: "ü".into(), value: Some("🙂\n".into()) }]));
        }
        for cut in 0..clean.trim().len() {
            assert!(entries(&clean.as_bytes()[..cut]).unwrap_err().contains("cut off"), "{cut}");
        }
    }

    /// Regression: `jq '{kvs: [.kvs[] | {key, value}]}'` made an empty value an error.
    #[test]
    fn null_stands_for_each_field_that_get_omits() {
        let input =
            br#"{"kvs": [{"key": "YQ==", "value": null, "lease": null}], "more": null, "count": null}"#;
        assert_eq!(entries(input), Ok(vec![FileEntry { key: "a".into(), value: Some(Vec::new()) }]));
        assert_eq!(entries(br#"{"kvs": null}"#), Ok(Vec::new()));
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (input, cause) in [
            (r#"{"keys": [{"key": "a", "vaule": "b"}]}"#, "unknown field `vaule`"),
            (r#"{"keys": [{"key": "a"}]}"#, "needs either `value` or `value_base64`"),
            // `export` omits no value, so a filter has dropped `value_base64`.
            (r#"{"keys": [{"key": "a", "value": null}]}"#, "needs either `value` or `value_base64`"),
            (r#"{"keys": [{"key": "a", "value": 5432}]}"#, "expected a string"),
            (r#"{"keys": [{"key": "a", "value": ""},]}"#, "trailing comma"),
            (r#"{"kvs": [{"key": "/a"}]}"#, "invalid base64"),
            (r#"{"keys": []} {"keys": []}"#, "trailing characters"),
            (r#"{"a": "b"}"#, EXPECTED),
            (r#"{"prefix": "a"}"#, EXPECTED),
            ("a: b", "invalid JSON"),
        ] {
            let error = entries(input.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && error.contains("line 1"), "{error}");
        }
    }
}
