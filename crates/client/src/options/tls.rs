//! TLS options.

use std::path::PathBuf;

/// The trusted CAs and the client certificate for TLS connections. All are in PEM, as files or as bytes. Files
/// are reloaded when they change.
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
    pem: tls::Pem,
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
        self.pem.trusted_cas = None;
        self
    }

    /// Like [`ca_file`](Self::ca_file), with the contents of that file, for example from a secret store.
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.pem.trusted_cas = Some(pem.into());
        self.ca_file = None;
        self
    }

    /// The client certificate to present if a server requests one, and its key in PKCS #1, PKCS #8 or SEC1.
    pub fn certificate_files(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.cert_file = Some(cert.into());
        self.key_file = Some(key.into());
        self.pem.certificate_and_key = None;
        self
    }

    /// Like [`certificate_files`](Self::certificate_files), with the contents of those files. `Debug` does not print them.
    pub fn certificate_pem(mut self, cert: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.pem.certificate_and_key = Some((cert.into(), key.into()));
        self.cert_file = None;
        self.key_file = None;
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

    pub(crate) fn into_connector(self) -> tls::Result<tls::Connector> {
        let settings = tls::Settings {
            trusted_ca_file: self.ca_file,
            cert_file: self.cert_file,
            key_file: self.key_file,
            server_name: self.server_name,
            insecure_skip_verify: self.insecure_skip_verify,
            ..tls::Settings::default()
        };
        tls::Connector::with_pem(settings, self.pem)
    }
}
