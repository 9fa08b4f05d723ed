//! Recognises the archives and compressed files that backup jobs make of a snapshot.

use crate::Source;

/// Each format, with the offset and the bytes of its signature.
const SIGNATURES: [(&str, u64, &[u8]); 7] = [
    ("gzip", 0, b"\x1f\x8b"),
    ("zip", 0, b"PK\x03\x04"),
    ("zstd", 0, b"\x28\xb5\x2f\xfd"),
    ("xz", 0, b"\xfd7zXZ\0"),
    ("bzip2", 0, b"BZh"),
    ("lz4", 0, b"\x04\x22\x4d\x18"),
    ("tar", 257, b"ustar"),
];

/// The name of the format in which a file is packed.
pub(crate) fn format(source: &impl Source) -> Option<&'static str> {
    SIGNATURES.into_iter().find_map(|(name, offset, signature)| {
        let mut found = vec![0; signature.len()];
        (source.read_exact_at(&mut found, offset).is_ok() && found == signature).then_some(name)
    })
}
