//! The key file: one key a line, in hexadecimal. The first key encrypts, and all keys decrypt.

use std::fmt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::{SystemRandom, generate};

use crate::{Error, Result};

/// The keys of a backup.
#[derive(Debug)]
pub struct Keys {
    all: Vec<Key>,
    /// The key file, if it can be read again. A pipe cannot.
    file: Option<PathBuf>,
}

/// One key. `Debug` does not print the secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(pub(crate) [u8; 32]);

impl Key {
    /// The key of a backup without a key file. Objects are then checked in the same way, but anyone can read and
    /// forge them.
    pub(crate) const NONE: Self = Self([0; 32]);

    /// The id, by which an object names its key.
    pub(crate) fn id(&self) -> u64 {
        let hash = digest(&SHA256, &[b"etcd-rs backup key id".as_slice(), &self.0].concat());
        u64::from_be_bytes(*hash.as_ref().first_chunk().expect("a hash has 32 bytes"))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:016x})", self.id())
    }
}

impl Keys {
    /// The keys of a backup that is not encrypted.
    #[must_use]
    pub fn none() -> Self {
        Self { all: vec![Key::NONE], file: None }
    }

    /// Reads a key file.
    ///
    /// # Errors
    /// The file cannot be read, or is no key file.
    pub fn read(path: &Path) -> Result<Self> {
        let name = path.display();
        let bytes =
            std::fs::read(path).map_err(|error| match Self::parse(path.as_os_str().as_encoded_bytes()) {
                Ok(_) => Error::Invalid("a key was given in place of the name of the key file".to_owned()),
                Err(_) => Error::io(format!("cannot read the key file {name}"))(error),
            })?;
        let keys = Self::parse(&bytes).map_err(|error| Error::Invalid(format!("{name}: {error}")))?;
        Ok(Self { file: std::path::absolute(path).ok().filter(|path| path.is_file()), ..keys })
    }

    /// The keys that the key file has now, if they have changed. The key that encrypts stays while the file has it,
    /// because the copies of the file may still lack a new key.
    pub(crate) fn changed(&self) -> Result<Option<Self>> {
        let Some(file) = &self.file else { return Ok(None) };
        let mut keys = Self::read(file)?;
        keys.all.sort_by_key(|key| *key != self.first());
        Ok((keys.all != self.all).then_some(keys))
    }

    /// Reads the text of a key file. `#` begins a comment.
    ///
    /// # Errors
    /// A line is no key, or there is none.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let invalid = |what: String| Error::Invalid(format!("{what}; `backup new-key` creates a key file"));
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(tls::key_text(text).lines()) {
            let digits = line.split('#').next().unwrap_or_default().trim();
            if !digits.is_empty() {
                let key = from_hex(digits).filter(|key| *key != Key::NONE);
                keys.push(key.ok_or_else(|| {
                    invalid(format!("line {number} is not a key of 64 hexadecimal digits"))
                })?);
            }
        }
        if keys.is_empty() {
            Err(invalid("there is no key".to_owned()))
        } else {
            Ok(Self { all: keys, file: None })
        }
    }

    /// The line of a new random key for a key file.
    #[must_use]
    pub fn new_line() -> String {
        let key = Key(random());
        let digits: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{digits} # id {:016x}, created {}\n", key.id(), crate::times::format(crate::times::now()))
    }

    /// The ids of the keys, which are not secret.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.all.iter().map(Key::id).collect()
    }

    /// The key for new objects.
    pub(crate) fn first(&self) -> Key {
        self.all[0]
    }

    pub(crate) fn find(&self, id: u64) -> Option<Key> {
        self.all.iter().copied().find(|key| key.id() == id)
    }
}

fn from_hex(text: &str) -> Option<Key> {
    let digits: Vec<u32> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
    let bytes = digits.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair.get(1)?).ok());
    Some(Key(bytes.collect::<Option<Vec<_>>>()?.try_into().ok()?))
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    generate(&SystemRandom::new()).expect("the kernel has random numbers").expose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_may_have_comments_blanks_and_several_keys() {
        let first = Keys::new_line();
        let second = Keys::new_line();
        let text = format!("\u{feff}# keys\r\n\r\n  {}\r\n{second}", first.trim().to_uppercase());
        let ids = Keys::parse(text.as_bytes()).unwrap().ids();
        assert_eq!(ids.len(), 2);
        let utf16: Vec<u8> = text.replace('\n', "\r").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Keys::parse(&utf16).unwrap().ids(), ids);
        assert!(
            first.contains(&format!("id {:016x}", ids[0])) && second.contains(&format!("id {:016x}", ids[1]))
        );
    }

    #[test]
    fn an_invalid_line_is_named_but_not_shown() {
        for line in ["secret", &"0".repeat(64), &"a".repeat(63), &"a".repeat(66)] {
            let error = Keys::parse(format!("\n{line}").as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with("line 2 is not a key") && !error.contains(line), "{error}");
        }
        assert!(Keys::parse(b"# none\n").is_err());
    }
}
