//! Gets the initial members of a new cluster from DNS SRV records.
//!
//! Each record gives one member's host and peer port. A member's `--initial-advertise-peer-urls` must resolve to one of
//! the records.

use std::collections::HashMap;
use std::net::SocketAddr;

use config::Config;
use config::url::Url;
use net::dns::Resolver;

use crate::error::Error;

/// The initial members from the SRV records of a domain, as `name=url` pairs. If a record's host has one of
/// this member's own addresses, it gets this member's name; the others are numbered. A host with several
/// addresses matches by any of them.
///
/// # Errors
/// Fails if there are no records, or the resolver has no configuration.
pub(super) async fn cluster(config: &Config) -> Result<String, Error> {
    let resolver = Resolver::system().map_err(|error| failed(&error.to_string()))?;
    cluster_from(config, &resolver).await
}

fn failed(why: &str) -> Error {
    Error::config(format!("error setting up initial cluster: {why}"))
}

async fn cluster_from(config: &Config, resolver: &Resolver) -> Result<String, Error> {
    let suffix = match config.discovery.srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let own = own_addresses(config, resolver).await.map_err(|why| failed(&why))?;
    let mut found = Vec::new();
    let mut failures = Vec::new();
    let mut unnamed = 0;
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("{service}{suffix}");
        let asked = records(config, resolver, (scheme, &service), &own, &mut unnamed).await;
        tracing::info!(
            service_scheme = scheme,
            service_name = service,
            discovery_srv = config.discovery.srv,
            found_cluster = asked.as_ref().map(|members| members.join(",")).unwrap_or_default(),
            error = asked.as_ref().err(),
            "get cluster for {service} SRV"
        );
        match asked {
            Ok(members) => found.extend(members),
            Err(why) => failures.push(format!("error querying DNS SRV records for _{service} {why}")),
        }
    }
    if found.is_empty() {
        return Err(failed(&failures.join("\n")));
    }
    for node in &found {
        tracing::info!(node, "got bootstrap from DNS for etcd-server");
    }
    if !found.iter().any(|member| member.split_once('=').is_some_and(|(name, _)| name == config.name)) {
        return Err(failed(&format!("cannot find local etcd member {:?} in SRV records", config.name)));
    }
    Ok(found.join(","))
}

/// The members from the SRV records of one service. Fails only if there is none. Other members get numbers as
/// names; `unnamed` is the next one.
async fn records(
    config: &Config,
    resolver: &Resolver,
    (scheme, service): (&str, &str),
    own: &HashMap<SocketAddr, Url>,
    unnamed: &mut usize,
) -> Result<Vec<String>, String> {
    let name = format!("_{service}._tcp.{}", config.discovery.srv);
    let services = resolver.services(&name).await.map_err(|error| error.to_string())?;
    let mut members = Vec::new();
    let mut why = format!("lookup {name}: no such host");
    for record in services {
        let addresses = match resolver.addresses(&record.target).await {
            Ok(addresses) => addresses,
            Err(error) => {
                why = error.to_string();
                continue;
            }
        };
        let url = format!("{scheme}://{}:{}", record.target.trim_end_matches('.'), record.port);
        let own = addresses.iter().find_map(|address| own.get(&SocketAddr::new(*address, record.port)));
        let name = match own {
            Some(expected) if !expected.as_str().starts_with(&format!("{scheme}:")) => {
                why = format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {expected}"
                );
                continue;
            }
            Some(_) => config.name.clone(),
            None => {
                *unnamed += 1;
                (*unnamed - 1).to_string()
            }
        };
        members.push(format!("{name}={url}"));
    }
    if members.is_empty() { Err(why) } else { Ok(members) }
}

/// This member's peer URLs, by each address of their hosts.
async fn own_addresses(config: &Config, resolver: &Resolver) -> Result<HashMap<SocketAddr, Url>, String> {
    let mut own = HashMap::new();
    let advertised = config.initial_advertise_peer_urls.iter().map(String::as_str);
    for url in Url::parse_list(advertised).map_err(|error| error.to_string())? {
        if !url.scheme().is_unix() {
            let addresses = resolver.addresses(url.host()).await.map_err(|error| {
                format!(
                    "this member cannot be found in the SRV records, because the host in its \
                     --initial-advertise-peer-urls={url} has no address: {error}"
                )
            })?;
            own.extend(
                addresses.into_iter().map(|address| (SocketAddr::new(address, url.port()), url.clone())),
            );
        }
    }
    Ok(own)
}

#[cfg(test)]
mod tests;
