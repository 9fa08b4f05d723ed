//! Flags for the discovery of the initial members.

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, duration, path, put, sorted_list, text};

pub(super) const FLAGS: &[Flag] = flags! {
    "discovery-srv", Kind::Text, "", [discovery.srv: |v| text(v.trim())],
        "DNS domain whose SRV records list the initial members.";
    "discovery-srv-name", Kind::Text, "", [discovery.srv_name: |v| text(v.trim())],
        "Suffix of the service name in these SRV records: _etcd-server-SUFFIX.";
    "discovery-endpoints", Kind::List, "", [discovery.registry.endpoints: sorted_list],
        "Client URLs of another etcd cluster, in which the initial members register.";
    "discovery-token", Kind::Text, "", [discovery.registry.token: text],
        "Name under which they register; a new one for each new cluster.";
    "discovery-dial-timeout", Kind::Duration, "2s", [discovery.registry.dial_timeout: duration],
        "Timeout for connecting to the discovery endpoints.";
    "discovery-request-timeout", Kind::Duration, "5s", [discovery.registry.request_timeout: duration],
        "Timeout of a request to the discovery endpoints.";
    "discovery-keepalive-time", Kind::Duration, "2s", [discovery.registry.keepalive_time: duration],
        "Idle time after which a discovery endpoint is pinged. Times below 10s count as 10s.";
    "discovery-keepalive-timeout", Kind::Duration, "6s", [discovery.registry.keepalive_timeout: duration],
        "Close the connection to a discovery endpoint if a ping gets no answer within this time.";
    "discovery-insecure-transport", Kind::Switch, "true", [discovery.registry.insecure_transport: boolean],
        "Connect without TLS to discovery endpoints that have no scheme.";
    "discovery-insecure-skip-tls-verify", Kind::Switch, "false",
        [discovery.registry.insecure_skip_tls_verify: boolean],
        "Do not verify the certificates of the discovery endpoints; only for tests.";
    "discovery-cert", Kind::Path, "", [discovery.registry.cert: path],
        "Client certificate for the discovery endpoints.";
    "discovery-key", Kind::Path, "", [discovery.registry.key: path],
        "Private key of --discovery-cert.";
    "discovery-cacert", Kind::Path, "", [discovery.registry.cacert: path],
        "CA certificates that verify the discovery endpoints.";
    "discovery-user", Kind::Text, "", [discovery.registry.user: text],
        "User name for the discovery endpoints, or USER:PASSWORD.";
    "discovery-password", Kind::Text, "", [discovery.registry.password: text],
        "Password of --discovery-user.";
};
