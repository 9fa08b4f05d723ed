//! Lookups with the configuration of this host. The process remembers their results, and uses them while the name
//! servers are slow or fail.

use std::io;
use std::net::IpAddr;

use crate::{Cache, Staleness};

use super::{Error, Resolver};

/// All names of an address, as [`Resolver::names`] finds them.
///
/// # Errors
/// The lookup has failed, and no earlier result counts.
pub async fn names(address: IpAddr, staleness: Staleness) -> io::Result<Vec<String>> {
    static NAMES: Cache<Vec<String>> = Cache::new();
    let lookup = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // The files may have changed since the last lookup.
        runtime.block_on(async { Resolver::system()?.names(address).await }).map_err(convert)
    };
    NAMES.get(&address.to_string(), staleness, lookup).await
}

fn convert(error: Error) -> io::Error {
    match error {
        Error::NotFound { .. } => io::Error::new(io::ErrorKind::NotFound, error),
        _ => io::Error::other(error),
    }
}
