//! TLS settings, for one side of a member or for a client.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use tokio_rustls::rustls::{SupportedProtocolVersion, version};

use crate::error::{Error, Result, shown_path};
use crate::load::{Input, Pair};
use crate::suites::check_cipher_suites;

/// The timeout of a handshake, as in etcd.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// A TLS version, used as lower or upper bound. Versions before 1.2 are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2, the default lower bound.
    Tls12,
    /// TLS 1.3, the default upper bound.
    Tls13,
}

impl Version {
    /// Parses a version as written in flags: `TLS1.2` or `TLS1.3`.
    ///
    /// # Errors
    /// Any other text; the error is etcd's.
    pub fn parse(text: &str) -> Result<Self> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(Error::settings(format!(
                "unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

/// All TLS settings of etcd's flags: `--cert-file` and related flags for clients, `--peer-cert-file` and
/// related flags for peers, `--cert` and related flags of etcdctl. An `Acceptor` and a
/// [`Connector`](crate::Connector) use the same settings, because a member is both server and client to its
/// peers.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The PEM file with the certificate, followed by its intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// The PEM file with the private key of `cert_file`: PKCS #1, PKCS #8 or SEC1.
    pub key_file: Option<PathBuf>,
    /// The certificate to present as a client, if it is not `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The private key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The PEM file with the trusted CAs. Default: the CAs that the system trusts.
    pub trusted_ca_file: Option<PathBuf>,
    /// A file with revocation lists in PEM, or one in DER. Revoked certificates of clients and servers are refused.
    pub crl_file: Option<PathBuf>,
    /// Whether clients must present a certificate. They must also if `trusted_ca_file` is set.
    pub client_cert_auth: bool,
    /// If not empty, the other side's certificate must have one of these common names.
    pub allowed_cns: Vec<String>,
    /// If not empty, the other side's certificate must be valid for one of these hosts. Cannot be combined
    /// with `allowed_cns`.
    pub allowed_hostnames: Vec<String>,
    /// The lowest TLS version to use.
    pub min_version: Version,
    /// The highest TLS version to use.
    pub max_version: Version,
    /// The cipher suites to offer with TLS 1.2, by their names in Go. If empty, all secure ones are offered.
    pub cipher_suites: Vec<String>,
    /// For clients: the name for which the server's certificate must be valid, instead of the dialed host.
    pub server_name: Option<String>,
    /// For clients: do not verify the server's certificate.
    pub insecure_skip_verify: bool,
    /// Whether the function `self_signed` created the certificate. If so, a client with these
    /// settings does not verify servers: their self-signed certificates cannot be verified.
    pub self_signed: bool,
    /// The timeout of a handshake. Default: 10 seconds.
    pub handshake_limit: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cert_file: None,
            key_file: None,
            client_cert_file: None,
            client_key_file: None,
            trusted_ca_file: None,
            crl_file: None,
            client_cert_auth: false,
            allowed_cns: Vec::new(),
            allowed_hostnames: Vec::new(),
            min_version: Version::Tls12,
            max_version: Version::Tls13,
            cipher_suites: Vec::new(),
            server_name: None,
            insecure_skip_verify: false,
            self_signed: false,
            handshake_limit: HANDSHAKE_LIMIT,
        }
    }
}

/// PEM data that a [`Connector`](crate::Connector) uses in place of the files in its settings.
#[derive(Clone, Default)]
pub struct Pem {
    /// The trusted CAs.
    pub trusted_cas: Option<Vec<u8>>,
    /// The client's certificate chain, and its private key.
    pub certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pem").finish_non_exhaustive()
    }
}

impl Settings {
    /// Whether neither a certificate nor a key is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Whether clients must present a certificate.
    #[must_use]
    pub fn verifies_clients(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// The revocation list has no effect where any client may connect without a certificate.
    pub(crate) fn revocation_list(&self) -> Option<&PathBuf> {
        self.crl_file.as_ref().filter(|_| self.verifies_clients())
    }

    /// Checks that the settings do not contradict each other. Reads no files.
    ///
    /// # Errors
    /// The first contradiction; the text is etcd's.
    pub fn check(&self) -> Result<()> {
        if self.min_version > self.max_version {
            return Err(Error::settings(format!(
                "min version ({}) is greater than max version ({})",
                self.min_version, self.max_version
            )));
        }
        if self.min_version == Version::Tls13 && !self.cipher_suites.is_empty() {
            return Err(Error::settings("cipher suites cannot be configured when only TLS1.3 is enabled"));
        }
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err(self.incomplete_pair());
        }
        if self.client_cert_file.is_some() != self.client_key_file.is_some() {
            return Err(Error::settings(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent: key: {}, cert: {}]",
                shown(self.client_key_file.as_ref()),
                shown(self.client_cert_file.as_ref())
            )));
        }
        if !self.allowed_cns.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(Error::settings(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
                quoted(&self.allowed_cns),
                quoted(&self.allowed_hostnames)
            )));
        }
        check_cipher_suites(&self.cipher_suites)
    }

    /// The TLS versions that the settings allow.
    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = Vec::new();
        if self.max_version >= Version::Tls13 {
            versions.push(&version::TLS13);
        }
        if self.min_version <= Version::Tls12 {
            versions.push(&version::TLS12);
        }
        versions
    }

    /// The certificate to present as a server.
    pub(crate) fn server_pair(&self) -> Result<Pair<'_>> {
        match (&self.cert_file, &self.key_file) {
            (Some(cert), Some(key)) => Ok(Pair { cert: Input::File(cert), key: Input::File(key) }),
            _ => Err(self.incomplete_pair()),
        }
    }

    /// The certificate to present as a client, if there is one.
    pub(crate) fn client_pair(&self) -> Option<Pair<'_>> {
        match (&self.client_cert_file, &self.client_key_file) {
            (Some(cert), Some(key)) => Some(Pair { cert: Input::File(cert), key: Input::File(key) }),
            _ => self.server_pair().ok(),
        }
    }

    fn incomplete_pair(&self) -> Error {
        Error::settings(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            shown(self.key_file.as_ref()),
            shown(self.cert_file.as_ref())
        ))
    }
}

/// The format of the field `tls-info` in etcd's log.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            shown(self.cert_file.as_ref()),
            shown(self.key_file.as_ref()),
            shown(self.client_cert_file.as_ref()),
            shown(self.client_key_file.as_ref()),
            shown(self.trusted_ca_file.as_ref()),
            self.client_cert_auth,
            shown(self.crl_file.as_ref())
        )
    }
}

fn shown(path: Option<&PathBuf>) -> String {
    path.map(|path| shown_path(path)).unwrap_or_default()
}

fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(edit: impl FnOnce(&mut Settings)) -> String {
        let mut settings = Settings::default();
        edit(&mut settings);
        settings.check().err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn contradictions_are_refused_with_the_errors_of_etcd() {
        assert_eq!(refusal(|_| {}), "");
        assert_eq!(
            refusal(|s| s.cert_file = Some("c.pem".into())),
            "KeyFile and CertFile must both be present[key: , cert: c.pem]"
        );
        assert_eq!(
            refusal(|s| s.client_key_file = Some("k.pem".into())),
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: k.pem, cert: ]"
        );
        assert_eq!(
            refusal(|s| {
                s.min_version = Version::Tls13;
                s.max_version = Version::Tls12;
            }),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        assert_eq!(
            refusal(|s| {
                s.min_version = Version::Tls13;
                s.cipher_suites = vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned()];
            }),
            "cipher suites cannot be configured when only TLS1.3 is enabled"
        );
        assert_eq!(
            refusal(|s| {
                s.allowed_cns = vec!["a".to_owned(), "b".to_owned()];
                s.allowed_hostnames = vec!["c".to_owned()];
            }),
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"c\"])"
        );
        let unknown = refusal(|s| s.cipher_suites = vec!["FOO".to_owned()]);
        assert!(unknown.starts_with("unexpected TLS cipher suite \"FOO\""), "{unknown}");
    }

    #[test]
    fn versions_are_parsed_as_in_flags() {
        assert_eq!(Version::parse("TLS1.2").unwrap(), Version::Tls12);
        assert_eq!(
            Version::parse("TLS1.1").unwrap_err().to_string(),
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
        );
    }
}
