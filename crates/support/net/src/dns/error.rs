//! Why a lookup failed.

use hickory_resolver::net::{DnsError, NetError};
use thiserror::Error;

/// Why a lookup failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// There is no such name, or nothing of the kind that was asked for.
    #[error("lookup {name}: no such host")]
    NotFound {
        /// What was looked up.
        name: String,
    },
    /// None of the DNS servers answered.
    #[error("lookup {name}: no answer from DNS server {servers}")]
    NoAnswer {
        /// What was looked up.
        name: String,
        /// The servers' addresses.
        servers: String,
    },
    /// A DNS server answered with an error.
    #[error("lookup {name}: DNS server {servers} answered: {why}")]
    Refused {
        /// What was looked up.
        name: String,
        /// The servers' addresses.
        servers: String,
        /// The error.
        why: String,
    },
    /// The configuration makes no sense, or the name is none.
    #[error("{0}")]
    Invalid(String),
}

/// What lookups return.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn of(error: &NetError, name: &str, servers: &str) -> Self {
        let name = name.trim_end_matches('.').to_owned();
        let servers = servers.to_owned();
        match error {
            _ if error.is_no_records_found() => Self::NotFound { name },
            NetError::Dns(DnsError::ResponseCode(code)) => {
                Self::Refused { name, servers, why: code.to_string().to_lowercase() }
            }
            NetError::Proto(why) => Self::Invalid(format!("lookup {name}: {why}")),
            _ => Self::NoAnswer { name, servers },
        }
    }
}
