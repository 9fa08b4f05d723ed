//! Discovery: how the initial members of a cluster find each other without a list.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::error::{Error, Result};

/// The discovery settings of a new cluster.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    /// The DNS domain whose SRV records list the members; empty for none.
    pub srv: String,
    /// The suffix of the service name in the SRV records, without its dash; empty for none.
    pub srv_name: String,
    /// Another etcd cluster in which the members register.
    pub registry: Registry,
}

/// Another etcd cluster in which the initial members register.
#[derive(Clone)]
pub struct Registry {
    /// The name of the new cluster in the registry. It is also the cluster token.
    pub token: String,
    /// The client URLs of the registry.
    pub endpoints: Vec<String>,
    /// The timeout for connecting.
    pub dial_timeout: Duration,
    /// The timeout of a request.
    pub request_timeout: Duration,
    /// The idle time after which a keepalive ping is sent.
    pub keepalive_time: Duration,
    /// How long to wait for the response to a keepalive ping.
    pub keepalive_timeout: Duration,
    /// Whether to connect without TLS to endpoints that have no scheme.
    pub insecure_transport: bool,
    /// Whether to skip the verification of the registry's certificates.
    pub insecure_skip_tls_verify: bool,
    /// The client certificate for the registry.
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
    /// The CA certificates that verify the registry.
    pub cacert: Option<PathBuf>,
    /// The user name, or `user:password`; empty for no authentication.
    pub user: String,
    /// The password, if it is not in `user`.
    pub password: String,
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            token: String::new(),
            endpoints: Vec::new(),
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            cert: None,
            key: None,
            cacert: None,
            user: String::new(),
            password: String::new(),
        }
    }
}

/// Shows nothing of the registry, since its URLs, token and user may be secret.
impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Discovery {
    /// Whether any discovery method is configured.
    pub fn is_set(&self) -> bool {
        !self.srv.is_empty() || self.registry.is_set()
    }

    /// Validates the settings. `listed` tells whether there is also a list of members.
    pub(super) fn check(&self, listed: bool) -> Result<()> {
        let ways = [listed, !self.srv.is_empty(), self.registry.is_set()];
        if ways.iter().filter(|way| **way).count() > 1 {
            return Err(Error::config(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            ));
        }
        if self.registry.token.is_empty() == self.registry.is_set() {
            return Err(Error::config("both --discovery-token and --discovery-endpoints must be set"));
        }
        if self.registry.endpoints.iter().any(String::is_empty) {
            return Err(Error::config("--discovery-endpoints must not contain empty endpoints"));
        }
        Ok(())
    }
}

impl Registry {
    /// Whether the member finds its cluster through a registry.
    pub fn is_set(&self) -> bool {
        !self.endpoints.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(listed: bool, edit: impl FnOnce(&mut Discovery)) -> String {
        let mut discovery = Discovery::default();
        edit(&mut discovery);
        discovery.check(listed).unwrap_err().to_string()
    }

    #[test]
    fn only_one_discovery_method_is_allowed() {
        assert!(Discovery::default().check(true).is_ok());
        let several = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                       \"discovery-endpoints\" or \"discovery-srv\"";
        assert_eq!(refused(true, |d| d.srv = "example.org".to_owned()), several);
        assert_eq!(refused(true, |d| d.registry.endpoints = vec!["a:1".to_owned()]), several);
    }

    #[test]
    fn registries_require_endpoints_and_a_token() {
        let both = "both --discovery-token and --discovery-endpoints must be set";
        assert_eq!(refused(false, |d| d.registry.endpoints = vec!["a:1".to_owned()]), both);
        assert_eq!(refused(true, |d| d.registry.token = "t".to_owned()), both);
        let empty = |d: &mut Discovery| {
            d.registry.endpoints = vec![String::new(), "a:1".to_owned()];
            d.registry.token = "t".to_owned();
        };
        assert_eq!(refused(false, empty), "--discovery-endpoints must not contain empty endpoints");
    }
}
