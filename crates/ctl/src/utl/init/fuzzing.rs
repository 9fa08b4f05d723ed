//! The fuzz target for the arguments of `init`, and for the files that it reads.

use super::authority::CertificateAuthority;
use super::certificate::{self, StoredCertificate};
use super::env_file::{check, checksums, merge};
use super::host_address::HostAddress;
use super::plan::ClusterPlan;
use super::request::InitRequest;
use crate::flags;

/// Reads the bytes as a command line with one argument per line, a CA with its key, a plan, a file of variables, and what a
/// host says of its units and of a restore or a switch.
pub fn init(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    let parsed = flags::parse(&super::COMMAND.flags.iter().collect::<Vec<_>>(), &words);
    if let Ok(request) = parsed.and_then(|parsed| InitRequest::parse(&parsed)) {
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
    crate::utl::restore::decode_record(bytes);
    crate::utl::switch::decode_record_and_report(bytes);
    let (current, old, new) = (String::from_utf8_lossy(bytes), "A=1\nB=1\n", "A=2\nB=1\n# C\nC=1\n");
    drop(check(&current));
    assert!(super::versions::includes(&current, &current));
    certificate::has_issuer(&current, &current);
    crate::utl::hosts::Process::parse(&current);
    crate::utl::switch::check::with_binary(&current, "/etcd".as_ref(), "/etcd-rs".as_ref());
    let given = checksums(old);
    assert_eq!(merge(&current, &given, old).text, current);
    let merged = merge(&current, &given, new).text;
    assert_eq!(merge(&merged, &given, new).text, merged, "a repeated run changes nothing");
}
