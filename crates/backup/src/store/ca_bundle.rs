//! Trusts the certificates in `AWS_CA_BUNDLE`, in addition to the system's CAs, and follows their renewal.
//!
//! rustls refuses a server that presents the certificate of a CA, even a trusted one. But `openssl req -x509` creates
//! such certificates, so these servers are verified as the members of a cluster are.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{Certificate, ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use reqwest::{NoProxy, Proxy};

use super::responses::CheckedClient;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The default has only the certificates of the system.
#[derive(Clone, Debug, Default)]
pub(super) struct CaBundle {
    path: Option<String>,
    text: Vec<u8>,
    certificates: Vec<Certificate>,
}

impl CaBundle {
    pub(super) fn from_env() -> Result<Self, String> {
        let path = std::env::var("AWS_CA_BUNDLE").unwrap_or_default().trim().to_owned();
        if path.is_empty() {
            return Ok(Self::default());
        }
        if path.contains("-----") {
            return Err("AWS_CA_BUNDLE must name a file, but has text in PEM format".to_owned());
        }
        let text =
            std::fs::read(&path).map_err(|error| format!("AWS_CA_BUNDLE: cannot read {path}: {error}"))?;
        Self::parse(&path, text)
            .ok_or_else(|| format!("AWS_CA_BUNDLE: {path} has no certificate in PEM format"))
    }

    fn parse(path: &str, text: Vec<u8>) -> Option<Self> {
        let certificates = Certificate::from_pem_bundle(tls::key_text(&text).as_bytes()).ok()?;
        (!certificates.is_empty()).then(|| Self { path: Some(path.to_owned()), text, certificates })
    }

    /// The file's new contents. A file that is missing or unusable may be in the middle of its renewal.
    fn changed(&self) -> Option<Self> {
        let path = self.path.as_ref()?;
        Self::parse(path, std::fs::read(path).ok().filter(|text| *text != self.text)?)
    }
}

impl HttpConnector for CaBundle {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = BundleClient::new(self.clone(), options.clone())?;
        let renewing = HttpClient::new(RenewingClient(Mutex::new(Arc::new(client))));
        Ok(HttpClient::new(CheckedClient(renewing)))
    }
}

/// Replaces its client when the file changes. It also does so after a certificate was rejected, because a new client reads
/// the certificates of the system again.
#[derive(Debug)]
struct RenewingClient(Mutex<Arc<BundleClient>>);

impl RenewingClient {
    /// Keeps the old client if rustls rejects the bundle.
    fn renew(&self, bundle: CaBundle) {
        let mut current = self.0.lock();
        if let Ok(client) = BundleClient::new(bundle, current.options.clone()) {
            *current = Arc::new(client);
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let changed = self.0.lock().bundle.changed();
        if let Some(bundle) = changed {
            self.renew(bundle);
        }
        let client = Arc::clone(&self.0.lock());
        let response = client.send(request).await;
        if response.as_ref().is_err_and(|error| has_cause(error, "InvalidCertificate")) {
            self.renew(client.bundle.clone());
        }
        response
    }
}

/// The cause is inside an `io::Error`, whose `source` skips it.
fn has_cause(error: &HttpError, name: &str) -> bool {
    format!("{error:?}").contains(name)
}

/// The client for one host: object_store connects once for the bucket, and once for each source of credentials.
#[derive(Debug)]
struct BundleClient {
    bundle: CaBundle,
    options: ClientOptions,
    usual: HttpClient,
    /// Replaces `usual` once the host has presented a trusted certificate of a CA.
    self_signed: OnceLock<HttpClient>,
}

impl BundleClient {
    fn new(bundle: CaBundle, options: ClientOptions) -> object_store::Result<Self> {
        let trusting =
            bundle.certificates.iter().cloned().fold(options.clone(), ClientOptions::with_root_certificate);
        let usual = ReqwestConnector::default().connect(&trusting)?;
        Ok(Self { bundle, options, usual, self_signed: OnceLock::new() })
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(client) = self.self_signed.get() {
            return client.execute(request).await;
        }
        match self.usual.execute(request.clone()).await {
            Err(error) if has_cause(&error, "CaUsedAsEndEntity") => {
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
            tls::Settings { trusted_ca_file: Some(self.bundle.path.clone()?.into()), ..Default::default() };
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

impl HttpService for RenewingClient {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        Box::pin(self.send(request))
    }
}
