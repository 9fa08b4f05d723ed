//! When certificates expire.

use std::path::Path;

use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::certificate;
use crate::connector::ClientStream;
use crate::load::{self, Input};

/// The period of a certificate, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validity {
    /// The distinguished name.
    pub subject: String,
    /// The start.
    pub not_before: i64,
    /// The end.
    pub not_after: i64,
    /// Whether it is in the bundle of trusted CAs, and not in the own chain.
    pub is_trusted: bool,
    /// Whether it is a CA that may be unused: it has not issued the own chain, and another CA in its bundle outlives it.
    pub is_spare: bool,
    issuer: String,
}

impl Validity {
    /// The certificates of a chain and of a bundle of trusted CAs. A file that cannot be read has none.
    #[must_use]
    pub fn of_files(chain: Option<&Path>, trusted: Option<&Path>) -> Vec<Self> {
        Self::of(&read(chain), &read(trusted))
    }

    /// The chain that a server has presented.
    #[must_use]
    pub fn of_server<S>(stream: &ClientStream<S>) -> Vec<Self> {
        Self::of(stream.get_ref().1.peer_certificates().unwrap_or_default(), &[])
    }

    fn of(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Vec<Self> {
        let [mut chain, mut trusted] = [chain, trusted]
            .map(|certificates| certificates.iter().filter_map(Self::parse).collect::<Vec<_>>());
        // Of equal subjects, the earliest expiry counts in a chain, and the latest in a bundle.
        chain.sort_by(|a, b| (&a.subject, a.not_after).cmp(&(&b.subject, b.not_after)));
        trusted.sort_by(|a, b| (&a.subject, b.not_after).cmp(&(&b.subject, a.not_after)));
        trusted.dedup_by(|a, b| a.subject == b.subject);
        let last = trusted.iter().map(|ca| ca.not_after).max();
        for ca in &mut trusted {
            ca.is_trusted = true;
            ca.is_spare = Some(ca.not_after) != last && chain.iter().all(|own| own.issuer != ca.subject);
        }
        chain.dedup_by(|a, b| a.subject == b.subject);
        [chain, trusted].concat()
    }

    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let parsed = certificate::parse(der).ok()?;
        Some(Self {
            subject: parsed.subject().to_string(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            is_trusted: false,
            is_spare: false,
            issuer: parsed.issuer().to_string(),
        })
    }
}

fn read(path: Option<&Path>) -> Vec<CertificateDer<'static>> {
    path.and_then(|path| load::certificates(Input::File(path)).ok()).unwrap_or_default()
}

#[cfg(test)]
#[cfg(feature = "server")]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed(name: &str, year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().into()
    }

    #[test]
    fn a_renewed_ca_counts_once_and_an_old_unrelated_one_is_spare() {
        let bundle = [("own", 2030), ("old", 2020), ("own", 2040), ("new", 2050)]
            .map(|(name, year)| self_signed(name, year));
        let found = Validity::of(&bundle[..1], &bundle);
        let year = |one: &Validity| 1970 + one.not_after / (365 * 86_400);
        let found: Vec<_> = found.iter().map(|one| (&*one.subject, year(one), one.is_spare)).collect();
        assert_eq!(
            found,
            [
                ("CN=own", 2030, false),
                ("CN=new", 2050, false),
                ("CN=old", 2020, true),
                ("CN=own", 2040, false)
            ]
        );
    }
}
