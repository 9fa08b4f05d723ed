//! These tests run a DNS server with the zone below.

use super::*;

/// Two members without TLS, and one with TLS. The second one has an IPv4 and an IPv6 address.
const ZONE: net::dns::testing::Zone = &[
    ("_etcd-server._tcp.example.org.", "SRV 0 2380 m1.example.org."),
    ("_etcd-server._tcp.example.org.", "SRV 0 2380 m2.example.org."),
    ("_etcd-server-ssl._tcp.example.org.", "SRV 0 2380 m3.example.org."),
    ("_etcd-server-ssl-x._tcp.example.org.", "SRV 0 2380 m3.example.org."),
    ("_etcd-server._tcp.gone.example.org.", "SRV 0 2380 m9.example.org."),
    ("m1.example.org.", "A 10.0.0.1"),
    ("m2.example.org.", "AAAA 2001:db8::2"),
    ("m2.example.org.", "A 10.0.0.2"),
    ("m3.example.org.", "A 10.0.0.3"),
];

async fn discover(edit: impl FnOnce(&mut Config)) -> Result<String, String> {
    let mut config = Config { name: "own".to_owned(), ..Config::default() };
    config.discovery.srv = "example.org".to_owned();
    config.initial_advertise_peer_urls = vec!["http://m2.example.org:2380".to_owned()];
    edit(&mut config);
    let resolver = Resolver::with_search(net::dns::testing::serve(ZONE).await, &["net", "org"]).unwrap();
    cluster_from(&config, &resolver).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn records_of_both_services_are_members_and_this_one_gets_its_own_name() {
    let found = discover(|_| {}).await.unwrap();
    assert_eq!(
        found,
        "0=https://m3.example.org:2380,1=http://m1.example.org:2380,own=http://m2.example.org:2380"
    );
}

#[tokio::test]
async fn a_domain_without_a_final_dot_is_completed_by_the_search_domains() {
    let found = discover(|c| c.discovery.srv = "example".to_owned()).await.unwrap();
    assert!(found.contains("own=http://m2.example.org:2380"), "{found}");
    discover(|c| c.discovery.srv = "example.".to_owned()).await.unwrap_err();
}

#[tokio::test]
async fn a_member_finds_its_record_by_its_address() {
    let by_address = |c: &mut Config| c.initial_advertise_peer_urls = vec!["http://10.0.0.1:2380".to_owned()];
    let found = discover(by_address).await.unwrap();
    assert!(found.contains("own=http://m1.example.org:2380"), "{found}");
}

/// The member did not find its own record, because only the first address was compared: the IPv6 address of
/// the host, while the member advertised the IPv4 address.
#[tokio::test]
async fn a_member_finds_its_record_by_any_address_of_its_host() {
    for own in ["http://10.0.0.2:2380", "http://[2001:db8::2]:2380"] {
        let found = discover(|c| c.initial_advertise_peer_urls = vec![own.to_owned()]).await.unwrap();
        assert!(found.contains("own=http://m2.example.org:2380"), "{own}: {found}");
    }
}

#[tokio::test]
async fn the_service_name_selects_the_records() {
    let other = |c: &mut Config| {
        c.discovery.srv_name = "x".to_owned();
        c.initial_advertise_peer_urls = vec!["https://m3.example.org:2380".to_owned()];
    };
    assert_eq!(discover(other).await.unwrap(), "own=https://m3.example.org:2380");
}

#[tokio::test]
async fn missing_records_are_rejected_with_etcds_messages() {
    let elsewhere = |c: &mut Config| c.initial_advertise_peer_urls = vec!["http://10.0.0.4:2380".to_owned()];
    assert_eq!(
        discover(elsewhere).await.unwrap_err(),
        "error setting up initial cluster: cannot find local etcd member \"own\" in SRV records"
    );
    let query = "error querying DNS SRV records for _etcd-server";
    assert_eq!(
        discover(|c| c.discovery.srv = "nowhere.org".to_owned()).await.unwrap_err(),
        format!(
            "error setting up initial cluster: \
             {query}-ssl lookup _etcd-server-ssl._tcp.nowhere.org: no such host\n\
             {query} lookup _etcd-server._tcp.nowhere.org: no such host"
        )
    );
    let gone = discover(|c| c.discovery.srv = "gone.example.org".to_owned()).await.unwrap_err();
    assert!(gone.ends_with("_etcd-server lookup m9.example.org: no such host"), "{gone}");
}

/// The error blamed the SRV records for the name that could not be looked up.
#[tokio::test]
async fn an_own_url_without_an_address_is_named() {
    let unknown =
        |c: &mut Config| c.initial_advertise_peer_urls = vec!["http://m8.example.org:2380".to_owned()];
    assert_eq!(
        discover(unknown).await.unwrap_err(),
        "error setting up initial cluster: this member cannot be found in the SRV records, because the host in \
         its --initial-advertise-peer-urls=http://m8.example.org:2380 has no address: \
         lookup m8.example.org: no such host"
    );
}

#[tokio::test]
async fn this_members_record_is_rejected_if_its_scheme_differs() {
    let mismatched = |c: &mut Config| {
        c.discovery.srv_name = "x".to_owned();
        c.initial_advertise_peer_urls = vec!["http://m3.example.org:2380".to_owned()];
    };
    let refused = discover(mismatched).await.unwrap_err();
    assert!(
        refused.contains(
            "bootstrap at https://m3.example.org:2380 from DNS for etcd-server-ssl-x has scheme mismatch \
             with expected peer http://m3.example.org:2380"
        ),
        "{refused}"
    );
}
