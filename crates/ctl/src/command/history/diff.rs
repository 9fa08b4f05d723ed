//! The difference between two values, in the unified format.

use std::time::Duration;

use serde::de::IgnoredAny;
use similar::TextDiff;

use crate::go::printable_lines;
use crate::kubernetes;

/// After this time, the rest of a diff marks more lines than necessary. The shortest diff can take minutes.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// Deeper JSON is not indented further, so that the text grows only linearly.
const DEPTH_MAX: usize = 40;

/// The changed lines with three lines around them. Values that are not text are only compared.
pub(crate) fn lines(before: &[u8], now: &[u8]) -> String {
    if before == now {
        return "(same value)\n".to_owned();
    }
    let values = [before, now];
    // JSON that people have formatted keeps its lines, and so does a change of the formatting alone.
    let has_one_line = values.iter().any(|value| is_json(value) && !value.trim_ascii_end().contains(&b'\n'));
    let indented = has_one_line.then(|| values.map(indented)).filter(|[before, now]| before != now);
    let texts = indented.as_ref().map_or(values, |values| values.each_ref().map(Vec::as_slice));
    match (texts.map(readable), kubernetes::encryption(now)) {
        ([Some(before), Some(now)], _) if before != now => {
            let diff = TextDiff::configure().timeout(SEARCH_TIME).diff_lines(&before, &now);
            // Values seldom end with a newline, so its absence is not worth a line.
            diff.unified_diff().missing_newline_hint(false).to_string()
        }
        (_, Some(key)) => format!("(another value that Kubernetes has encrypted with {key})\n"),
        _ => format!("(binary value, {} bytes before and {} now)\n", before.len(), now.len()),
    }
}

/// The value as lines for a terminal; `None` if it is binary.
fn readable(value: &[u8]) -> Option<String> {
    kubernetes_text(value).or_else(|| std::str::from_utf8(value).is_ok().then(|| printable_lines(value)))
}

/// The tree of an object in protobuf, or a line that says that the value is encrypted.
pub(super) fn kubernetes_text(value: &[u8]) -> Option<String> {
    let encrypted = |key| format!("({} bytes that Kubernetes has encrypted with {key})\n", value.len());
    kubernetes::tree(value).or_else(|| kubernetes::encryption(value).map(encrypted))
}

fn is_json(value: &[u8]) -> bool {
    matches!(value.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(value).is_ok()
}

/// Gives each member of a JSON value its own line. Other values stay as they are. A parser would change long numbers and
/// the order of the members.
pub(super) fn indented(value: &[u8]) -> Vec<u8> {
    if !is_json(value) {
        return value.to_vec();
    }
    let mut text = Vec::new();
    let mut depth = 0_usize;
    let mut bytes = value.iter().copied();
    let mut previous = 0;
    while let Some(byte) = bytes.find(|byte| !byte.is_ascii_whitespace()) {
        let closes = matches!(byte, b'}' | b']');
        depth -= usize::from(closes);
        if previous == b',' || matches!(previous, b'{' | b'[') != closes {
            text.push(b'\n');
            text.resize(text.len() + 2 * depth.min(DEPTH_MAX), b' ');
        }
        text.push(byte);
        match byte {
            b'{' | b'[' => depth += 1,
            b':' => text.push(b' '),
            b'"' => {
                while let Some(byte) =
                    bytes.next().inspect(|byte| text.push(*byte)).filter(|byte| *byte != b'"')
                {
                    text.extend((byte == b'\\').then(|| bytes.next()).flatten());
                }
            }
            _ => {}
        }
        previous = byte;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_lines_are_marked() {
        assert_eq!(lines(b"red", b"blue"), "@@ -1 +1 @@\n-red\n+blue\n");
        assert_eq!(lines(b"a\nb\nc\n", b"a\nB\nc\n"), "@@ -1,3 +1,3 @@\n a\n-b\n+B\n c\n");
        assert_eq!(lines(b"a", b"a"), "(same value)\n");
    }

    #[test]
    fn json_in_one_line_is_indented_without_other_changes() {
        let json = |size: &str| {
            format!(r#"{{"z":"a,\"{{\\","e":[],"n":[1.10, 123456789012345678901],"size":{size}}}"#)
        };
        let expected = "{\n  \"z\": \"a,\\\"{\\\\\",\n  \"e\": [],\n  \"n\": [\n    1.10,\n    123456789012345678901\n  ],\n  \"size\": 1\n}";
        assert_eq!(String::from_utf8(indented(json("1").as_bytes())).unwrap(), expected);
        assert!(
            lines(json("1").as_bytes(), json("2").as_bytes())
                .ends_with("   ],\n-  \"size\": 1\n+  \"size\": 2\n }\n")
        );
        assert_eq!(lines(b"[1,2]", b"[1, 2]"), "@@ -1 +1 @@\n-[1,2]\n+[1, 2]\n");
        assert_eq!(lines(b"[1,\n2]", b"[1,\n3]"), "@@ -1,2 +1,2 @@\n [1,\n-2]\n+3]\n");
        let deep = ["[".repeat(10_000), "]".repeat(10_000)].concat();
        assert!(indented(deep.as_bytes()).len() < deep.len() * (2 * DEPTH_MAX + 2));
    }

    #[test]
    fn encrypted_values_are_named() {
        let [one, other] = [b"k8s:enc:aescbc:v1:old:\xff", b"k8s:enc:aescbc:v1:old:\xfe"];
        assert_eq!(lines(one, other), "(another value that Kubernetes has encrypted with aescbc:v1:old)\n");
        assert!(lines(b"", one).ends_with("+(23 bytes that Kubernetes has encrypted with aescbc:v1:old)\n"));
    }

    #[test]
    fn binary_values_are_only_measured() {
        assert_eq!(lines(b"\xff", b"ab"), "(binary value, 1 bytes before and 2 now)\n");
    }
}
