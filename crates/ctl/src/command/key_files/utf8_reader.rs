//! Reads text as Windows tools save it: with a byte order mark, or as UTF-16.

use std::io::{self, BufRead, BufReader, Read};

/// The text as UTF-8, without a byte order mark.
pub(super) fn utf8<'a>(mut input: impl Read + 'a) -> io::Result<BufReader<Box<dyn Read + 'a>>> {
    let mut start = Vec::new();
    input.by_ref().take(3).read_to_end(&mut start)?;
    let from = |skipped: usize| io::Cursor::new(start[skipped..].to_vec()).chain(input);
    Ok(BufReader::new(match start[..] {
        [0xef, 0xbb, 0xbf] => Box::new(from(3)),
        [0xff, 0xfe, ..] => {
            Box::new(Utf16Reader { input: BufReader::new(from(2)), unit: u16::from_le_bytes })
        }
        [0xfe, 0xff, ..] => {
            Box::new(Utf16Reader { input: BufReader::new(from(2)), unit: u16::from_be_bytes })
        }
        _ => Box::new(from(0)),
    }))
}

struct Utf16Reader<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
}

impl<R: BufRead> Read for Utf16Reader<R> {
    /// Returns one character. The buffer belongs to a `BufReader`, so the character fits.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(0);
        }
        let units = std::iter::from_fn(|| {
            let mut bytes = [0; 2];
            self.input.read_exact(&mut bytes).ok().map(|()| (self.unit)(bytes))
        });
        let character = char::decode_utf16(units).next().and_then(Result::ok);
        Ok(character.ok_or_else(|| io::Error::other("invalid UTF-16"))?.encode_utf8(buffer).len())
    }
}
