//! Which name of a client certificate is the user.

use std::sync::Arc;

use config::Config;
use http::Extensions;

use super::GrpcServer;
use crate::transport::{CertificateUri, CommonName};

/// The logins by certificate that etcd lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CertificateLogin {
    pub(crate) over_json: bool,
    by_uri: bool,
}

impl CertificateLogin {
    pub(crate) fn new(config: &Config) -> Self {
        let over_json = config.json_cert_auth;
        let by_uri = config.client_cert_user_by_uri;
        if (over_json || by_uri) && !config.client_tls.settings.client_cert_auth {
            tracing::warn!(
                "--json-cert-auth and --client-cert-user have no effect without --client-cert-auth"
            );
        }
        Self { over_json, by_uri }
    }
}

impl GrpcServer {
    /// The user that the certificate of a request names.
    pub(crate) fn certificate_user<'a>(&self, extensions: &'a Extensions) -> Option<&'a Arc<str>> {
        if self.certificate_login.by_uri
            && let Some(CertificateUri(uri)) = extensions.get()
            && self.member.users.rules().user(uri).is_some()
        {
            return Some(uri);
        }
        extensions.get().map(|CommonName(name)| name)
    }

    /// The name of the certificate in the audit log.
    pub(super) fn certificate_name<'a>(&self, extensions: &'a Extensions) -> Option<&'a Arc<str>> {
        self.certificate_user(extensions).or_else(|| extensions.get().map(|CertificateUri(uri)| uri))
    }
}
