//! The options of the gRPC proxy.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tls::Version;

use super::{ClusterOptions, defaults, duration};
use crate::error::{Error, Result};
use crate::grpc_proxy::version;

/// The options of a [`GrpcProxy`](crate::GrpcProxy).
#[derive(Args, Clone, Debug)]
pub struct GrpcProxyOptions {
    /// Connections from clients.
    #[command(flatten, next_help_heading = "Clients")]
    pub clients: ClientOptions,

    /// Address of this proxy to advertise in the member list; empty: the real members
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    pub advertise_client_url: String,

    /// Key prefix under which proxies register; clients are then told the addresses of all of them
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub resolver_prefix: String,

    /// How long the registration outlives this proxy, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 0, hide_default_value = true)]
    pub resolver_ttl: i64,

    /// Prefix that is put before all keys of clients, and that they do not see
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub namespace: String,

    /// TLS between clients and this proxy.
    #[command(flatten, next_help_heading = "TLS to clients")]
    pub listen_tls: ListenTlsOptions,

    /// Connections to the members.
    #[command(flatten, next_help_heading = "Members")]
    pub cluster: UpstreamOptions,

    /// TLS between this proxy and the members.
    #[command(flatten, next_help_heading = "TLS to members")]
    pub tls: TlsOptions,

    /// Logging and experiments.
    #[command(flatten, next_help_heading = "Logging and experiments")]
    pub experimental: ExperimentalOptions,
}

/// Connections from clients to the gRPC proxy.
#[derive(Args, Clone, Debug)]
pub struct ClientOptions {
    /// Address to serve clients on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    pub listen_addr: String,

    /// URL of an additional address for metrics and health checks
    #[arg(long, value_name = "URL", default_value = "", hide_default_value = true)]
    pub metrics_addr: String,

    /// Maximum number of concurrent streams per connection
    #[arg(long, value_name = "NUMBER", default_value_t = u32::MAX)]
    pub max_concurrent_streams: u32,

    /// Time without data after which the proxy sends a keepalive ping (0: never)
    #[arg(long, value_name = "DURATION", default_value = "2h", value_parser = duration)]
    pub grpc_keepalive_interval: Duration,

    /// Close the connection if a keepalive ping gets no answer within this time
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    pub grpc_keepalive_timeout: Duration,

    /// No effect: clients may ping at any rate
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub grpc_keepalive_min_time: Duration,
}

/// Connections from the gRPC proxy to the members.
#[derive(Args, Clone, Debug)]
pub struct UpstreamOptions {
    /// How to find the members.
    #[command(flatten)]
    pub members: ClusterOptions,

    /// How often to ask the cluster for its members, to use those instead of --endpoints (0: never)
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub endpoints_auto_sync_interval: Duration,

    /// Time without data after which a member is sent a keepalive ping, at least 10s (0: 10s)
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub dial_keepalive_time: Duration,

    /// Close the connection if a member does not answer a keepalive ping within this time
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    pub dial_keepalive_timeout: Duration,

    /// Send keepalive pings to members even with no request in flight; etcd may then close the connection
    #[arg(long)]
    pub permit_without_stream: bool,

    /// Maximum size of a request to a member, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1_572_864)]
    pub max_send_bytes: usize,

    /// Maximum size of a response of a member, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 2_147_483_647)]
    pub max_recv_bytes: usize,
}

/// TLS between clients and the gRPC proxy.
#[derive(Args, Clone, Debug)]
pub struct ListenTlsOptions {
    /// Certificate of this proxy
    #[arg(long, value_name = "PATH")]
    pub cert_file: Option<PathBuf>,

    /// Private key of --cert-file
    #[arg(long, value_name = "PATH")]
    pub key_file: Option<PathBuf>,

    /// CA certificates that verify clients, which must then present a certificate (mTLS)
    #[arg(long, value_name = "PATH")]
    pub trusted_ca_file: Option<PathBuf>,

    /// Revocation list for the certificates of clients
    #[arg(long, value_name = "PATH")]
    pub client_crl_file: Option<PathBuf>,

    /// Use TLS with a generated, self-signed certificate
    #[arg(long)]
    pub auto_tls: bool,

    /// Validity of that certificate, in years
    #[arg(long, value_name = "YEARS", default_value_t = 1)]
    pub self_signed_cert_validity: u32,

    /// Directory for that certificate
    #[arg(long, value_name = "PATH", default_value = "default.proxy")]
    pub data_dir: PathBuf,

    /// Cipher suites for TLS 1.2, separated by commas; default: all secure ones
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub listen_cipher_suites: Vec<String>,

    /// Lowest TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    pub tls_min_version: String,

    /// Highest TLS version: TLS1.2 or TLS1.3; default: the highest
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    pub tls_max_version: String,
}

impl ListenTlsOptions {
    pub(crate) fn is_enabled(&self) -> bool {
        self.auto_tls
            || [&self.cert_file, &self.key_file, &self.trusted_ca_file].iter().any(|file| file.is_some())
    }
}

/// TLS between the gRPC proxy and the members.
#[derive(Args, Clone, Debug)]
pub struct TlsOptions {
    /// CA certificates that verify the members; default: the system trust store
    #[arg(long, value_name = "PATH")]
    pub cacert: Option<PathBuf>,

    /// Client certificate for the members; its common name must be empty
    #[arg(long, value_name = "PATH")]
    pub cert: Option<PathBuf>,

    /// Private key of --cert
    #[arg(long, value_name = "PATH")]
    pub key: Option<PathBuf>,

    /// Do not verify the certificates of the members (insecure: for tests only)
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
}

impl TlsOptions {
    pub(crate) fn is_enabled(&self) -> bool {
        self.insecure_skip_tls_verify
            || [&self.cacert, &self.cert, &self.key].iter().any(|file| file.is_some())
    }
}

/// Logging and experiments of the gRPC proxy.
#[derive(Args, Clone, Debug)]
pub struct ExperimentalOptions {
    /// Write debug messages to the log
    #[arg(long)]
    pub debug: bool,

    /// Log the method of each request
    #[arg(long)]
    pub experimental_enable_grpc_logging: bool,

    /// Never answer a serializable read with an older revision than a read before it
    #[arg(long)]
    pub experimental_serializable_ordering: bool,

    /// No effect: linearizable reads always ask a member
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub experimental_leasing_prefix: String,

    /// Serve CPU profiles of this proxy under /debug/pprof
    #[arg(long)]
    pub enable_pprof: bool,
}

impl Default for GrpcProxyOptions {
    fn default() -> Self {
        defaults()
    }
}

impl GrpcProxyOptions {
    /// The flags that were given and have no effect, and why.
    pub(crate) fn ignored(&self) -> Vec<(&'static str, &'static str)> {
        let mut ignored = Vec::new();
        if self.clients.grpc_keepalive_min_time != Duration::from_secs(5) {
            ignored.push(("--grpc-keepalive-min-time", "clients may ping at any rate"));
        }
        if !self.experimental.experimental_leasing_prefix.is_empty() {
            ignored.push(("--experimental-leasing-prefix", "linearizable reads always ask a member"));
        }
        ignored
    }

    /// Checks that the options do not contradict each other. Reads no files.
    pub(crate) fn check(&self) -> Result<()> {
        let prefix = &self.resolver_prefix;
        let ttl = self.resolver_ttl;
        if !prefix.is_empty() && ttl < 1 {
            return Err(Error::option(format!("invalid resolver-ttl {ttl}: --resolver-prefix needs it")));
        }
        if prefix.is_empty() && ttl > 0 {
            return Err(Error::option("invalid resolver-prefix \"\": --resolver-ttl needs it"));
        }
        if !prefix.is_empty() && self.advertise_client_url.is_empty() {
            return Err(Error::option("invalid advertise-client-url \"\": --resolver-prefix needs it"));
        }
        if self.tls.cert.is_some() != self.tls.key.is_some() {
            return Err(Error::option("--cert and --key must be given together"));
        }
        for (flag, name) in
            [("min", &self.listen_tls.tls_min_version), ("max", &self.listen_tls.tls_max_version)]
        {
            version(name, Version::Tls13)
                .map_err(|error| Error::option(format!("tls-{flag}-version is invalid: {error}")))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_without_effect_are_named_only_if_they_are_given() {
        let mut options = GrpcProxyOptions::default();
        assert_eq!(options.ignored(), []);
        options.experimental.experimental_leasing_prefix = "leases/".to_owned();
        options.clients.grpc_keepalive_min_time = Duration::from_secs(1);
        let names: Vec<&str> = options.ignored().into_iter().map(|(flag, _)| flag).collect();
        assert_eq!(names, ["--grpc-keepalive-min-time", "--experimental-leasing-prefix"]);
    }
}
