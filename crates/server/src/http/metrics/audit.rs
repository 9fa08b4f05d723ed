//! The metrics of lost lines, in the log and in the audit log.

use config::logging;

use super::page::Page;
use crate::audit::Loss;
use crate::member::MemberState;

pub(super) fn write(page: &mut Page, member: &MemberState) {
    page.counter(
        "etcd_rs_log_dropped_lines_total",
        "Log lines that an output did not accept.",
        logging::dropped_lines(),
    );
    page.about(
        "etcd_rs_audit_lost_total",
        "counter",
        "Revisions and other records that the audit log lacks.",
    );
    for loss in Loss::ALL {
        let lost = member.audit.get().map_or(0, |audit| audit.lost(loss));
        page.line(format_args!("etcd_rs_audit_lost_total{{reason=\"{}\"}} {lost}", loss.name()));
    }
}
