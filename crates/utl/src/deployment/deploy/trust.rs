//! CA files with which members would reject each other or their clients. Open connections hide that at first.

use ctl::failure::{Failure, Result};

use super::host_plan::HostPlan;
use crate::deployment::hosts::{BACKUP, ClusterHost, ETC, MEMBER, Service};
use crate::deployment::init::{ClusterDirectory, env_file, has_issuer};

const ROTATION: &str = "To change a CA, deploy each step of \"Rotate a CA\" in security.md";

/// A file of the cluster directory: its path there, and its text.
type PemFile = (String, String);

/// Fails if a CA file of the directory rejects a certificate of the directory. That needs no answer from a member, and
/// ignores dates, so a renewal passes whatever the hosts have.
pub(super) fn check_directory(directory: &ClusterDirectory, plans: &[HostPlan<'_>]) -> Result {
    let of_root = |file: &str| {
        let text = String::from_utf8_lossy(&directory.root_files[file]).into_owned();
        vec![(format!("root/{file}"), text)]
    };
    let named = |service, variable: &str| -> Vec<PemFile> {
        plans.iter().filter_map(|plan| named_file(plan, service, variable)).collect()
    };
    let peer_certificates =
        [named(MEMBER, "ETCD_PEER_CERT_FILE"), named(MEMBER, "ETCD_PEER_CLIENT_CERT_FILE")];
    for (bundles, certificates) in [
        (named(MEMBER, "ETCD_PEER_TRUSTED_CA_FILE"), peer_certificates.concat()),
        (
            named(MEMBER, "ETCD_TRUSTED_CA_FILE"),
            [of_root("client.crt"), named(BACKUP, "ETCDCTL_CERT")].concat(),
        ),
        ([of_root("ca.crt"), named(BACKUP, "ETCDCTL_CACERT")].concat(), named(MEMBER, "ETCD_CERT_FILE")),
    ] {
        for (bundle, authorities) in &bundles {
            if let Some((certificate, _)) =
                certificates.iter().find(|(_, chain)| !has_issuer(authorities, chain))
            {
                let [bundle, certificate] = [bundle, certificate].map(|file| directory.path.join(file));
                let text = format!("{} would lack the CA of {}", bundle.display(), certificate.display());
                return Err(Failure::error(text).with_hint(format!(
                    "No host was changed. Append that CA to the file in cluster-files; `authorities` has the CAs of init. {ROTATION}."
                )));
            }
        }
    }
    Ok(())
}

/// The file that a variable of a service names, if the host will use the directory's version of it.
fn named_file(plan: &HostPlan<'_>, service: Service, variable: &str) -> Option<PemFile> {
    let member = &plan.host.member;
    let path = env_file::values(&member.text(service.file)).remove(variable)?;
    let file = path.strip_prefix(ETC)?.strip_prefix('/')?;
    let is_used = member.files.contains_key(file) && !plan.edited_files.iter().any(|edited| edited == file);
    is_used.then(|| (format!("{}/{file}", member.name), member.text(file)))
}

/// Fails if a member that trusts another one now would not during or after the rollout. Their open connections would hide
/// that until all hosts have the files.
pub(super) fn check_rollout(hosts: &[ClusterHost], plans: &[HostPlan<'_>]) -> Result {
    // The installed file, and the one that replaces it.
    let versions = |host: &ClusterHost, file: &str| {
        let is_copied = plans
            .iter()
            .any(|plan| plan.host.name() == host.name() && plan.files.iter().any(|changed| changed == file));
        let installed = host.attempt(|host| host.read(&format!("{ETC}/{file}")))?.unwrap_or_default();
        Ok::<_, Failure>([installed.clone(), if is_copied { host.member.text(file) } else { installed }])
    };
    let certificates = hosts.iter().map(|host| versions(host, "peer.crt")).collect::<Result<Vec<_>>>()?;
    for host in hosts {
        let bundles = versions(host, "peer-ca.crt")?;
        for (other, certificates) in
            hosts.iter().zip(&certificates).filter(|(other, _)| other.name() != host.name())
        {
            let is_always_trusted = bundles
                .iter()
                .all(|bundle| certificates.iter().all(|certificate| has_issuer(bundle, certificate)));
            if has_issuer(&bundles[0], &certificates[0]) && !is_always_trusted {
                return Err(host.failure(&format!(
                    "its peer-ca.crt would lack the CA of the certificate of {}. {ROTATION}",
                    other.name()
                )));
            }
        }
    }
    Ok(())
}
