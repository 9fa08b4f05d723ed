//! The TLS settings of a member, for client and peer connections.

use tls::{Settings, Side};

use crate::error::{Error, Result};

/// The TLS settings for client connections.
#[derive(Clone, Debug, Default)]
pub struct ClientTls {
    /// The certificates, keys and verification rules.
    pub settings: Settings,
    /// Whether to generate a certificate if none is given.
    pub auto: bool,
}

/// The TLS settings for connections between members. Each member is both server and client.
#[derive(Clone, Debug, Default)]
pub struct PeerTls {
    /// The certificates, keys and verification rules.
    pub settings: Settings,
    /// Whether to generate a certificate if none is given.
    pub auto: bool,
    /// Whether to accept the certificate of another member regardless of the addresses and names in it.
    pub skip_san_verification: bool,
}

impl ClientTls {
    pub(super) fn check(&self) -> Result<()> {
        Ok(self.settings.check()?)
    }
}

impl PeerTls {
    pub(super) fn check(&self) -> Result<()> {
        self.settings.check()?;
        // etcd ignores the verification rules in this case without a warning.
        if self.auto && self.settings.is_empty() && self.settings.verifies_clients() {
            return Err(Error::config(
                "--peer-auto-tls generates certificates that other members cannot verify; it cannot be combined with \
                 --peer-client-cert-auth or --peer-trusted-ca-file",
            ));
        }
        Ok(())
    }

    /// The rules by which the peer port verifies certificates.
    pub fn side(&self) -> Side {
        Side::Peer { skip_san_verification: self.skip_san_verification }
    }
}
