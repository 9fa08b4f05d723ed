//! The text of a file with keys or certificates, however an editor has saved it.

/// Decodes UTF-8 or UTF-16, removes byte order marks, and ends lines with `\n`. The file may be a concatenation.
#[must_use]
pub fn key_text(file: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&file.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match file {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(file).into_owned(),
    };
    let text = text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n");
    // The first of two concatenated files may lack its last line end.
    text.replace("----------BEGIN ", "-----\n-----BEGIN ")
}
