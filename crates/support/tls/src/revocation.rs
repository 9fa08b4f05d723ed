//! The revocation list of one side.

use std::sync::Arc;

use tokio_rustls::rustls::Error as Rustls;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::certificate::{self, Usage};
use crate::error::Result;
use crate::load::{Revoked, trimmed};
use crate::reload::Reloaded;
use crate::settings::Settings;

/// The list is reloaded apart from the other files, so a broken key does not delay it.
#[derive(Debug)]
pub(crate) struct Revocations {
    list: Reloaded<Revoked>,
    usage: Usage,
}

/// What a list knows about a certificate.
#[derive(Debug)]
pub(crate) struct Serial {
    issuer: Option<String>,
    number: Vec<u8>,
}

impl Revocations {
    /// Reads the list for certificates with this usage, if the settings have one.
    pub(crate) fn new(settings: &Settings, usage: Usage) -> Result<Option<Arc<Self>>> {
        let Some(path) = settings.revocation_list().cloned() else { return Ok(None) };
        let list = Reloaded::new(vec![path.clone()], move || Revoked::read(&path))?;
        Ok(Some(Arc::new(Self { list, usage })))
    }

    /// Why the current file cannot be used, if so.
    pub(crate) fn reload_error(&self) -> Option<String> {
        self.list.error()
    }

    /// The reason for refusing a chain, if the list has one of its certificates.
    pub(crate) fn refusal<'a>(
        &self,
        chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Option<String>, Rustls> {
        Ok(refusal(&self.list.current(), &self.serials(chain)?))
    }

    /// The list in the current file, or in its last usable state.
    pub(crate) fn current(&self) -> Arc<Revoked> {
        self.list.current()
    }

    pub(crate) fn serials<'a>(
        &self,
        chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Vec<Serial>, Rustls> {
        let serial = |certificate| {
            let certificate = certificate::parse(certificate)?;
            // etcd compares only the serial number of a client. Servers may have another CA, which uses the same numbers.
            let issuer = (self.usage == Usage::Server).then(|| certificate.issuer().to_string());
            Ok(Serial { issuer, number: trimmed(certificate.raw_serial()) })
        };
        chain.into_iter().map(serial).collect()
    }
}

/// The reason for refusing a chain, if the list has one of its certificates.
pub(crate) fn refusal(list: &Revoked, chain: &[Serial]) -> Option<String> {
    let revoked = chain.iter().find(|serial| list.contains(serial.issuer.as_deref(), &serial.number))?;
    let hex: String = revoked.number.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("transport: certificate serial {hex} revoked"))
}
