//! The envelope of every object: a header, and the compressed contents in authenticated chunks.

use std::io::{self, Write};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder};

use crate::keys::{Key, Keys, random};
use crate::{Error, Result};

const MAGIC: &[u8] = b"etcd-rs backup\n";
const VERSION: u8 = 1;
/// The magic, the version, the id of the key and the salt.
pub(crate) const HEADER_BYTES: usize = MAGIC.len() + 1 + 8 + 32;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

/// The id of the key that a header names.
pub(crate) fn key_id(header: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*header.strip_prefix(MAGIC)?.get(1..)?.first_chunk()?))
}

/// The cipher of one object.
struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    /// The header and the name go into the key, so an object under another name does not open.
    fn new(key: Key, header: &[u8], name: &str) -> Self {
        let info = [name.as_bytes()];
        let secret = Salt::new(HKDF_SHA256, header).extract(&key.0);
        let key = secret.expand(&info, &AES_256_GCM).expect("HKDF yields 32 bytes");
        Self { key: LessSafeKey::new(key.into()), chunks: 0 }
    }

    /// The nonce has the number of the chunk and marks the last one, so chunks cannot be moved or cut off.
    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.chunks.to_be_bytes());
        nonce[11] = is_last.into();
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&mut self, chunk: &mut [u8], is_last: bool, out: &mut Vec<u8>) {
        let nonce = self.next_nonce(is_last);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), chunk).expect("a chunk is short");
        out.extend_from_slice(chunk);
        out.extend_from_slice(tag.as_ref());
    }
}

/// Turns contents into an object, piece by piece.
pub(crate) struct Sealer {
    cipher: Cipher,
    deflate: DeflateEncoder<Vec<u8>>,
    /// The header, until it is returned.
    header: Vec<u8>,
}

impl Sealer {
    pub(crate) fn new(keys: &Keys, name: &str) -> Self {
        let header = [MAGIC, &[VERSION], &keys.first().id().to_be_bytes(), &random::<32>()].concat();
        let deflate = DeflateEncoder::new(Vec::new(), Compression::fast());
        Self { cipher: Cipher::new(keys.first(), &header, name), deflate, header }
    }

    /// Takes the next contents, and returns the next bytes of the object.
    pub(crate) fn push(&mut self, contents: &[u8], is_last: bool) -> Vec<u8> {
        self.deflate.write_all(contents).expect("a write to memory succeeds");
        if is_last {
            self.deflate.try_finish().expect("a write to memory succeeds");
        }
        let mut out = std::mem::take(&mut self.header);
        let compressed = self.deflate.get_mut();
        // At least one byte stays for the last chunk.
        let full = compressed.len().saturating_sub(1) / CHUNK_BYTES * CHUNK_BYTES;
        for chunk in compressed[..full].chunks_mut(CHUNK_BYTES) {
            self.cipher.seal(chunk, false, &mut out);
        }
        compressed.drain(..full);
        if is_last {
            self.cipher.seal(compressed, true, &mut out);
        }
        out
    }
}

/// Checks an object piece by piece, and writes its contents. They are complete only after [`finish`](Self::finish).
pub(crate) struct Opener<W: Write> {
    name: String,
    cipher: Cipher,
    buffer: Vec<u8>,
    inflate: DeflateDecoder<W>,
}

impl<W: Write> Opener<W> {
    /// Begins with the first piece, which has at least the header.
    pub(crate) fn new(keys: &Keys, name: &str, first: &[u8], sink: W) -> Result<Self> {
        let broken = |what: &str| Error::broken(format!("{name} {what}"));
        let (header, rest) = first
            .split_at_checked(HEADER_BYTES)
            .filter(|(header, _)| header.starts_with(MAGIC))
            .ok_or_else(|| broken("is damaged, or is not an object of a backup"))?;
        let version = header[MAGIC.len()];
        if version != VERSION {
            return Err(broken(&format!("has format {version}; it is damaged, or needs a newer etcd-rs")));
        }
        let id = key_id(header).expect("the header has the id");
        let key = keys.find(id).ok_or_else(|| match (id == Key::NONE.id(), keys.first() == Key::NONE) {
            // Anyone could have written this object, so it must not count as authenticated.
            (true, _) => broken("is not encrypted, so it is read only without a key file"),
            (false, true) => broken(&format!(
                "is encrypted with the key {id:016x}, and neither a command's --key-file nor a member's \
                 --backup-key-file is given"
            )),
            (false, false) => {
                broken(&format!("is encrypted with the key {id:016x}, which the key file lacks"))
            }
        })?;
        let cipher = Cipher::new(key, header, name);
        let inflate = DeflateDecoder::new(sink);
        Ok(Self { name: name.to_owned(), cipher, buffer: rest.to_vec(), inflate })
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let full = buffer.len().saturating_sub(1) / (CHUNK_BYTES + TAG_BYTES) * (CHUNK_BYTES + TAG_BYTES);
        buffer[..full].chunks_mut(CHUNK_BYTES + TAG_BYTES).try_for_each(|chunk| self.open(chunk, false))?;
        buffer.drain(..full);
        self.buffer = buffer;
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<W> {
        self.push(&[])?;
        let mut last = std::mem::take(&mut self.buffer);
        self.open(&mut last, true)?;
        self.inflate.finish().map_err(unpacking(&self.name))
    }

    fn open(&mut self, chunk: &mut [u8], is_last: bool) -> Result<()> {
        let offset = HEADER_BYTES as u64 + self.cipher.chunks * (CHUNK_BYTES + TAG_BYTES) as u64;
        let nonce = self.cipher.next_nonce(is_last);
        let compressed = self.cipher.key.open_in_place(nonce, Aad::empty(), chunk).map_err(|_| {
            let other = if self.cipher.chunks == 1 { ", or was written under another name" } else { "" };
            Error::broken(format!("{} is damaged in the chunk at byte {offset}{other}", self.name))
        })?;
        self.inflate.write_all(compressed).map_err(unpacking(&self.name))
    }
}

fn unpacking(name: &str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { what: format!("cannot unpack {name}"), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(lines: &[&str]) -> Keys {
        Keys::parse(lines.concat().as_bytes()).unwrap()
    }

    fn noise(length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes
    }

    fn open(keys: &Keys, name: &str, object: &[u8]) -> Result<Vec<u8>> {
        let (first, rest) = object.split_at(object.len().min(1000));
        let mut opener = Opener::new(keys, name, first, Vec::new())?;
        rest.chunks(30_000).try_for_each(|piece| opener.push(piece))?;
        opener.finish()
    }

    #[test]
    fn contents_of_any_length_come_back() {
        let keys = Keys::none();
        for length in (0..3).chain(CHUNK_BYTES - 80..CHUNK_BYTES + 3).chain([5 * CHUNK_BYTES]) {
            let contents = noise(length);
            let mut sealer = Sealer::new(&keys, "a");
            let (first, second) = contents.split_at(length / 2);
            let object = [sealer.push(first, false), sealer.push(second, true)].concat();
            assert!(open(&keys, "a", &object).unwrap() == contents, "{length}");
        }
        assert!(Sealer::new(&keys, "a").push(&vec![7; 1 << 20], true).len() < 20_000);
    }

    /// Another program wrote this object by `docs/internals/formats.md`.
    #[test]
    fn an_object_of_format_1_is_read() {
        let object = include_bytes!("../../../fuzz/corpus/backup_object/format_1");
        assert_eq!(open(&Keys::none(), "seed", object).unwrap(), b"contents");
    }

    /// Release 0.2.0 wrote this object, which has a put of the value `later`.
    #[test]
    fn an_object_that_a_release_has_encrypted_is_read() {
        let keys = keys(&["d93db3b1c32aac67d0aead53aeaaeaf7b523ea0603f6d0952d9413293b0d1b0c"]);
        let name =
            "bf301d0316520ffa-000046dcb0ba/000000000002-000000000003-1799457408467-1799457408660.changes";
        let contents = open(&keys, name, include_bytes!("seal/released.changes")).unwrap();
        assert!(contents.windows(5).any(|part| part == b"later"));
    }

    #[test]
    fn every_change_of_an_object_is_noticed() {
        for keys in [Keys::none(), keys(&[&Keys::new_line()])] {
            let is_refused =
                |name, object: &[u8]| matches!(open(&keys, name, object), Err(Error::Broken { .. }));
            let small = Sealer::new(&keys, "a").push(b"contents", true);
            for at in 0..small.len() {
                let mut changed = small.clone();
                changed[at] ^= 1;
                assert!(is_refused("a", &changed) && is_refused("a", &small[..at]), "{at}");
            }
            assert!(is_refused("b", &small) && is_refused("a", &[&small[..], &[0]].concat()));

            let large = Sealer::new(&keys, "a").push(&noise(CHUNK_BYTES * 5 / 2), true);
            let (header, body) = large.split_at(HEADER_BYTES);
            let chunks: Vec<&[u8]> = body.chunks(CHUNK_BYTES + TAG_BYTES).collect();
            for order in [&[0, 1][..], &[0], &[0, 2], &[1, 0, 2], &[0, 0, 1, 2], &[0, 1, 2]] {
                let body: Vec<u8> = order.iter().flat_map(|at| chunks[*at]).copied().collect();
                assert_eq!(is_refused("a", &[header, &body].concat()), order != [0, 1, 2], "{order:?}");
            }
        }
    }

    #[test]
    fn the_first_key_encrypts_and_every_key_decrypts() {
        let old = Keys::new_line();
        let new = Keys::new_line();
        let sealed = |keys: &Keys| Sealer::new(keys, "a").push(b"x", true);
        let error = |keys: &Keys, object: &[u8]| open(keys, "a", object).unwrap_err().to_string();
        let both = keys(&[&new, &old]);
        assert_eq!(open(&both, "a", &sealed(&keys(&[&old]))).unwrap(), b"x");
        assert_eq!(open(&keys(&[&new]), "a", &sealed(&both)).unwrap(), b"x");
        let id = format!("{:016x}", both.ids()[0]);
        assert!(error(&keys(&[&old]), &sealed(&both)).contains(&format!("{id}, which the key file lacks")));
        assert!(error(&Keys::none(), &sealed(&both)).contains("a command's --key-file"));
        assert!(error(&both, &sealed(&Keys::none())).contains("is not encrypted"));
    }
}
