//! Flags for distributed tracing with OpenTelemetry.

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, number, put, text};

pub(super) const FLAGS: &[Flag] = flags! {
    "enable-distributed-tracing", Kind::Switch, "false", [tracing.enabled: boolean],
        "Send OpenTelemetry spans of client requests to a collector.";
    "distributed-tracing-address", Kind::Text, "localhost:4317", [tracing.address: text],
        "Collector, as host:port. It must accept OTLP over gRPC without TLS.";
    "distributed-tracing-service-name", Kind::Text, "etcd", [tracing.service_name: text],
        "Name of the service in spans; the same for all members.";
    "distributed-tracing-instance-id", Kind::Text, "", [tracing.instance_id: text],
        "Name of this member in spans; different for each member.";
    "distributed-tracing-sampling-rate", Kind::Number("PER-MILLION"), "0", [tracing.sampling_rate: number],
        "Number of requests per million to trace, in addition to those that the client traces.";
};
