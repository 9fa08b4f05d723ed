//! The dates of the certificates in use.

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
}
