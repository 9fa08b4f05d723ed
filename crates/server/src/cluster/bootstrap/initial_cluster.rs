//! `--initial-cluster`: the initial members of a cluster, and etcd's validation.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use api::{ClusterId, MemberId};
use config::Config;
use config::url::{self, Url};

use super::{MemberRecord, resolve, srv};
use crate::cluster::ids::{id_of, member_id};
use crate::error::{Error, Result};

/// The timeout for resolving the host names in URLs.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The URLs of each initial member by its name. `Display` uses etcd's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InitialCluster(BTreeMap<String, Vec<Url>>);

/// A cluster's id: a hash of the ids of its initial members, as in etcd's
/// `server/etcdserver/api/membership/cluster.go`.
pub(super) fn cluster_id(members: &[MemberRecord]) -> ClusterId {
    let mut ids: Vec<u64> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_be_bytes()).collect();
    ClusterId::new(id_of(&bytes))
}

impl InitialCluster {
    /// Gets the initial members from `--initial-cluster` or from DNS. With a discovery registry, only this
    /// member is known yet.
    ///
    /// # Errors
    /// Fails if a URL is invalid, or this member's name is missing or cannot be in a list.
    pub(crate) async fn of(config: &Config) -> Result<Self> {
        let cluster = Self::listed(config).await?;
        if !cluster.0.contains_key(&config.name) {
            return Err(Error::config(format!(
                "couldn't find local name {:?} in the initial cluster configuration",
                config.name
            )));
        }
        Ok(cluster)
    }

    /// Like [`of`](Self::of), for a member that need not be listed.
    pub(crate) async fn listed(config: &Config) -> Result<Self> {
        if config.name.contains([',', '=']) {
            return Err(Error::config(format!(
                "--name={} must not contain \",\" or \"=\", which separate the members in --initial-cluster",
                config.name
            )));
        }
        let listed = if config.discovery.registry.is_set() {
            let own = config.initial_advertise_peer_urls.iter().map(|url| format!("{}={url}", config.name));
            own.collect::<Vec<_>>().join(",")
        } else if config.discovery.srv.is_empty() {
            config.initial_cluster.clone()
        } else {
            srv::cluster(config).await?
        };
        Self::parse(&listed).map_err(|why| Error::config(format!("error setting up initial cluster: {why}")))
    }

    /// Parses a comma-separated list of `name=url` pairs. Spaces are ignored. A name may occur several times,
    /// with different URLs.
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, String> {
        Self::parse_pairs(text).map_err(|why| url::safe_error(text, why))
    }

    fn parse_pairs(text: &str) -> std::result::Result<Self, String> {
        let mut named: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let (name, url) =
                pair.split_once('=').ok_or_else(|| format!("{pair:?} must have the form NAME=URL"))?;
            named.entry(name.to_owned()).or_default().push(url);
        }
        let urls = named.into_iter().map(|(name, urls)| Ok((name, Url::parse_list(urls)?)));
        Ok(Self(urls.collect::<config::Result<_>>().map_err(|error| error.to_string())?))
    }

    /// The URLs of this member; none if it is not listed.
    pub(super) fn own(&self, config: &Config) -> &[Url] {
        self.0.get(&config.name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Checks that this member's URLs match the advertised ones, as text or by their addresses.
    pub(super) async fn check_advertised(&self, config: &Config) -> Result<()> {
        let advertised = Url::parse_list(config.initial_advertise_peer_urls.iter().map(String::as_str))?;
        let own = self.own(config);
        match resolve::same(&advertised, own, RESOLVE_TIMEOUT).await {
            Ok(()) => Ok(()),
            Err(why) => Err(Error::Config(unmatched(&config.name, &advertised, own, &why))),
        }
    }

    /// Checks that no URL occurs twice.
    pub(super) fn check_duplicates(&self) -> Result<()> {
        if self.has_duplicates() {
            return Err(Error::config(format!("initial cluster {self} has duplicate url")));
        }
        Ok(())
    }

    /// Whether a URL occurs twice.
    pub(super) fn has_duplicates(&self) -> bool {
        let mut urls: Vec<&Url> = self.0.values().flatten().collect();
        let all = urls.len();
        urls.sort();
        urls.dedup();
        urls.len() < all
    }

    /// The records of all members. Their ids are derived from their URLs and the token.
    pub(super) fn members(&self, token: &str) -> Result<Vec<MemberRecord>> {
        let mut members: BTreeMap<u64, MemberRecord> = BTreeMap::new();
        for (name, urls) in &self.0 {
            let id = member_id(urls, token);
            let member = MemberRecord {
                id: id.get(),
                name: name.clone(),
                peer_urls: urls.iter().map(Url::to_string).collect(),
                ..MemberRecord::default()
            };
            if id.get() == 0 {
                return Err(Error::config("cannot use 0 as member id"));
            }
            if members.insert(id.get(), member).is_some() {
                return Err(Error::config(format!("member exists with identical ID {id}")));
            }
        }
        Ok(members.into_values().collect())
    }

    /// The id of the member with this name in a new cluster.
    pub(super) fn member_id(&self, name: &str, token: &str) -> MemberId {
        member_id(self.0.get(name).map(Vec::as_slice).unwrap_or_default(), token)
    }

    /// The sorted URLs of all other members.
    pub(super) fn others(&self, name: &str) -> Vec<Url> {
        let others = self.0.iter().filter(|(other, _)| *other != name);
        let mut urls: Vec<Url> = others.flat_map(|(_, urls)| urls).cloned().collect();
        urls.sort();
        urls
    }

    /// The name and the URLs of each member.
    pub(crate) fn by_name(&self) -> impl Iterator<Item = (&str, &[Url])> {
        self.0.iter().map(|(name, urls)| (name.as_str(), urls.as_slice()))
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named =
            self.by_name().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        let mut pairs: Vec<String> = named.collect();
        pairs.sort();
        f.write_str(&pairs.join(","))
    }
}

/// etcd's messages for a mismatch between the advertised URLs and the initial cluster. As in etcd, two of
/// them contain the advertised URLs where they refer to the initial cluster.
fn unmatched(name: &str, advertised: &[Url], own: &[Url], why: &str) -> String {
    let listed = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
    let named = |urls: &[Url]| urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",");
    let without = |urls: &[Url], others: &[Url]| -> Vec<Url> {
        let mut missing: Vec<Url> = urls.iter().filter(|url| !others.contains(url)).cloned().collect();
        missing.dedup();
        missing
    };
    let missing = without(own, advertised);
    if !missing.is_empty() {
        return format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({why})",
            named(&missing),
            listed(advertised)
        );
    }
    let missing = without(advertised, own);
    if !missing.is_empty() {
        return format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            listed(&missing),
            named(advertised)
        );
    }
    format!(
        "failed to resolve {} to match --initial-cluster={} ({why})",
        listed(advertised),
        named(advertised)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(name: &str, initial_cluster: &str, advertised: &[&str]) -> Config {
        Config {
            name: name.to_owned(),
            initial_cluster: initial_cluster.to_owned(),
            initial_advertise_peer_urls: advertised.iter().map(|url| (*url).to_owned()).collect(),
            ..Config::default()
        }
    }

    #[test]
    fn no_error_shows_a_password() {
        for text in [
            "http://user:s3cr3t@127.0.0.1:1",
            "a=http://user:s3cr3t,s3cr3t@127.0.0.1:1",
            "user:s3cr3t@127.0.0.1:1",
        ] {
            let refusal = InitialCluster::parse(text).unwrap_err();
            assert!(!format!("{refusal:?}").contains("s3cr3t"), "{refusal:?}");
        }
    }

    async fn refused(config: &Config) -> String {
        let check = async {
            let cluster = InitialCluster::of(config).await?;
            cluster.check_advertised(config).await?;
            cluster.check_duplicates()
        };
        check.await.unwrap_err().to_string()
    }

    #[test]
    fn ids_are_the_same_as_in_etcd() {
        let cluster = InitialCluster::parse("default=http://localhost:2380").unwrap();
        assert_eq!(cluster.member_id("default", "etcd-cluster").to_string(), "8e9e05c52164694d");
        let members = cluster.members("etcd-cluster").unwrap();
        assert_eq!(cluster_id(&members).to_string(), "cdf818194e3a8c32");
    }

    #[test]
    fn ids_do_not_depend_on_the_order_of_urls() {
        let ids = |text: &str| {
            let cluster = InitialCluster::parse(text).unwrap();
            cluster
                .members("t")
                .unwrap()
                .into_iter()
                .map(|member| (member.id, member.peer_urls))
                .collect::<Vec<_>>()
        };
        let one = ids("b=http://b:1,a=http://a:2,a=http://a:1");
        assert_eq!(one, ids("a=http://a:1,b=http://b:1,,a=http://a:2"));
        assert_eq!(one.len(), 2);
        let cluster = InitialCluster::parse("b=http://b:1, a=HTTP://a:2,\n a=http://a:1").unwrap();
        assert_eq!(cluster.to_string(), "a=http://a:1,a=http://a:2,b=http://b:1");
        assert_eq!(cluster.others("b").len(), 2);
    }

    #[tokio::test]
    async fn an_initial_cluster_without_this_member_or_its_url_is_rejected() {
        assert_eq!(
            refused(&config("a", "b=http://b:1", &["http://b:1"])).await,
            "couldn't find local name \"a\" in the initial cluster configuration"
        );
        assert_eq!(
            refused(&config("a,b", "a,b=http://b:1", &["http://b:1"])).await,
            "--name=a,b must not contain \",\" or \"=\", which separate the members in --initial-cluster"
        );
        assert_eq!(
            refused(&config("a", "a", &["http://b:1"])).await,
            "error setting up initial cluster: \"a\" must have the form NAME=URL"
        );
    }

    #[tokio::test]
    async fn a_mismatch_with_the_advertised_urls_is_rejected_with_etcds_messages() {
        assert_eq!(
            refused(&config("a", "a=http://127.0.0.1:28380", &["http://localhost:2380"])).await,
            "--initial-cluster has a=http://127.0.0.1:28380 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380 \
             (resolved urls: \"http://localhost:2380\" != \"http://127.0.0.1:28380\")"
        );
        assert_eq!(
            refused(&config("a", "a=http://127.0.0.1:1,a=http://127.0.0.1:2", &["http://127.0.0.1:1"])).await,
            "--initial-cluster has a=http://127.0.0.1:2 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:1 \
             (len([\"http://127.0.0.1:1\"]) != len([\"http://127.0.0.1:1\" \"http://127.0.0.1:2\"]))"
        );
        assert_eq!(
            refused(&config("a", "a=http://127.0.0.1:1", &["http://127.0.0.1:1", "http://127.0.0.1:2"]))
                .await,
            "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
             --initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2"
        );
        let url = |text: &str| vec![Url::parse(text).unwrap()];
        assert_eq!(
            unmatched("a", &url("http://x:1"), &url("http://x:1"), "no such host"),
            "failed to resolve http://x:1 to match --initial-cluster=a=http://x:1 (no such host)"
        );
    }

    #[tokio::test]
    async fn two_members_with_the_same_url_are_rejected() {
        assert_eq!(
            refused(&config("a", "a=http://127.0.0.1:1,b=http://127.0.0.1:1", &["http://127.0.0.1:1"])).await,
            "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url"
        );
    }
}
