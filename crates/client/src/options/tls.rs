//! TLS options.

use std::path::PathBuf;

/// The trusted CAs and the client certificate for TLS connections. All files are in PEM, and are reloaded
/// when they change.
///
/// ```
/// use etcd_rs_client::{ConnectOptions, TlsOptions};
///
/// let tls = TlsOptions::new().ca_file("ca.crt").certificate_files("client.crt", "client.key");
/// let options = ConnectOptions::new(["10.0.0.1:2379"]).tls(tls);
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TlsOptions {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    server_name: Option<String>,
    insecure_skip_verify: bool,
}

impl TlsOptions {
    /// Trusts the CAs that the system trusts, and presents no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only servers whose certificate was issued by a CA in this file.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(path.into());
        self
    }

    /// The client certificate to present if a server requests one, and its key in PKCS #1, PKCS #8 or SEC1.
    pub fn certificate_files(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.cert_file = Some(cert.into());
        self.key_file = Some(key.into());
        self
    }

    /// The name for which the server's certificate must be valid, instead of the endpoint's host.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Disables the verification of the server's certificate. This allows man-in-the-middle attacks.
    pub fn insecure_skip_verify(mut self, skip: bool) -> Self {
        self.insecure_skip_verify = skip;
        self
    }

    pub(crate) fn into_settings(self) -> tls::Settings {
        tls::Settings {
            trusted_ca_file: self.ca_file,
            cert_file: self.cert_file,
            key_file: self.key_file,
            server_name: self.server_name,
            insecure_skip_verify: self.insecure_skip_verify,
            ..tls::Settings::default()
        }
    }
}
