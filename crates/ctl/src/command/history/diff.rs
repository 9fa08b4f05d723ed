//! The difference between two values, in the unified format.

use std::time::Duration;

use similar::TextDiff;

use crate::go::printable_lines;
use crate::kubernetes;

/// After this time, the rest of a diff marks more lines than necessary. The shortest diff can take minutes.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// The changed lines with three lines around them. Values that are not text are only compared.
pub(crate) fn lines(before: &[u8], now: &[u8]) -> String {
    if before == now {
        return "(same value)\n".to_owned();
    }
    match (readable(before), readable(now)) {
        (Some(before), Some(now)) if before != now => {
            let diff = TextDiff::configure().timeout(SEARCH_TIME).diff_lines(&before, &now);
            // Values seldom end with a newline, so its absence is not worth a line.
            diff.unified_diff().missing_newline_hint(false).to_string()
        }
        _ => format!("(binary value, {} bytes before and {} now)\n", before.len(), now.len()),
    }
}

/// The value as lines for a terminal; `None` if it is binary.
fn readable(value: &[u8]) -> Option<String> {
    kubernetes::tree(value).or_else(|| std::str::from_utf8(value).is_ok().then(|| printable_lines(value)))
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
    fn binary_values_are_only_measured() {
        assert_eq!(lines(b"\xff", b"ab"), "(binary value, 1 bytes before and 2 now)\n");
    }
}
