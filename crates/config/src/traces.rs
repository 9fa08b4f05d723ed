//! The settings of distributed tracing.

use crate::error::{Error, Result};

/// The sampling rate at which every call is sampled.
const ALL: u32 = 1_000_000;

/// Where to send OpenTelemetry spans of client calls, and how many.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// Whether to send any.
    pub enabled: bool,
    /// The `host:port` of the collector, which receives OTLP over gRPC without TLS.
    pub address: String,
    /// The name of the service, which all members share.
    pub service_name: String,
    /// The unique name of this member; empty for none.
    pub instance_id: String,
    /// How many of a million calls are sampled if the client does not decide.
    pub sampling_rate: u32,
}

impl Default for Tracing {
    fn default() -> Self {
        Self {
            enabled: false,
            address: "localhost:4317".to_owned(),
            service_name: "etcd".to_owned(),
            instance_id: String::new(),
            sampling_rate: 0,
        }
    }
}

impl Tracing {
    /// # Errors
    /// [`Error::Config`] names the invalid setting.
    pub fn check(&self) -> Result<()> {
        if !self.enabled {
            return Ok(());
        }
        if self.sampling_rate > ALL {
            return Err(Error::config(format!("--distributed-tracing-sampling-rate must be at most {ALL}")));
        }
        self.url().map(drop)
    }

    /// The URL of the collector.
    ///
    /// # Errors
    /// The address is not one of a gRPC server without TLS.
    pub fn url(&self) -> Result<String> {
        if self.address.contains('@') {
            return Err(Error::config("--distributed-tracing-address must not contain a user or a password"));
        }
        let refuse = |why: &str| {
            let address = &self.address;
            Err(Error::config(format!("--distributed-tracing-address {address:?} {why}")))
        };
        let address = self.address.strip_prefix("http://").unwrap_or(&self.address).trim_end_matches('/');
        if address.starts_with("https://") {
            return refuse("must be a collector without TLS");
        }
        match address.parse::<http::uri::Authority>() {
            Ok(authority) if authority.port_u16().is_some() && !authority.host().is_empty() => {
                Ok(format!("http://{authority}"))
            }
            _ => refuse("must be \"host:port\""),
        }
    }

    /// The share of calls to sample, from 0 to 1.
    pub fn share(&self) -> f64 {
        f64::from(self.sampling_rate) / f64::from(ALL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(address: &str, sampling_rate: u32) -> std::result::Result<String, String> {
        let tracing =
            Tracing { enabled: true, address: address.to_owned(), sampling_rate, ..Tracing::default() };
        tracing.check().and_then(|()| tracing.url()).map_err(|error| error.to_string())
    }

    #[test]
    fn collectors_are_accepted_as_an_address_or_a_url() {
        for address in ["collector:4317", "http://collector:4317", "http://collector:4317/"] {
            assert_eq!(check(address, 1), Ok("http://collector:4317".to_owned()), "{address}");
        }
        assert_eq!(check("[::1]:4317", 1), Ok("http://[::1]:4317".to_owned()));
    }

    #[test]
    fn refusals_name_the_flag() {
        for (address, why) in [
            ("collector", "\"collector\" must be \"host:port\""),
            ("", "\"\" must be \"host:port\""),
            ("a b:1", "\"a b:1\" must be \"host:port\""),
            ("https://collector:4317", "\"https://collector:4317\" must be a collector without TLS"),
        ] {
            assert_eq!(check(address, 1), Err(format!("--distributed-tracing-address {why}")));
        }
        let refused = check("a:1", ALL + 1).unwrap_err();
        assert_eq!(refused, "--distributed-tracing-sampling-rate must be at most 1000000");
        let off = Tracing { address: String::new(), ..Tracing::default() };
        assert!(off.check().is_ok(), "the settings have no effect while tracing is off");
    }
}
