//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`.
//!
//! They protect against eavesdropping but prove no identity, so they are not verified. The key is ECDSA
//! P-256, while etcd uses P-521: every client supports P-256.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};

use crate::error::{Error, Result};
use crate::settings::Settings;

const DAYS_PER_YEAR: u64 = 365;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns settings with the certificate `dir/cert.pem` and its key `dir/key.pem`. If both files exist they
/// are used, whatever their age. Otherwise they are created for these hosts, with this validity in years.
///
/// # Errors
/// The validity is zero, or the files cannot be written.
pub fn self_signed(dir: &Path, hosts: &[String], years: u32) -> Result<Settings> {
    if years == 0 {
        return Err(Error::settings("selfSignedCertValidity is invalid,it should be greater than 0"));
    }
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    if !(cert.exists() && key.exists()) {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::File { path, source }
        };
        // Only the user of the member may access its data directory.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed(dir))?;
        let (cert_pem, key_pem) = make(hosts, years)
            .map_err(|error| Error::settings(format!("cannot create a certificate: {error}")))?;
        durable::write(&cert, cert_pem.as_bytes(), 0o644).map_err(failed(&cert))?;
        durable::write(&key, key_pem.as_bytes(), 0o600).map_err(failed(&key))?;
        tracing::info!(cert = %cert.display(), key = %key.display(), "created cert and key files");
    }
    Ok(Settings { cert_file: Some(cert), key_file: Some(key), self_signed: true, ..Settings::default() })
}

fn make(hosts: &[String], years: u32) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    let now = SystemTime::now();
    let days = DAYS_PER_YEAR.saturating_mul(u64::from(years));
    let validity = Duration::from_secs(days.saturating_mul(DAY.as_secs()));
    params.not_before = now.into();
    params.not_after = now.checked_add(validity).unwrap_or(now + 100 * 365 * DAY).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_certificate_is_created_once_and_reused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("fixtures/client");
        let settings = self_signed(&dir, &["127.0.0.1".to_owned(), "localhost".to_owned()], 1).unwrap();
        let mode = |path: &Option<std::path::PathBuf>| {
            fs::metadata(path.as_ref().unwrap()).unwrap().permissions().mode() & 0o777
        };
        assert_eq!((mode(&settings.cert_file), mode(&settings.key_file)), (0o644, 0o600));
        assert_eq!(mode(&dir.parent().map(Path::to_owned)), 0o700);
        let first = fs::read(dir.join("cert.pem")).unwrap();
        self_signed(&dir, &["10.0.0.1".to_owned()], 1).unwrap();
        assert_eq!(fs::read(dir.join("cert.pem")).unwrap(), first);
    }

    #[test]
    fn a_validity_of_zero_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let refused = self_signed(dir.path(), &[], 0).unwrap_err().to_string();
        assert_eq!(refused, "selfSignedCertValidity is invalid,it should be greater than 0");
    }
}
