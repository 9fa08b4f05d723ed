//! Reads an object that Kubernetes has stored as protobuf, and shows it as a tree of fields, one in each line.
//!
//! The value is a mark and a `runtime.Unknown`, which has the type and the encoded object. The metadata, and the
//! data of ConfigMaps and Secrets, are shown by name. Other fields are shown by number, and their content decides
//! whether they are text, a message or bytes. The console's `kubernetes.js` writes the same tree.

mod wire;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::wire::{WireField, WireValue, fields};
use crate::go::{printable, printable_lines, quote};

const MARK: &[u8] = b"k8s\0";
/// Messages at this depth are shown as bytes, which bounds the stack and the indentation.
pub(crate) const DEPTH_MAX: usize = 20;
/// The number of bytes in a line of hexadecimal digits.
const LINE_BYTES: usize = 32;

/// How the bytes of a named field are shown.
#[derive(Clone, Copy)]
enum Shape {
    Text,
    Time,
    /// Each occurrence of the field is an entry: a key and a value.
    Map,
    Message(Schema),
}

/// The known fields of a message.
type Schema = &'static [(u64, &'static str, Shape)];

const OWNER: Schema = &[
    (1, "kind", Shape::Text),
    (3, "name", Shape::Text),
    (4, "uid", Shape::Text),
    (5, "apiVersion", Shape::Text),
    (6, "controller", Shape::Text),
    (7, "blockOwnerDeletion", Shape::Text),
];
const MANAGER: Schema = &[
    (1, "manager", Shape::Text),
    (2, "operation", Shape::Text),
    (3, "apiVersion", Shape::Text),
    (4, "time", Shape::Time),
    (6, "fieldsType", Shape::Text),
    (7, "fieldsV1", Shape::Message(&[(1, "raw", Shape::Text)])),
    (8, "subresource", Shape::Text),
];
const METADATA: Schema = &[
    (1, "name", Shape::Text),
    (2, "generateName", Shape::Text),
    (3, "namespace", Shape::Text),
    (4, "selfLink", Shape::Text),
    (5, "uid", Shape::Text),
    (6, "resourceVersion", Shape::Text),
    (7, "generation", Shape::Text),
    (8, "creationTimestamp", Shape::Time),
    (9, "deletionTimestamp", Shape::Time),
    (10, "deletionGracePeriodSeconds", Shape::Text),
    (11, "labels", Shape::Map),
    (12, "annotations", Shape::Map),
    (13, "ownerReferences", Shape::Message(OWNER)),
    (14, "finalizers", Shape::Text),
    (15, "clusterName", Shape::Text),
    (17, "managedFields", Shape::Message(MANAGER)),
];
const TYPE: Schema = &[(1, "apiVersion", Shape::Text), (2, "kind", Shape::Text)];
const OBJECT: Schema = &[(1, "metadata", Shape::Message(METADATA))];
const CONFIG_MAP: Schema = &[OBJECT[0], (2, "data", Shape::Map), (3, "binaryData", Shape::Map)];
const SECRET: Schema = &[OBJECT[0], (2, "data", Shape::Map), (3, "type", Shape::Text)];

/// The tree of a value; `None` if the value is not such an object. The text is safe for a terminal.
pub(crate) fn tree(value: &[u8]) -> Option<String> {
    let envelope = fields(value.strip_prefix(MARK)?)?;
    let object_type = fields(first(&envelope, 1)?)?;
    let object = fields(first(&envelope, 2)?)?;
    let schema = match (first(&object_type, 1), first(&object_type, 2)) {
        (Some(b"v1"), Some(b"ConfigMap")) => CONFIG_MAP,
        (Some(b"v1"), Some(b"Secret")) => SECRET,
        _ => OBJECT,
    };
    let mut tree = FieldTree::default();
    tree.message(0, &object_type, TYPE);
    tree.message(0, &object, schema);
    Some(tree.0)
}

/// Whether a value is an object with a deletion timestamp. Custom resources are stored as JSON.
pub(crate) fn is_terminating(value: &[u8]) -> bool {
    let Some(envelope) = value.strip_prefix(MARK) else {
        return value.starts_with(b"{")
            && serde_json::from_slice(value).is_ok_and(|object: serde_json::Value| {
                object["kind"].is_string() && object["metadata"]["deletionTimestamp"].is_string()
            });
    };
    // The object, its metadata, and the timestamp.
    let timestamp =
        [2, 1, 9].into_iter().try_fold(envelope, |message, number| first(&fields(message)?, number));
    timestamp.is_some_and(|timestamp| !timestamp.is_empty())
}

/// The bytes of the first field with this number.
fn first<'a>(fields: &[WireField<'a>], number: u64) -> Option<&'a [u8]> {
    fields.iter().find_map(|field| match field.value {
        WireValue::Bytes(bytes) if field.number == number => Some(bytes),
        _ => None,
    })
}

/// The lines so far.
#[derive(Default)]
struct FieldTree(String);

impl FieldTree {
    fn line(&mut self, depth: usize, text: &str) {
        self.0.extend(std::iter::repeat_n("  ", depth).chain([text, "\n"]));
    }

    fn message(&mut self, depth: usize, fields: &[WireField<'_>], schema: Schema) {
        let mut previous = 0;
        for &WireField { number, value } in fields {
            let known = schema.iter().find(|(known, ..)| *known == number);
            let name = known.map_or_else(|| number.to_string(), |(_, name, _)| (*name).to_owned());
            match (value, known.map(|(.., shape)| *shape)) {
                (WireValue::Number(value), _) => self.line(depth, &format!("{name}: {value}")),
                (WireValue::Bytes(entry), Some(Shape::Map)) => {
                    if number != previous {
                        self.line(depth, &format!("{name}:"));
                    }
                    self.entry(depth + 1, entry);
                }
                // Kubernetes also writes the fields that are not set.
                (WireValue::Bytes([]), Some(_)) => {}
                (WireValue::Bytes(bytes), Some(Shape::Text)) => self.leaf(depth, &name, bytes),
                (WireValue::Bytes(bytes), Some(Shape::Time)) => match timestamp(bytes) {
                    Some(time) => self.line(depth, &format!("{name}: {time}")),
                    None => self.nested(depth, &name, bytes, &[]),
                },
                (WireValue::Bytes(bytes), Some(Shape::Message(schema))) => {
                    self.nested(depth, &name, bytes, schema);
                }
                // Many short texts are valid messages, too. A newline is the tag of a message's first field.
                (WireValue::Bytes(bytes), None) if text(bytes).is_some() && !bytes.starts_with(b"\n") => {
                    self.leaf(depth, &name, bytes);
                }
                (WireValue::Bytes(bytes), None) => self.nested(depth, &name, bytes, &[]),
            }
            previous = number;
        }
    }

    /// Writes a message, or a leaf if the bytes are no message.
    fn nested(&mut self, depth: usize, name: &str, bytes: &[u8], schema: Schema) {
        match fields(bytes).filter(|_| depth < DEPTH_MAX) {
            Some(fields) => {
                self.line(depth, &format!("{name}:"));
                self.message(depth + 1, &fields, schema);
            }
            None => self.leaf(depth, name, bytes),
        }
    }

    fn entry(&mut self, depth: usize, entry: &[u8]) {
        let fields = fields(entry).unwrap_or_default();
        match first(&fields, 1) {
            Some(key) => self.leaf(depth, &printable(key), first(&fields, 2).unwrap_or_default()),
            None => self.leaf(depth, "?", entry),
        }
    }

    /// Writes text or bytes. Long content has several lines, so that a diff shows only the part that changed.
    fn leaf(&mut self, depth: usize, name: &str, bytes: &[u8]) {
        match text(bytes) {
            Some(text) if !text.contains('\n') => self.line(depth, &format!("{name}: {}", quote(bytes))),
            Some(text) => {
                // As in YAML, the dash means that the text does not end with a newline.
                let (mark, lines) = text.strip_suffix('\n').map_or(("|-", text), |lines| ("|", lines));
                self.line(depth, &format!("{name}: {mark}"));
                lines.split('\n').for_each(|line| self.line(depth + 1, &printable_lines(line.as_bytes())));
            }
            None => {
                self.line(depth, &format!("{name}: (binary)"));
                for part in bytes.chunks(LINE_BYTES) {
                    self.line(depth + 1, &part.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
                }
            }
        }
    }
}

/// The bytes as text, if they are UTF-8 and have no control characters other than white space.
fn text(bytes: &[u8]) -> Option<&str> {
    let is_control = |c: char| c.is_ascii_control() && !matches!(c, '\n' | '\r' | '\t');
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains(is_control))
}

/// Formats a `meta.v1.Time`, which has whole seconds.
fn timestamp(bytes: &[u8]) -> Option<String> {
    let fields = fields(bytes)?;
    let (&WireField { number: 1, value: WireValue::Number(seconds) }, rest) = fields.split_first()? else {
        return None;
    };
    if rest.iter().any(|field| field.value != WireValue::Number(0)) {
        return None;
    }
    OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(&Rfc3339).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut field = Vec::new();
        prost::encoding::bytes::encode(number.into(), &parts.concat(), &mut field);
        field
    }

    fn object(kind: &str, fields: &[&[u8]]) -> Vec<u8> {
        let object_type = field(1, &[&field(1, &[b"v1"]), &field(2, &[kind.as_bytes()])]);
        [MARK, &object_type, &field(2, fields)].concat()
    }

    #[test]
    fn other_values_have_no_tree() {
        let whole = object("Pod", &[&field(1, &[&field(1, &[b"web"])])]);
        assert_eq!(tree(&whole).unwrap(), "apiVersion: \"v1\"\nkind: \"Pod\"\nmetadata:\n  name: \"web\"\n");
        for length in 0..whole.len() {
            assert_eq!(tree(&whole[..length]), None, "{length} bytes");
        }
        assert_eq!(tree(b"k8s:enc:aescbc:v1:key1:\x01"), None);
    }

    #[test]
    fn the_content_of_an_unknown_field_decides_how_it_is_shown() {
        for (content, expected) in [
            // This text is also a message with a number in field 13.
            (&b"hi"[..], "2: \"hi\"\n"),
            (b"", "2: \"\"\n"),
            (b"\nab", "2: |-\n  \n  ab\n"),
            (b"\n\tnine long", "2:\n  1: \"nine long\"\n"),
            (b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", "2:\n  1: -1\n"),
            (b"\xff\x00", "2: (binary)\n  ff00\n"),
        ] {
            let tree = tree(&object("Pod", &[&field(2, &[content])])).unwrap();
            assert_eq!(tree.split_once("\"Pod\"\n").unwrap().1, expected);
        }
    }

    #[test]
    fn only_a_deletion_timestamp_makes_an_object_terminating() {
        let pod = |number, time: &[u8]| {
            object("Pod", &[&field(1, &[&field(1, &[b"web"]), &field(number, &[time])])])
        };
        assert!(is_terminating(&pod(9, b"\x08\x01")));
        assert!(!is_terminating(&pod(9, b"")) && !is_terminating(&pod(8, b"\x08\x01")));
        assert!(is_terminating(br#"{"kind":"Job","metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}"#));
        for other in [
            r#"{"kind":"Job","metadata":{"deletionTimestamp":null}}"#,
            r#"{"kind":"Job","spec":{"metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}}"#,
            r#"{"metadata":{"deletionTimestamp":"2027-01-01T00:00:00Z"}}"#,
            "{deletionTimestamp",
        ] {
            assert!(!is_terminating(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn the_depth_is_bounded() {
        let deep = (0..5000).fold(vec![8, 1], |inner, _| field(2, &[&inner]));
        let tree = tree(&object("Pod", &[&deep])).unwrap();
        let indentation = tree.lines().map(|line| line.len() - line.trim_start().len()).max();
        assert_eq!(indentation, Some(2 * (DEPTH_MAX + 1)));
    }
}
