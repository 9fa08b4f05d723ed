//! Output formats of keys and values.

use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use ctl::go::quote;

/// The help of the flag `--format`.
pub(super) const HELP: &str =
    "output format of bytes: auto (text, or hex for other data), ascii-encoded, hex or bytes";

/// How to print bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BytesFormat {
    /// Verbatim if they are printable text, otherwise hexadecimal.
    Auto,
    /// In quotes, with non-printable characters escaped.
    AsciiEncoded,
    Hex,
    /// Verbatim.
    Bytes,
}

impl BytesFormat {
    pub(super) fn of(parsed: &Parsed) -> Result<Self> {
        match parsed.get("format").unwrap_or("auto") {
            "auto" => Ok(Self::Auto),
            "ascii-encoded" => Ok(Self::AsciiEncoded),
            "hex" => Ok(Self::Hex),
            "bytes" => Ok(Self::Bytes),
            other => Err(Failure::bad_args(format!(
                "unknown format {} (one of auto, ascii-encoded, hex, bytes)",
                quote(other.as_bytes())
            ))),
        }
    }

    pub(super) fn show(self, bytes: &[u8]) -> Vec<u8> {
        let readable = || str::from_utf8(bytes).is_ok_and(|text| !text.chars().any(char::is_control));
        match self {
            Self::AsciiEncoded => quote(bytes).into_bytes(),
            Self::Bytes => bytes.to_vec(),
            Self::Auto if readable() => bytes.to_vec(),
            Self::Auto | Self::Hex => {
                bytes.iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect()
            }
        }
    }
}

/// Parses hexadecimal bytes, two digits each.
pub(super) fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let (pairs, rest) = digits.as_chunks::<2>();
    if !rest.is_empty() {
        return None;
    }
    pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_text_are_printed_in_hexadecimal() {
        assert_eq!(BytesFormat::Auto.show("schlüssel".as_bytes()), "schlüssel".as_bytes());
        assert_eq!(BytesFormat::Auto.show(b"\0\xff_"), b"00ff5f");
        assert_eq!(BytesFormat::Auto.show(b"a\n"), b"610a");
        assert_eq!(BytesFormat::Hex.show(b"a"), b"61");
        assert_eq!(BytesFormat::AsciiEncoded.show(b"a\n"), b"\"a\\n\"");
        assert_eq!(BytesFormat::Bytes.show(b"\0a"), b"\0a");
    }

    #[test]
    fn hexadecimal_digits_come_in_pairs() {
        assert_eq!(from_hex(b"00fF5f"), Some(b"\0\xff_".to_vec()));
        assert_eq!(from_hex(b"0"), None);
        assert_eq!(from_hex(b"0g"), None);
    }
}
