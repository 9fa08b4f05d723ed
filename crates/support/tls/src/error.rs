//! Errors in TLS settings and files.

use std::io;
use std::path::{Path, PathBuf};

/// An error in the settings or in a file that they name. Where etcd has the same error, the text is etcd's.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The settings contradict each other, or contain an unknown value.
    #[error("{0}")]
    Settings(String),
    /// A file cannot be read or written.
    #[error("open {}: {}", shown_path(path), plain(source))]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The content of a file is invalid.
    #[error("{}: {what}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// Why the content is invalid.
        what: String,
    },
}

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn settings(text: impl Into<String>) -> Self {
        Self::Settings(text.into())
    }
}

/// How PEM data begins in the secrets and the kubeconfig files of Kubernetes.
pub(crate) const BASE64_OF_BEGIN: &str = "LS0tLS1CRUdJTi";

/// Whether a setting has a key or a certificate in place of the name of its file: PEM data, that data in base64, or only
/// the lines between BEGIN and END.
#[must_use]
pub fn is_key_text(value: &str) -> bool {
    // DER begins with a sequence, and the shortest key has 64 letters.
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=\\ \r\n".contains(&byte);
    let is_body = value.starts_with('M') && value.len() >= 64 && value.bytes().all(is_base64);
    is_body || value.contains("-----BEGIN") || value.contains(BASE64_OF_BEGIN)
}

/// A path for an error or the log.
pub(crate) fn shown_path(path: &Path) -> String {
    let text = path.display().to_string();
    if is_key_text(&text) { "<PEM data instead of a path>".to_owned() } else { text }
}

/// The text of the most common errors as Go prints them, for scripts that search for it.
fn plain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}
