//! Verifies certificates with etcd's rules: a trusted chain, no revoked serial number, an allowed name.
//!
//! [`Trusted`] checks the chain; this module checks the rest.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as Rustls, OtherError, SignatureScheme,
};

use crate::certificate::{Names, Usage};
use crate::compatible::Compatible;
use crate::error::Result;
use crate::host;
use crate::load::Input;
use crate::revocation::Revocations;
use crate::settings::Settings;
use crate::trusted::Trusted;
use crate::validity::Validity;

/// A refusal for which rustls has no kind of error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub(crate) String);

impl From<Refusal> for Rustls {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refusal))))
    }
}

thread_local! {
    /// The text of the last refusal. rustls chooses the alert by the kind of [`CertificateError`], and the kinds
    /// with the right alerts have no room for a text. The log takes it from here, in the same poll of the handshake.
    static REASON: RefCell<String> = const { RefCell::new(String::new()) };
    /// The subject of the last client certificate that was refused, which reaches the log in the same way.
    static SUBJECT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Refuses a certificate with the alert of `error`: `Revoked`, or `NotValidForName` for `bad certificate`.
fn refuse(error: CertificateError, reason: String) -> Rustls {
    REASON.set(reason);
    Rustls::InvalidCertificate(error)
}

/// The reason for which this thread has just refused a certificate.
pub(crate) fn reason() -> String {
    REASON.take()
}

/// The subject of the client certificate that this thread has just refused; empty if it has none that can be read.
pub(crate) fn subject() -> String {
    SUBJECT.take()
}

/// The checks after the chain.
#[derive(Debug)]
struct Rules {
    revocations: Option<Arc<Revocations>>,
    cns: Vec<String>,
    hostnames: Vec<String>,
}

impl Rules {
    fn new(settings: &Settings, revocations: Option<Arc<Revocations>>) -> Self {
        Self { revocations, cns: settings.allowed_cns.clone(), hostnames: settings.allowed_hostnames.clone() }
    }

    fn check(&self, certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Rustls> {
        let names = Names::of(certificate)?;
        if let Some(revocations) = &self.revocations
            && let Some(reason) = revocations.refusal(std::iter::once(certificate).chain(others))?
        {
            return Err(refuse(CertificateError::Revoked, reason));
        }
        let allowed = if !self.cns.is_empty() {
            self.cns.contains(&names.common_name)
        } else if !self.hostnames.is_empty() {
            self.hostnames.iter().any(|allowed| host::check(&names, allowed).is_ok())
        } else {
            true
        };
        match allowed {
            true => Ok(()),
            false => Err(refuse(
                CertificateError::NotValidForName,
                "client certificate authentication failed".to_owned(),
            )),
        }
    }
}

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trusted: Arc<Trusted>,
    hints: Vec<DistinguishedName>,
    rules: Rules,
}

impl ClientVerifier {
    pub(crate) fn new(
        settings: &Settings,
        provider: &CryptoProvider,
        revocations: Option<Arc<Revocations>>,
    ) -> Result<Self> {
        let trusted = Trusted::read(settings.trusted_ca_file.as_deref().map(Input::File), provider)?;
        Ok(Self {
            hints: trusted.names(),
            trusted: Arc::new(trusted),
            rules: Rules::new(settings, revocations),
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Rustls> {
        let trusted = self.trusted.verify(certificate, others, Usage::Client, now);
        trusted.and_then(|()| self.rules.check(certificate, others)).inspect_err(|_| {
            SUBJECT.set(Validity::parse(certificate).map(|parsed| parsed.subject).unwrap_or_default());
        })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        verify_tls12_signature(message, &Compatible::of(certificate).der, signed, &self.trusted.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        verify_tls13_signature(message, &Compatible::of(certificate).der, signed, &self.trusted.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.algorithms.supported_schemes()
    }
}

/// Verifies the certificates of servers.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trusted: Arc<Trusted>,
    rules: Arc<Rules>,
    /// The host that was dialed. The name that rustls passes cannot hold every host that Go accepts.
    host: String,
}

impl ServerVerifier {
    pub(crate) fn new(
        settings: &Settings,
        cas: Option<Input<'_>>,
        provider: &CryptoProvider,
        revocations: Option<Arc<Revocations>>,
    ) -> Result<Self> {
        let trusted = Trusted::read(cas, provider)?;
        // etcd checks no server for revocation. But a member that is dialed gets the log, and can call back in a tunnel.
        let rules = Rules::new(settings, revocations);
        Ok(Self { trusted: Arc::new(trusted), rules: Arc::new(rules), host: String::new() })
    }

    /// The verifier for a connection to this host. Without a host, no certificate is valid.
    pub(crate) fn for_host(&self, host: &str) -> Self {
        Self { trusted: Arc::clone(&self.trusted), rules: Arc::clone(&self.rules), host: host.to_owned() }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Rustls> {
        self.trusted.verify(certificate, others, Usage::Server, now)?;
        host::check(&Names::of(certificate)?, &self.host).map_err(|reason| {
            refuse(CertificateError::NotValidForName, format!("tls: failed to verify certificate: {reason}"))
        })?;
        self.rules.check(certificate, others)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        verify_tls12_signature(message, &Compatible::of(certificate).der, signed, &self.trusted.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        verify_tls13_signature(message, &Compatible::of(certificate).der, signed, &self.trusted.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trusted.algorithms.supported_schemes()
    }
}

/// Accepts the certificate of any server. The server must still own its key.
pub(crate) struct AcceptAnyServer(pub(crate) Arc<CryptoProvider>);

impl fmt::Debug for AcceptAnyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AcceptAnyServer")
    }
}

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Rustls> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, &Compatible::of(certificate).der, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, &Compatible::of(certificate).der, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
