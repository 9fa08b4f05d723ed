//! The settings of a standby.

use std::fmt;
use std::path::PathBuf;

use client::{ConnectOptions, TlsOptions};

use super::url::Url;
use crate::error::{Error, Result};

/// The source of a standby, and the credentials with which this member calls a source.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct StandbyOptions {
    /// The client URLs of the source. They count only when the cluster is bootstrapped.
    pub of: Vec<String>,
    /// The CA certificates that verify the source.
    pub cacert: Option<PathBuf>,
    /// The client certificate for the source.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
    /// A user of the source with the role root, or `user:password`; empty for none.
    pub user: String,
    /// The password, if it is not in `user`.
    pub password: String,
}

/// Shows no field, since the user and an unchecked URL may include a password.
impl fmt::Debug for StandbyOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StandbyOptions").finish_non_exhaustive()
    }
}

impl StandbyOptions {
    pub(super) fn check(&self) -> Result<()> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(Error::config("--standby-cert and --standby-key must be given together"));
        }
        if self.user.is_empty() && !self.password.is_empty() {
            return Err(Error::config("--standby-password requires --standby-user"));
        }
        self.urls(&self.of).map(drop).map_err(|why| Error::Config(format!("--standby-of: {why}")))
    }

    /// Completes endpoints as `--endpoints` of a client takes them. Without a scheme they use TLS if there are TLS files.
    pub fn urls(&self, endpoints: &[String]) -> Result<Vec<String>> {
        let scheme = if self.has_tls() { "https" } else { "http" };
        // A password may have a comma. No error quotes a URL, because an invalid one may have a secret anywhere.
        if endpoints.iter().any(|list| list.contains('@')) {
            return Err(Error::config("a URL must not contain a user; set --standby-user"));
        }
        let mut urls = Vec::new();
        let endpoints = endpoints.iter().flat_map(|list| list.split(','));
        let endpoints = endpoints.map(|one| one.trim().trim_end_matches('/')).filter(|one| !one.is_empty());
        for (number, endpoint) in (1..).zip(endpoints) {
            let has_scheme =
                endpoint.contains("://") || endpoint.starts_with("unix:") || endpoint.starts_with("unixs:");
            let url =
                Url::parse(&if has_scheme { endpoint.to_owned() } else { format!("{scheme}://{endpoint}") });
            let url = url.ok().filter(|_| !endpoint.contains(['?', '#'])).ok_or_else(|| {
                Error::Config(format!(
                    "URL {number} must have the form host:port, without a path or a query, and no other scheme than \
                     http, https, unix or unixs"
                ))
            })?;
            if !urls.contains(&url.to_string()) {
                urls.push(url.to_string());
            }
        }
        Ok(urls)
    }

    fn has_tls(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some()
    }

    /// The options of a client of the source, without endpoints.
    pub fn client(&self) -> ConnectOptions {
        let mut options = ConnectOptions::default();
        if self.has_tls() {
            let mut tls = self.cacert.iter().fold(TlsOptions::new(), TlsOptions::ca_file);
            if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
                tls = tls.certificate_files(cert, key);
            }
            options = options.tls(tls);
        }
        if !self.user.is_empty() {
            let (name, password) = self.user.split_once(':').unwrap_or((&self.user, &self.password));
            options = options.user(name, password);
        }
        options
    }

    /// The TLS settings for plain HTTP requests to the source.
    pub fn tls(&self) -> tls::Settings {
        let trusted_ca_file = self.cacert.clone();
        let cert_file = self.cert.clone();
        let key_file = self.key.clone();
        tls::Settings { trusted_ca_file, cert_file, key_file, ..tls::Settings::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_taken_as_people_write_them() {
        let typed = [" a:1, http://b:2/ ,".to_owned(), "HTTP://b:2".to_owned()];
        assert_eq!(StandbyOptions::default().urls(&typed).unwrap(), ["http://a:1", "http://b:2"]);
        let with_tls = StandbyOptions { cacert: Some("ca".into()), ..StandbyOptions::default() };
        assert_eq!(with_tls.urls(&typed).unwrap(), ["https://a:1", "http://b:2"]);
        for (wrong, cause) in [
            ("a", "host:port"),
            ("ftp://a:1", "scheme"),
            ("http://root:hidden@a:1", "--standby-user"),
            ("http://root:hidden,more@a:1", "--standby-user"),
            ("a:1,http://root:hidden", "URL 2"),
            ("http://a:1/hidden", "path"),
            ("http://a:1?token=hidden", "query"),
            ("http://a?token=hidden:1", "query"),
        ] {
            let error = with_tls.urls(&[wrong.to_owned()]).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hidden"), "{error}");
        }
    }
}
