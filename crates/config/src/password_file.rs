//! A file with the password of root, for the member and for `auth enable`.
//!
//! Only the last line ends are removed. Clients often get the same bytes through a variable, and an earlier version may
//! have set the password from this file. A cleaned password would lock those clients out, so there is a warning instead.

use crate::error::{Error, Result};

/// The contents of a file with a password.
#[non_exhaustive]
#[expect(missing_debug_implementations, reason = "it holds a secret")]
pub struct PasswordFile {
    /// The text without its last line ends.
    pub password: String,
    /// Names the invisible characters in the password, if it has any.
    pub warning: Option<String>,
}

impl PasswordFile {
    /// Takes the bytes of the file with this name.
    ///
    /// # Errors
    /// The file is empty, or is not text that a client could pass as a password.
    pub fn new(name: &str, bytes: &[u8]) -> Result<Self> {
        if bytes.contains(&0) {
            return Err(Error::Config(format!("{name} is UTF-16 text or has zero bytes; save it as UTF-8")));
        }
        let text = str::from_utf8(bytes)
            .map_err(|_| Error::Config(format!("{name} is not UTF-8 text; save it as UTF-8")))?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.trim_start_matches('\u{feff}').trim().is_empty() {
            return Err(Error::Config(format!("{name} contains no password")));
        }
        let is_invisible =
            |letter: char| letter.is_control() || matches!(letter, '\u{a0}' | '\u{200b}'..='\u{200f}');
        let surprises = [
            (password.contains('\u{feff}'), "a byte order mark"),
            (password.contains(['\r', '\n']), "more than one line"),
            (password.trim() != password, "blanks at its beginning or end"),
            (password.contains(is_invisible), "an invisible character"),
        ];
        let warning = surprises.iter().find(|(is_found, _)| *is_found).map(|(_, surprise)| {
            format!(
                "the password in {name} includes {surprise}; to change it, run: \
                 ETCDCTL_PASSWORD=\"$(cat '{name}')\" etcd-rs-ctl --user root user passwd root"
            )
        });
        Ok(Self { password: password.to_owned(), warning })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_the_visible_password_or_a_message_with_the_cause() {
        for text in ["s3 cr\u{e9}t", "s3 cr\u{e9}t\n\n", "s3 cr\u{e9}t\r\n"] {
            let file = PasswordFile::new("file", text.as_bytes()).unwrap();
            assert_eq!((&*file.password, file.warning), ("s3 cr\u{e9}t", None));
        }
        for (text, cause) in [
            ("\u{feff}s3", "order mark"),
            ("s3\n ", "one line"),
            ("s3 ", "blanks"),
            ("s3\u{200b}", "invisible"),
        ] {
            let PasswordFile { password, warning } = PasswordFile::new("file", text.as_bytes()).unwrap();
            assert_eq!(password, text);
            assert!(
                warning.is_some_and(|warning| warning.contains(cause) && !warning.contains("s3")),
                "{cause}"
            );
        }
        for (bytes, cause) in
            [(&b"\xff\xfes\0"[..], "UTF-16"), (b"s\xe9", "not UTF-8"), (b"\xef\xbb\xbf \n", "no password")]
        {
            assert!(
                PasswordFile::new("file", bytes).is_err_and(|error| error.to_string().contains(cause)),
                "{cause}"
            );
        }
    }
}
