//! Go's formats of values, as they appear in etcdctl's input, output and error messages.

pub mod process;
mod quote;

use std::fmt;

pub use api::GoDuration as Duration;
pub(crate) use client::dialed;
pub use quote::{printable, printable_lines, quote};
pub(crate) use quote::{quote_char, unquote};

/// Why a value or a command line is invalid. The message is as in Go's `strconv`, or in pflag.
#[derive(Debug, PartialEq, Eq)]
pub struct ParseError(pub(crate) String);

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ParseError {}

/// Parses an integer like `strconv.ParseInt(text, radix, 64)`. The error is Go's message.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    let fail = |why| format!("strconv.ParseInt: parsing {}: {why}", quote(text.as_bytes()));
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(fail("invalid syntax"));
    }
    i64::from_str_radix(text, radix).map_err(|_| fail("value out of range"))
}

/// Parses an integer like `strconv.ParseUint(text, radix, 64)`. The error is Go's message.
pub fn parse_uint(text: &str, radix: u32) -> Result<u64, ParseError> {
    let fail = |why| ParseError(format!("strconv.ParseUint: parsing {}: {why}", quote(text.as_bytes())));
    if text.is_empty() || !text.chars().all(|digit| digit.is_digit(radix)) {
        return Err(fail("invalid syntax"));
    }
    u64::from_str_radix(text, radix).map_err(|_| fail("value out of range"))
}

/// Parses the integer value of a flag: a Go literal with an optional prefix `0x`, `0o`, `0b` or `0`, and `_`
/// between digits.
pub(crate) fn parse_flag_int(text: &str) -> Result<i64, String> {
    let fail = |why| format!("strconv.ParseInt: parsing {}: {why}", quote(text.as_bytes()));
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (radix, plain) = plain_digits(digits).ok_or_else(|| fail("invalid syntax"))?;
    i64::from_str_radix(&format!("{sign}{plain}"), radix).map_err(|_| fail("value out of range"))
}

/// Like [`parse_flag_int`], but unsigned.
pub(crate) fn parse_flag_uint(text: &str) -> Result<u64, String> {
    let fail = |why| format!("strconv.ParseUint: parsing {}: {why}", quote(text.as_bytes()));
    let (radix, plain) = plain_digits(text).ok_or_else(|| fail("invalid syntax"))?;
    u64::from_str_radix(&plain, radix).map_err(|_| fail("value out of range"))
}

/// The radix and the digits of an unsigned literal.
fn plain_digits(digits: &str) -> Option<(u32, String)> {
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = match lower.get(..2) {
        Some("0x") => (16, &lower[2..]),
        Some("0o") => (8, &lower[2..]),
        Some("0b") => (2, &lower[2..]),
        _ if lower.len() > 1 && lower.starts_with('0') => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    let misplaced =
        digits.ends_with('_') || digits.contains("__") || (digits.starts_with('_') && radix == 10);
    let plain = digits.replace('_', "");
    let wrong = misplaced || plain.is_empty() || !plain.chars().all(|digit| digit.is_digit(radix));
    (!wrong).then_some((radix, plain))
}

/// Parses a boolean like `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, ParseError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => {
            Err(ParseError(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(text.as_bytes()))))
        }
    }
}

/// An operating system error in Go's format: lower case and without the error number.
pub fn os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_arguments_are_digits_with_an_optional_sign() {
        assert_eq!(parse_int("-5", 10), Ok(-5));
        assert_eq!(parse_int("32695410dcc0ca06", 16), Ok(0x3269_5410_dcc0_ca06));
        assert_eq!(parse_int("zz", 16), Err("strconv.ParseInt: parsing \"zz\": invalid syntax".into()));
        assert_eq!(parse_int("0x1", 16), Err("strconv.ParseInt: parsing \"0x1\": invalid syntax".into()));
        assert_eq!(parse_int("", 10), Err("strconv.ParseInt: parsing \"\": invalid syntax".into()));
        let long = "9223372036854775808";
        assert_eq!(
            parse_int(long, 10),
            Err(format!("strconv.ParseInt: parsing \"{long}\": value out of range"))
        );
    }

    #[test]
    fn integer_flags_may_have_a_base_prefix() {
        let cases = [
            ("12", 12),
            ("-12", -12),
            ("0x1F", 31),
            ("017", 15),
            ("0o17", 15),
            ("0b11", 3),
            ("0", 0),
            ("1_000", 1000),
        ];
        for (text, value) in cases {
            assert_eq!(parse_flag_int(text), Ok(value), "{text}");
        }
        for text in ["", "abc", "08", "0x", "1__0", "_1", "1_", "1.5"] {
            assert_eq!(
                parse_flag_int(text),
                Err(format!("strconv.ParseInt: parsing \"{text}\": invalid syntax")),
                "{text}"
            );
        }
        assert_eq!(parse_flag_uint("0x1F"), Ok(31));
        assert_eq!(parse_flag_uint("-1"), Err("strconv.ParseUint: parsing \"-1\": invalid syntax".into()));
    }

    #[test]
    fn booleans_are_parsed_like_in_go() {
        assert_eq!(parse_bool("T"), Ok(true));
        assert_eq!(parse_bool("0"), Ok(false));
        assert_eq!(
            parse_bool("yes").unwrap_err().to_string(),
            "strconv.ParseBool: parsing \"yes\": invalid syntax"
        );
    }

    #[test]
    fn os_errors_are_lower_case_without_the_number() {
        let missing = std::fs::read("/no/such/file").unwrap_err();
        assert_eq!(os_error(&missing), "no such file or directory");
        assert_eq!(
            os_error(&std::io::Error::from(std::io::ErrorKind::PermissionDenied)),
            "permission denied"
        );
    }
}
