//! Verifies certificates with etcd's rules: a trusted chain, no revoked serial number, an allowed name.
//!
//! [`Trusted`] checks the chain; this module checks the rest.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as Rustls, OtherError, SignatureScheme,
};

use crate::certificate::{Names, Usage, is_valid_for};
use crate::compatible::Compatible;
use crate::error::Result;
use crate::load::{Revoked, trimmed};
use crate::settings::Settings;
use crate::trusted::Trusted;

/// Why a certificate with a valid chain was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub(crate) String);

impl From<Refusal> for Rustls {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(refusal))))
    }
}

thread_local! {
    /// The serial number of the certificate that was found revoked last. rustls tells a client so only if the
    /// error is [`CertificateError::Revoked`], which has no room for the number. The log takes it from here,
    /// in the same poll of the handshake.
    static REVOKED: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The serial number of the certificate for which this thread has just returned
/// [`CertificateError::Revoked`].
pub(crate) fn revoked_serial() -> String {
    REVOKED.take()
}

/// The checks after the chain.
#[derive(Debug, Default)]
struct Rules {
    revoked: Revoked,
    cns: Vec<String>,
    hostnames: Vec<String>,
}

impl Rules {
    fn new(settings: &Settings) -> Result<Self> {
        let revoked = match &settings.crl_file {
            Some(path) => Revoked::read(path)?,
            None => Revoked::default(),
        };
        let (cns, hostnames) = (settings.allowed_cns.clone(), settings.allowed_hostnames.clone());
        Ok(Self { revoked, cns, hostnames })
    }

    fn check(&self, certificate: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Rustls> {
        let names = Names::of(certificate)?;
        self.check_serial(&names.serial)?;
        for other in others {
            self.check_serial(&Names::of(other)?.serial)?;
        }
        let allowed = if !self.cns.is_empty() {
            self.cns.contains(&names.common_name)
        } else if !self.hostnames.is_empty() {
            self.hostnames.iter().any(|host| is_valid_for(certificate, host))
        } else {
            true
        };
        match allowed {
            true => Ok(()),
            false => Err(Refusal("client certificate authentication failed".to_owned()).into()),
        }
    }

    fn check_serial(&self, serial: &[u8]) -> Result<(), Rustls> {
        if !self.revoked.contains(serial) {
            return Ok(());
        }
        let hex: String = trimmed(serial).iter().map(|byte| format!("{byte:02x}")).collect();
        REVOKED.set(hex);
        Err(Rustls::InvalidCertificate(CertificateError::Revoked))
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
        Ok(Self { hints: trusted.names(), trusted, rules: Rules::new(settings)? })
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
    trusted: Trusted,
    rules: Rules,
}

impl ServerVerifier {
    pub(crate) fn new(settings: &Settings, provider: &CryptoProvider) -> Result<Self> {
        let trusted = Trusted::read(settings.trusted_ca_file.as_deref(), provider)?;
        // As in etcd, revocation lists only apply to client certificates.
        let (cns, hostnames) = (settings.allowed_cns.clone(), settings.allowed_hostnames.clone());
        Ok(Self { trusted, rules: Rules { revoked: Revoked::default(), cns, hostnames } })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Rustls> {
        self.trusted.verify(certificate, others, Usage::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(&Compatible::of(certificate).der)?, name)?;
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

/// Accepts the certificate of any server. The server must still own its key, if we can check the signature.
/// The self-signed certificates of etcd have P-521 keys, whose signatures we cannot check, and must be
/// accepted.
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
        match signed.scheme {
            SignatureScheme::ECDSA_NISTP521_SHA512 => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls12_signature(
                message,
                &Compatible::of(certificate).der,
                signed,
                &self.0.signature_verification_algorithms,
            ),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Rustls> {
        match signed.scheme {
            SignatureScheme::ECDSA_NISTP521_SHA512 => Ok(HandshakeSignatureValid::assertion()),
            _ => verify_tls13_signature(
                message,
                &Compatible::of(certificate).der,
                signed,
                &self.0.signature_verification_algorithms,
            ),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.0.signature_verification_algorithms.supported_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }
}
