//! The dates of the certificates in use.

use diagnosis::Certificate;

use super::page::{Page, escaped};
use crate::services::GrpcServer;

pub(super) fn write(page: &mut Page, server: &GrpcServer) {
    let mut certificates = server.security.certificates();
    certificates.retain(|certificate| !certificate.is_spare);
    for (name, help, is_end) in [
        ("etcd_rs_certificate_expiry_timestamp_seconds", "When a certificate or CA expires.", true),
        ("etcd_rs_certificate_start_timestamp_seconds", "When a certificate or CA became valid.", false),
    ] {
        page.about(name, "gauge", help);
        for certificate in &certificates {
            let flag = &certificate.source;
            let subject = escaped(&certificate.subject);
            let time = if is_end { certificate.not_after } else { certificate.not_before };
            page.line(format_args!("{name}{{flag=\"{flag}\",subject=\"{subject}\"}} {time}"));
        }
    }
    // Anyone may read the metrics, so they name no client.
    let name = "etcd_rs_client_certificate_expiry_timestamp_seconds";
    let help =
        "When the first certificate of a connected client expires, of those issued for 30 days or more.";
    page.about(name, "gauge", help);
    let clients = Certificate::list(server.security.client_validities(), "", "");
    if let Some(first) = clients.iter().find(|client| !client.is_short_lived()) {
        page.line(format_args!("{name} {}", first.not_after));
    }
}
