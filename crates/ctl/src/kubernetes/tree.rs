//! Shows an object in protobuf as a tree of fields, one in each line.
//!
//! A field that the [`schema`] lacks is shown by its number, and its content decides whether it is text, a message or
//! bytes. The console's `kubernetes.js` writes the same tree.

use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use super::schema::{self, Schema};
use super::wire::{self, WireField, WireValue, fields, first, integer};
use crate::go::{printable, printable_lines, quote};

/// Messages at this depth are shown as bytes, which bounds the stack and the indentation.
pub(crate) const DEPTH_MAX: usize = 20;
/// The number of bytes in a line of hexadecimal digits.
const LINE_BYTES: usize = 32;
const TIMES: [&str; 2] = ["meta.v1.Time", "meta.v1.MicroTime"];

/// The tree of a value; `None` if the value is not such an object. The text is safe for a terminal.
pub(crate) fn tree(value: &[u8]) -> Option<String> {
    let [object_type, object] = wire::unwrap(value)?;
    let [api_version, kind] = [1, 2].map(|number| printable(first(&object_type, number).unwrap_or_default()));
    let mut tree = FieldTree::default();
    tree.message(0, &object_type, schema::of_type("runtime.TypeMeta"));
    tree.message(0, &object, schema::of_kind(&api_version, &kind));
    Some(tree.0)
}

/// The lines so far.
#[derive(Default)]
struct FieldTree(String);

impl FieldTree {
    fn line(&mut self, depth: usize, text: &str) {
        self.0.extend(std::iter::repeat_n("  ", depth).chain([text, "\n"]));
    }

    fn message(&mut self, depth: usize, fields: &[WireField<'_>], schema: &Schema) {
        let mut previous = 0;
        for &WireField { number, value } in fields {
            let known = schema.get(&number);
            let [name, type_name, label] = [0, 1, 2].map(|at| known.and_then(|words| words.get(at)).copied());
            let name = name.map_or_else(|| number.to_string(), str::to_owned);
            let type_name = type_name.unwrap_or_default();
            match value {
                WireValue::Number(value) if type_name == "bool" => {
                    self.line(depth, &format!("{name}: {}", value != 0));
                }
                WireValue::Number(value) => self.line(depth, &format!("{name}: {value}")),
                WireValue::Bytes(entry) if label == Some("map") => {
                    if number != previous {
                        self.line(depth, &format!("{name}:"));
                    }
                    self.entry(depth + 1, entry, type_name);
                }
                // Many short texts are valid messages, too. A newline is the tag of a message's first field.
                WireValue::Bytes(bytes)
                    if known.is_none() && (text(bytes).is_none() || bytes.starts_with(b"\n")) =>
                {
                    self.nested(depth, &name, bytes, "");
                }
                // Kubernetes also writes the texts and times that are not set.
                WireValue::Bytes([]) if known.is_some() && label.is_none() && is_scalar(type_name) => {}
                WireValue::Bytes(bytes) => self.value(depth, &name, bytes, type_name),
            }
            previous = number;
        }
    }

    fn value(&mut self, depth: usize, name: &str, bytes: &[u8], type_name: &str) {
        if type_name.is_empty() {
            return self.leaf(depth, name, bytes);
        }
        match fields(bytes).and_then(|fields| one_line(&fields, type_name)) {
            Some(text) => self.line(depth, &format!("{name}: {text}")),
            None => self.nested(depth, name, bytes, type_name),
        }
    }

    /// Writes a message, or a leaf if the bytes are no message.
    fn nested(&mut self, depth: usize, name: &str, bytes: &[u8], type_name: &str) {
        match fields(bytes).filter(|_| depth < DEPTH_MAX) {
            Some(fields) => {
                self.line(depth, &format!("{name}:"));
                self.message(depth + 1, &fields, schema::of_type(type_name));
            }
            None => self.leaf(depth, name, bytes),
        }
    }

    fn entry(&mut self, depth: usize, entry: &[u8], type_name: &str) {
        let fields = fields(entry).unwrap_or_default();
        match first(&fields, 1) {
            Some(key) => self.value(depth, &printable(key), first(&fields, 2).unwrap_or_default(), type_name),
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

fn is_scalar(type_name: &str) -> bool {
    type_name.is_empty() || TIMES.contains(&type_name)
}

/// The short form of a message that a manifest has in one line.
fn one_line(fields: &[WireField<'_>], type_name: &str) -> Option<String> {
    match type_name {
        // An empty selector differs from a missing one: it selects everything.
        _ if fields.is_empty() => Some("{}".to_owned()),
        _ if TIMES.contains(&type_name) => {
            let seconds = OffsetDateTime::from_unix_timestamp(integer(fields, 1)).ok()?;
            let nanos = Some(integer(fields, 2)).filter(|nanos| (0..1_000_000_000).contains(nanos))?;
            (seconds + Duration::nanoseconds(nanos)).format(&Rfc3339).ok()
        }
        "resource.Quantity" => first(fields, 1).map(quote),
        "intstr.IntOrString" if integer(fields, 1) == 0 => Some(integer(fields, 2).to_string()),
        "intstr.IntOrString" => first(fields, 3).map(quote),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::testing::{field, object};

    /// The lines below the type.
    fn body(api_version: &str, kind: &str, fields: &[&[u8]]) -> String {
        tree(&object(api_version, kind, fields)).unwrap().splitn(3, '\n').last().unwrap().to_owned()
    }

    #[test]
    fn other_values_have_no_tree() {
        let whole = object("v1", "Pod", &[&field(1, &[&field(1, &[b"web"])])]);
        assert_eq!(tree(&whole).unwrap(), "apiVersion: \"v1\"\nkind: \"Pod\"\nmetadata:\n  name: \"web\"\n");
        for length in 0..whole.len() {
            assert_eq!(tree(&whole[..length]), None, "{length} bytes");
        }
        assert_eq!(tree(b"k8s:enc:aescbc:v1:key1:\x01"), None);
    }

    #[test]
    fn the_fields_of_stable_kinds_have_names_and_others_keep_their_numbers() {
        let status = field(3, &[&field(8, &[b"\x20\x01\x28\x07\xf8\x07\x02"])]);
        let named = "status:\n  containerStatuses:\n    ready: true\n    restartCount: 7\n    127: 2\n";
        assert_eq!(body("v1", "Pod", &[&status]), named);
        for api_version in ["v1beta1", "core.example.com/v1"] {
            assert!(body(api_version, "Pod", &[&status]).starts_with("3:\n"));
        }
    }

    #[test]
    fn quantities_ports_and_times_take_one_line() {
        let hard = field(1, &[&field(1, &[b"cpu"]), &field(2, &[&field(1, &[b"500m"])])]);
        assert_eq!(
            body("v1", "ResourceQuota", &[&field(2, &[&hard])]),
            "spec:\n  hard:\n    cpu: \"500m\"\n"
        );
        for (port, text) in
            [(&b"\x08\x00\x10\x50\x1a\x00"[..], "80"), (b"\x08\x01\x10\x00\x1a\x03web", "\"web\"")]
        {
            let spec = field(2, &[&field(1, &[&field(4, &[port])])]);
            assert_eq!(body("v1", "Service", &[&spec]), format!("spec:\n  ports:\n    targetPort: {text}\n"));
        }
        let spec = field(2, &[&field(3, &[]), &field(4, &[b"\x08\x01\x10\xe8\x07"])]);
        let lease = body("coordination.k8s.io/v1", "Lease", &[&spec]);
        assert_eq!(lease, "spec:\n  renewTime: 1970-01-01T00:00:01.000001Z\n");
    }

    #[test]
    fn empty_values_with_a_meaning_are_shown() {
        let core_group = field(2, &[&field(2, &[])]);
        assert_eq!(
            body("rbac.authorization.k8s.io/v1", "Role", &[&core_group]),
            "rules:\n  apiGroups: \"\"\n"
        );
        let all_pods = field(2, &[&field(1, &[])]);
        assert_eq!(body("networking.k8s.io/v1", "NetworkPolicy", &[&all_pods]), "spec:\n  podSelector: {}\n");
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
            assert_eq!(body("v1", "Widget", &[&field(2, &[content])]), expected);
        }
    }

    #[test]
    fn the_depth_is_bounded() {
        let deep = (0..5000).fold(vec![8, 1], |inner, _| field(2, &[&inner]));
        let tree = body("v1", "Widget", &[&deep]);
        let indentation = tree.lines().map(|line| line.len() - line.trim_start().len()).max();
        assert_eq!(indentation, Some(2 * (DEPTH_MAX + 1)));
    }
}
