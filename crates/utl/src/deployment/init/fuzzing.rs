//! The part of the fuzz target that needs the private types of `init`.

use ctl::flags;

use super::authority::CertificateAuthority;
use super::certificate::{self, StoredCertificate};
use super::env_file::{check, checksums, merge};
use super::host_address::HostAddress;
use super::plan::ClusterPlan;
use super::request::InitRequest;

/// Reads the bytes as a command line with one argument per line, a CA with its key, a plan, and a file of variables.
pub(crate) fn decode_arguments_and_files(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    let parsed = flags::parse(&super::COMMAND.flags.iter().collect::<Vec<_>>(), &words);
    if let Ok(Ok(request)) = parsed.map(|parsed| InitRequest::parse(&parsed)) {
        for name in request.members.keys().chain(request.clients.keys()) {
            assert!(!name.contains('/') && !name.starts_with('.'), "a name stays in the directory");
        }
        for address in request.members.values().flatten() {
            assert_eq!(HostAddress::parse(&address.bracketed()).as_ref(), Ok(address));
        }
    }
    if let (Ok(stored), Ok(key)) = (StoredCertificate::parse(bytes), certificate::parse_key(bytes)) {
        drop(CertificateAuthority::new(bytes.to_vec(), key).and_then(|ca| ca.issue(&stored.holder)));
    }
    if let Ok(plan) = serde_json::from_slice::<ClusterPlan>(bytes) {
        assert!(plan.members.keys().all(|name| plan.member_settings(name).is_some()));
    }
    drop(serde_json::from_slice::<super::derivation::Derivation>(bytes));
    let current = String::from_utf8_lossy(bytes);
    let old = "A=1\nB=1\n";
    let new = "A=2\nB=1\n# C\nC=1\n";
    drop(check(&current));
    assert!(super::versions::includes(&current, &current));
    certificate::has_issuer(&current, &current);
    let given = checksums(old);
    assert_eq!(merge(&current, &given, old).text, current);
    let merged = merge(&current, &given, new).text;
    assert_eq!(merge(&merged, &given, new).text, merged, "a repeated run changes nothing");
}
