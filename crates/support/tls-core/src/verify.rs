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

use crate::certificate::{self, Names, Usage};
use crate::compatible::Compatible;
use crate::error::Result;
use crate::host;
use crate::load::{Revoked, trimmed};
use crate::settings::Settings;
use crate::trusted::Trusted;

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

/// The checks after the chain.
#[derive(Debug)]
struct Rules {
    usage: Usage,
    revoked: Revoked,
    cns: Vec<String>,
    hostnames: Vec<String>,
}

impl Rules {
    fn new(settings: &Settings, usage: Usage) -> Result<Self> {
        let revoked = match settings.revocation_list() {
            Some(path) => Revoked::read(path)?,
            None => Revoked::default(),
        };
        let (cns, hostnames) = (settings.allowed_cns.clone(), settings.allowed_hostnames.clone());
        Ok(Self { usage, revoked, cns, hostnames })
    }

    fn check(&self, certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Rustls> {
        let names = Names::of(certificate)?;
        self.check_serial(certificate)?;
        for other in others {
            self.check_serial(other)?;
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

    fn check_serial(&self, certificate: &CertificateDer<'_>) -> Result<(), Rustls> {
        let certificate = certificate::parse(certificate)?;
        let serial = certificate.raw_serial();
        // etcd compares only the serial number of a client. Servers may have another CA, which uses the same numbers.
        let issuer = (self.usage == Usage::Server).then(|| certificate.issuer().to_string());
        if !self.revoked.contains(issuer.as_deref(), serial) {
            return Ok(());
        }
        let hex: String = trimmed(serial).iter().map(|byte| format!("{byte:02x}")).collect();
        Err(refuse(CertificateError::Revoked, format!("transport: certificate serial {hex} revoked")))
    }
}

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trusted: Trusted,
    hints: Vec<DistinguishedName>,
    rules: Rules,
}

impl ClientVerifier {
    pub(crate) fn new(settings: &Settings, provider: &CryptoProvider) -> Result<Self> {
        let trusted = Trusted::read(settings.trusted_ca_file.as_deref(), provider)?;
        Ok(Self { hints: trusted.names(), trusted, rules: Rules::new(settings, Usage::Client)? })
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
        self.trusted.verify(certificate, others, Usage::Client, now)?;
        self.rules.check(certificate, others)?;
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
    trusted: Arc<Trusted>,
    rules: Arc<Rules>,
    /// The host that was dialed. The name that rustls passes cannot hold every host that Go accepts.
    host: String,
}

impl ServerVerifier {
    pub(crate) fn new(settings: &Settings, provider: &CryptoProvider) -> Result<Self> {
        let trusted = Trusted::read(settings.trusted_ca_file.as_deref(), provider)?;
        // etcd checks no server for revocation. But a member that is dialed gets the log, and can call back in a tunnel.
        let rules = Rules::new(settings, Usage::Server)?;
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
