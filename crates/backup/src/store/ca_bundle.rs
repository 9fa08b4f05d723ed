//! Trusts the certificates in `AWS_CA_BUNDLE`, beside those of the system.
//!
//! rustls refuses a server that presents the certificate of a CA, even a trusted one. But `openssl req -x509` creates
//! such certificates, so these servers are verified as the members of a cluster are.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{Certificate, ClientConfigKey, ClientOptions};
use reqwest::{NoProxy, Proxy};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct CaBundle {
    path: String,
    certificates: Vec<Certificate>,
}

impl CaBundle {
    pub(super) fn from_env() -> Result<Option<Self>, String> {
        let path = std::env::var("AWS_CA_BUNDLE").unwrap_or_default().trim().to_owned();
        if path.is_empty() {
            return Ok(None);
        }
        let text =
            std::fs::read(&path).map_err(|error| format!("AWS_CA_BUNDLE: cannot read {path}: {error}"))?;
        match Certificate::from_pem_bundle(tls::key_text(&text).as_bytes()) {
            Ok(certificates) if !certificates.is_empty() => Ok(Some(Self { path, certificates })),
            _ => Err(format!("AWS_CA_BUNDLE: {path} has no certificate in PEM format")),
        }
    }
}

impl HttpConnector for CaBundle {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options =
            self.certificates.iter().cloned().fold(options.clone(), ClientOptions::with_root_certificate);
        let usual = ReqwestConnector::default().connect(&options)?;
        Ok(HttpClient::new(BundleClient {
            path: self.path.clone(),
            options,
            usual,
            self_signed: OnceLock::new(),
        }))
    }
}

/// The client for one host: object_store connects once for the bucket, and once for each source of credentials.
#[derive(Debug)]
struct BundleClient {
    path: String,
    options: ClientOptions,
    usual: HttpClient,
    /// Replaces `usual` once the host has presented a trusted certificate of a CA.
    self_signed: OnceLock<HttpClient>,
}

impl BundleClient {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(client) = self.self_signed.get() {
            return client.execute(request).await;
        }
        match self.usual.execute(request.clone()).await {
            // The cause is inside an `io::Error`, whose `source` skips it.
            Err(error) if format!("{error:?}").contains("CaUsedAsEndEntity") => {
                let client = request.uri().host().and_then(|host| self.client_for(host)).ok_or(error)?;
                let response = client.execute(request).await?;
                drop(self.self_signed.set(client));
                Ok(response)
            }
            result => result,
        }
    }

    fn client_for(&self, host: &str) -> Option<HttpClient> {
        let settings =
            tls::Settings { trusted_ca_file: Some(self.path.clone().into()), ..Default::default() };
        let config = tls::Connector::http1(settings).ok()?.config_for(host);
        let mut builder = reqwest::Client::builder().tls_backend_preconfigured(config).https_only(true);
        if let Some(url) = self.options.get_config_value(&ClientConfigKey::ProxyUrl) {
            let excludes = self.options.get_config_value(&ClientConfigKey::ProxyExcludes);
            builder = builder
                .proxy(Proxy::all(url).ok()?.no_proxy(excludes.as_deref().and_then(NoProxy::from_string)));
        }
        builder.connect_timeout(CONNECT_TIMEOUT).build().ok().map(HttpClient::new)
    }
}

impl HttpService for BundleClient {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        Box::pin(self.send(request))
    }
}
