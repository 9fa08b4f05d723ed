//! Creates a member's TLS acceptors for its listeners and its dialler to other members.
//!
//! The URLs decide which connections use TLS; certificates only make it possible. If URLs and certificates do
//! not match, the member logs a warning or fails to start, with etcd's texts.
//!
//! A connection in either direction lets two members work together, so both ends check the CA, the allowed names and
//! the revocation list. The accepting member presents its `--peer-cert-file`, so revoking only its
//! `--peer-client-cert-file` does not lock it out. The accepting member is not verified if its URL is `http://`, or if
//! the connecting member uses `--peer-auto-tls`.

use std::path::Path;
use std::sync::Arc;

use config::Config;
use config::url::Url;
use diagnosis::Certificate;
use tls::{Acceptor, Settings, Side, self_signed};

use crate::error::{Error, Result};
use crate::transport::dial::Dialler;

/// The TLS objects of a member. An acceptor is `None` if it has no certificate.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    pub(crate) client: Option<Arc<Acceptor>>,
    pub(crate) peer: Option<Arc<Acceptor>>,
    pub(crate) dial: Arc<Dialler>,
    /// Whether other members check the dates of the peer certificates.
    is_peer_verified: bool,
}

impl Security {
    /// Reads all certificates and keys, and generates the self-signed ones.
    ///
    /// # Errors
    /// A file is missing or invalid, or a URL requires TLS without a certificate.
    pub(crate) fn prepare(config: &Config) -> Result<Self> {
        let years = config.self_signed_cert_validity;
        let client = &config.client_tls;
        let peer = &config.peer_tls;
        let peer_urls = parsed(&config.listen_peer_urls)?;
        let peer_settings = match peer.auto {
            true => automatic("peer", &peer.settings, &peer_urls, &config.data_dir, years)?,
            false => peer.settings.clone(),
        };
        let mut client_urls = parsed(&config.listen_client_urls)?;
        if !config.listen_client_http_urls.is_empty() {
            client_urls.extend(parsed(&config.listen_client_http_urls)?);
        }
        let client_settings = match client.auto {
            true => automatic("client", &client.settings, &client_urls, &config.data_dir, years)?,
            false => client.settings.clone(),
        };
        check_peer_urls(&peer_urls, &peer_settings)?;
        check_client_urls(&client_urls, &client_settings)?;
        let mut dialled = peer_settings.clone();
        if !config.discovery.srv.is_empty() && dialled.trusted_ca_file.is_none() {
            // Members found by DNS discovery have certificates for the discovery domain.
            dialled.server_name = Some(config.discovery.srv.clone());
        }
        let metrics_urls = match config.listen_metrics_urls.is_empty() {
            true => Vec::new(),
            false => parsed(&config.listen_metrics_urls)?,
        };
        let needs_client_tls = client_urls.iter().chain(&metrics_urls).any(|url| url.scheme().is_tls());
        Ok(Self {
            peer: acceptor("starting with peer TLS", &peer_settings, peer.side())?,
            // As etcd, a member without https:// URLs for clients does not read their certificates.
            client: match needs_client_tls {
                true => acceptor("starting with client TLS", &client_settings, Side::Client)?,
                false => None,
            },
            dial: Arc::new(Dialler::new(dialled)?),
            is_peer_verified: !peer_settings.self_signed && peer_urls.iter().any(|url| url.scheme().is_tls()),
        })
    }

    /// The certificates in use. Like a handshake, this reloads changed files.
    pub(crate) fn certificates(&self) -> Vec<Certificate> {
        let of = |acceptor: &Option<Arc<Acceptor>>| {
            acceptor.as_deref().map(Acceptor::validities).unwrap_or_default()
        };
        let mut all = Certificate::list(of(&self.client), "--cert-file", "--trusted-ca-file");
        if self.is_peer_verified {
            all.extend(Certificate::list(of(&self.peer), "--peer-cert-file", "--peer-trusted-ca-file"));
            all.extend(Certificate::list(self.dial.validities(), "--peer-client-cert-file", ""));
        }
        all
    }

    /// The certificates of the connected clients, in the order of their expiry.
    pub(crate) fn client_validities(&self) -> Vec<tls::Validity> {
        self.client.as_deref().map(Acceptor::client_validities).unwrap_or_default()
    }

    /// Why changed files are not in use. They would stop the next start.
    pub(crate) fn reload_errors(&self) -> Vec<String> {
        let acceptors = [&self.client, &self.peer].into_iter().flatten();
        let mut errors: Vec<_> = acceptors.filter_map(|acceptor| acceptor.reload_error()).collect();
        errors.extend(self.dial.reload_error());
        errors.dedup();
        errors
    }
}

fn parsed(urls: &[String]) -> Result<Vec<Url>> {
    Ok(Url::parse_list(urls.iter().map(String::as_str))?)
}

/// Returns the given settings if they have a certificate. Otherwise generates a self-signed certificate for
/// the hosts in the URLs.
fn automatic(side: &str, given: &Settings, urls: &[Url], data_dir: &Path, years: u32) -> Result<Settings> {
    if !given.is_empty() {
        tracing::warn!("ignoring {side} auto TLS since certs given");
        return Ok(given.clone());
    }
    tracing::warn!("automatically generate certificates");
    let mut hosts: Vec<String> = urls.iter().map(|url| url.host().to_owned()).collect();
    hosts.retain(|host| !host.is_empty());
    hosts.sort();
    hosts.dedup();
    let made = self_signed(&data_dir.join("fixtures").join(side), &hosts, years)
        .map_err(|error| Error::config(format!("failed to get {side} self-signed certs: {error}")))?;
    Ok(Settings {
        cert_file: made.cert_file,
        key_file: made.key_file,
        self_signed: made.self_signed,
        ..given.clone()
    })
}

fn acceptor(starting: &str, settings: &Settings, side: Side) -> Result<Option<Arc<Acceptor>>> {
    if settings.is_empty() {
        return Ok(None);
    }
    let cipher_suites = settings.cipher_suites.join(",");
    tracing::info!(tls_info = settings.to_string(), cipher_suites, "{starting}");
    Ok(Some(Arc::new(Acceptor::new(settings.clone(), side)?)))
}

fn check_peer_urls(urls: &[Url], settings: &Settings) -> Result<()> {
    for url in urls {
        let peer_url = url.as_str();
        if url.scheme().is_tls() {
            if settings.is_empty() {
                let address = format!("{}:{}", url.host(), url.port());
                return Err(Error::config(format!(
                    "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
                )));
            }
            continue;
        }
        if !settings.is_empty() {
            tracing::warn!(
                peer_url,
                "scheme is HTTP while key and cert files are present; ignoring key and cert files"
            );
        }
        if settings.client_cert_auth {
            tracing::warn!(
                peer_url,
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    Ok(())
}

fn check_client_urls(urls: &[Url], settings: &Settings) -> Result<()> {
    for url in urls {
        let client_url = url.as_str();
        if url.scheme().is_tls() {
            if settings.is_empty() {
                return Err(Error::config(format!(
                    "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
                )));
            }
            continue;
        }
        if !settings.is_empty() {
            tracing::warn!(
                client_url,
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
        if settings.client_cert_auth {
            tracing::warn!(
                client_url,
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(edit: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        edit(&mut config);
        Security::prepare(&config).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn urls_with_tls_require_a_certificate() {
        assert_eq!(refusal(|_| {}), "");
        assert_eq!(
            refusal(|c| c.listen_client_urls = vec!["https://127.0.0.1:1".to_owned()]),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with \
             HTTPS scheme"
        );
        assert_eq!(
            refusal(|c| c.listen_peer_urls = vec!["https://127.0.0.1:1".to_owned()]),
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented"
        );
    }

    /// As in etcd, certificate flags have no effect on `http://` URLs, so their files need not exist.
    #[test]
    fn certificates_for_clients_are_only_read_for_urls_with_tls() {
        let with_certificate = |c: &mut Config| {
            c.client_tls.settings.cert_file = Some("/none".into());
            c.client_tls.settings.key_file = Some("/none".into());
        };
        assert_eq!(refusal(with_certificate), "");
        let with_tls = || vec!["https://127.0.0.1:1".to_owned()];
        let refused = refusal(|c| {
            with_certificate(c);
            c.listen_client_urls = with_tls();
        });
        assert_eq!(refused, "open /none: no such file or directory");
        let refused = refusal(|c| {
            with_certificate(c);
            c.listen_metrics_urls = with_tls();
        });
        assert_eq!(refused, "open /none: no such file or directory");
    }

    #[test]
    fn auto_tls_generates_certificates_in_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let config = |years| {
            let mut config = Config {
                data_dir: dir.path().to_owned(),
                listen_client_urls: vec!["https://127.0.0.1:0".to_owned()],
                listen_peer_urls: vec!["https://127.0.0.1:0".to_owned()],
                self_signed_cert_validity: years,
                ..Config::default()
            };
            config.client_tls.auto = true;
            config.peer_tls.auto = true;
            config
        };
        assert_eq!(
            Security::prepare(&config(0)).unwrap_err().to_string(),
            "failed to get peer self-signed certs: selfSignedCertValidity is invalid,it should be greater than 0"
        );
        let security = Security::prepare(&config(1)).unwrap();
        assert!(security.client.is_some() && security.peer.is_some());
        for file in ["fixtures/client/cert.pem", "fixtures/peer/key.pem"] {
            assert!(dir.path().join(file).exists(), "{file}");
        }
    }
}
