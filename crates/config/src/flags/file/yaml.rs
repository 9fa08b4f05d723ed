//! Parses YAML into a tree whose values have line numbers.

use std::fmt;
use std::ops::Range;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{DuplicateKeyPolicy, Spanned};

/// A value and the line on which it begins.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) line: u64,
    pub(super) value: Value,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    /// The key has no value.
    Null,
    /// A string, a number or a boolean, as text. Its flag determines the type.
    Scalar(String),
    /// A floating-point number, by its place in the file. [`parse`] replaces it by its text, because it may
    /// be a name: `1.10` is not `1.1`.
    Float(Range<usize>),
    List(Vec<Node>),
    Map(Map),
}

/// Unique keys in the order of the file.
pub(super) type Map = Vec<(String, Node)>;

/// Parses a file, which must be a map.
///
/// # Errors
/// The file is not a map, or not valid YAML. The text contains the line.
pub(super) fn parse(text: &str) -> Result<Map, String> {
    // `yes` is parsed as a string, because it may be a name; switches accept it, too. For the same reason,
    // numbers with a leading zero or underscores are not changed.
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        underscored_numbers_as_strings: true,
        with_snippet: false,
    };
    // Some editors on Windows write a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut documents = serde_saphyr::from_str_multiple_with_options::<Value, Vec<_>>(text, options);
    // Templates end a file with `---`. etcd ignores all later documents, but their settings may restrict access.
    if let Ok(documents) = &mut documents {
        documents.retain(|document| *document != Value::Null);
        if let Some(second) = documents.get(1) {
            let line =
                if let Value::Map(keys) = second { keys.first().map_or(1, |(_, node)| node.line) } else { 1 };
            return Err(format!(
                "line {line}: the file has a second YAML document; remove the \"---\" before it"
            ));
        }
    }
    match documents.map(|mut documents| documents.pop().unwrap_or(Value::Null)) {
        Ok(Value::Map(mut keys)) => {
            keys.iter_mut().for_each(|(_, node)| node.spell(text));
            Ok(keys)
        }
        Ok(Value::Null) => Ok(Map::new()),
        Ok(Value::Scalar(_) | Value::Float(_) | Value::List(_)) => {
            Err("line 1: the file must consist of lines such as \"name: infra0\"".to_owned())
        }
        Err(error) => {
            let (line, column) = error.location().map_or((0, 0), |at| (at.line(), at.column()));
            // Some messages go on with a quotation from the file, which may hold a password.
            let message = error.without_snippet().to_string();
            let cause =
                message.split(['`', '"', '[']).next().and_then(|cause| cause.split(" at line ").next());
            let cause = cause.unwrap_or_default().trim_end_matches([' ', ':']);
            Err(format!("line {line}: invalid YAML: {cause}, in column {column}"))
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Spanned { mut value, referenced, defined } = Spanned::<Value>::deserialize(deserializer)?;
        if let Value::Float(place) = &mut value {
            let bytes = |count: Option<u64>| count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
            let start = bytes(defined.span().byte_offset());
            *place = start..start + bytes(defined.span().byte_len());
        }
        Ok(Self { line: referenced.line(), value })
    }
}

impl Node {
    /// Replaces floating-point numbers by their text in the file.
    fn spell(&mut self, file: &str) {
        match &mut self.value {
            Value::Float(place) => {
                self.value = Value::Scalar(file.get(place.clone()).unwrap_or_default().to_owned());
            }
            Value::List(items) => items.iter_mut().for_each(|item| item.spell(file)),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, node)| node.spell(file)),
            Value::Null | Value::Scalar(_) => {}
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyValue)
    }
}

struct AnyValue;

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, on: bool) -> Result<Value, E> {
        Ok(Value::Scalar(on.to_string()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Scalar(number.to_string()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Scalar(number.to_string()))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Value, E> {
        Ok(Value::Float(0..0))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Scalar(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Value::Map(map))
    }
}
