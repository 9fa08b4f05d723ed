//! Splits the lines of transactions and interactive watches into words.

use crate::failure::{Failure, Result};
use crate::go;

/// Splits a line into words: `"…"` with Go's escapes, `'…'` verbatim, or anything up to white space.
///
/// etcdctl ignores an unclosed quote, and begins a new word after a closing one. Both cut a value that contains a quote, so
/// both are errors here.
pub(super) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let length = match first {
            b'"' => double_quoted(rest),
            b'\'' => rest[1..].iter().position(|&byte| byte == b'\'').map(|end| end + 2),
            _ => Some(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len())),
        };
        let (word, after) = rest.split_at(length.ok_or_else(|| misquoted("a quote is not closed"))?);
        if after.first().is_some_and(|next| !next.is_ascii_whitespace()) {
            return Err(misquoted("text follows a closing quote"));
        }
        words.push(match first {
            b'"' => go::unquote(word).ok_or_else(|| Failure::invalid_input("invalid syntax"))?,
            b'\'' => word[1..word.len() - 1].to_vec(),
            _ => word.to_vec(),
        });
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

/// The error for a line whose words are probably not those that were meant. It omits the line, whose value may be secret.
pub(super) fn misquoted(what: &str) -> Failure {
    Failure::invalid_input(format!(
        r#"{what}; put each key and value in double quotes, and write \" for a quote in it"#
    ))
}

/// The length of the quoted word at the start of `text`, or `None` if it is not closed.
pub(super) fn double_quoted(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'\\' => at += 2,
            b'"' => return Some(at + 1),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        split(line.as_bytes()).unwrap().into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
    }

    #[test]
    fn words_are_bare_or_quoted() {
        assert_eq!(words("put a b"), ["put", "a", "b"]);
        assert_eq!(words("  put\t'x y'  \"p \\\"q\\\"\\n\" "), ["put", "x y", "p \"q\"\n"]);
        assert_eq!(words("x\"abc\"y 'a' 'b'"), ["x\"abc\"y", "a", "b"]);
        assert_eq!(words("'' \"\""), ["", ""]);
        assert_eq!(words("it's a\\b"), ["it's", "a\\b"]);
        assert!(words("  ").is_empty());
    }

    #[test]
    fn a_bad_escape_is_invalid_syntax() {
        assert_eq!(split(br#"get "a\q""#), Err(Failure::invalid_input("invalid syntax")));
    }
}
