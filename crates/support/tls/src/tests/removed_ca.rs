//! Which changes of the trusted file end an open connection, and when.

use std::fs;
use std::time::Duration;

use rcgen::{KeyPair, date_time_ymd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::trust::{Party, authority, ca, issued, params};
use super::{Authority, write};
use crate::certificate::Usage;
use crate::trusted::Trusted;
use crate::{Acceptor, ClientStream, Connector, ServerStream, Settings, Side, suites};

/// The side whose trusted file changes. `None` is the side that has dialed.
const SIDES: [Option<Side>; 3] = [Some(Side::Client), Some(Side::Peer { skip_san_verification: true }), None];

/// A connection between two certificates of one CA.
struct Link {
    ours: Authority,
    server: ServerStream<DuplexStream>,
    client: ClientStream<DuplexStream>,
}

impl Link {
    async fn open(side: Option<Side>) -> Self {
        let ours = Authority::new();
        write(&ours.path("changing"), ours.issuer.pem().as_bytes());
        let settings = |name, changes: bool| Settings {
            trusted_ca_file: if changes { Some(ours.path("changing")) } else { ours.ca() },
            ..ours.issue(name, name, &["127.0.0.1"]).settings()
        };
        let acceptor =
            Acceptor::new(settings("server", side.is_some()), side.unwrap_or(Side::Client)).unwrap();
        let connector = Connector::new(settings("client", side.is_none())).unwrap();
        let (near, far) = duplex(64 * 1024);
        let (server, client) = tokio::join!(acceptor.accept(far, None), connector.connect("127.0.0.1", near));
        Self { ours, server: server.unwrap(), client: client.unwrap() }
    }

    /// Whether the connection works after the file has had this text for some seconds.
    async fn survives(&mut self, text: &str, seconds: u64) -> bool {
        write(&self.ours.path("changing"), text.as_bytes());
        self.is_open_after(seconds).await
    }

    async fn is_open_after(&mut self, seconds: u64) -> bool {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let exchange = async {
            self.client.write_u8(7).await?;
            self.client.flush().await?;
            self.server.read_u8().await
        };
        let result = exchange.await;
        result
            .inspect_err(|error| assert!(error.to_string().ends_with("no longer trusted"), "{error}"))
            .is_ok()
    }
}

/// Regression: the holder of a leaked key kept its connection after the rotation of the CA.
#[tokio::test(start_paused = true)]
async fn the_last_step_of_a_rotation_ends_the_connections_of_the_old_ca() {
    for side in SIDES {
        let mut link = Link::open(side).await;
        let old = link.ours.issuer.pem();
        let new = Authority::new().issuer.pem();
        let both = format!("{new}{old}");
        assert!(link.survives(&both, 600).await, "an added CA");
        assert!(link.survives(&new, 3).await, "a file that is being written");
        for unusable in [&both, &both[..both.len() - 100], "", &old] {
            assert!(link.survives(unusable, 600).await, "{unusable}");
        }
        fs::remove_file(link.ours.path("changing")).unwrap();
        assert!(link.is_open_after(600).await);
        assert!(link.survives(&both, 2).await);
        assert!(!link.survives(&new, 8).await, "{side:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_ca_ends_its_connections_once_all_hosts_can_have_their_new_files() {
    for side in SIDES {
        let mut link = Link::open(side).await;
        let old = link.ours.issuer.pem();
        let new = Authority::new().issuer.pem();
        assert!(link.survives(&new, 200).await);
        assert!(link.survives(&old, 600).await, "a mistake that was undone");
        assert!(link.survives(&new, 200).await);
        assert!(!link.survives(&new, 200).await, "the same text must not prolong the wait");
    }
}

#[tokio::test(start_paused = true)]
async fn a_ca_that_is_renewed_with_its_key_keeps_its_connections() {
    for side in SIDES {
        let mut link = Link::open(side).await;
        let mut renewed = params("an authority", ca);
        renewed.not_before = date_time_ymd(3000, 1, 1);
        let renewed = renewed.self_signed(link.ours.issuer.key()).unwrap();
        assert!(link.survives(&renewed.pem(), 600).await, "{side:?}");
    }
}

#[test]
fn an_expired_or_cross_signed_chain_stays_trusted_while_it_leads_to_a_ca() {
    let old = authority(ca);
    let new = authority(ca);
    let key = KeyPair::generate().unwrap().serialize_pem();
    let [by_old, by_new] = [&old, &new]
        .map(|root| Party::signed_by(params("between", ca), KeyPair::from_pem(&key).unwrap(), root).unwrap());
    let expired = issued(&by_old, "client", |params| params.not_after = date_time_ymd(2001, 1, 1));
    let chain = [&expired, &by_old, &by_new].map(|party| party.der().clone());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("trusted");
    fs::write(&file, new.pem()).unwrap();
    let trusted =
        Trusted::read(Some(crate::load::Input::File(&file)), &suites::provider(&[]).unwrap()).unwrap();
    let in_1998 = UnixTime::since_unix_epoch(Duration::from_secs(900_000_000));
    assert!(trusted.still_trusts(&chain, Usage::Client, in_1998));
    assert!(!trusted.still_trusts(&chain[..2], Usage::Client, in_1998));
}
