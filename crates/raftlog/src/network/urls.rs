//! The URLs of a member: those in the membership, and those that the member reports itself.
//!
//! A member may be restarted at a new address before the membership is updated. The others cannot call it
//! there, but it can call them, and each of its calls contains its URLs:
//!
//! ```text
//! membership: b is at b:1
//! a ──► b:1   no response, or another member
//! a ◄────────── "I am at b:2" ── b
//! a ──► b:1   no response
//! a ──► b:2   b
//! ```
//!
//! Reported URLs have the lowest priority: they are only accepted from members, limited in size, never
//! stored, and tried last. They may be wrong, as `localhost` is for every other host. So while a member
//! reports other URLs than the membership, its identity is checked at each URL before the real connection is
//! opened. Updating the membership ends this.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use hyper_util::rt::TokioIo;
use tonic::metadata::MetadataMap;
use tonic::transport::{Endpoint, Uri};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::dial::{Dial, Io};
use super::links::{client, is_removal};
use super::service::PeerService;
use super::wire::{self, PingMessage};

/// The header with the URLs of the caller, separated by spaces.
pub(super) const AT: &str = "raftlog-at";
/// The maximum length of this header. Longer ones are neither sent nor accepted.
const SAID_BYTES: usize = 1024;
/// The maximum number of URLs that are used from this header.
const SAID_URLS: usize = 4;

/// The value of [`AT`] for these URLs; `None` if there are none or they are too long.
pub(super) fn say(urls: &[String]) -> Option<HeaderValue> {
    let said = urls.join(" ");
    if said.is_empty() || said.len() > SAID_BYTES {
        return None;
    }
    HeaderValue::from_str(&said).ok()
}

impl PeerService {
    /// The URLs that a calling member reports in the headers of its request. They are not verified.
    pub fn caller_urls(headers: &HeaderMap) -> impl Iterator<Item = &str> {
        split(said(headers.get(AT)))
    }
}

/// The text of [`AT`]; empty if it is missing or invalid.
fn said(header: Option<&HeaderValue>) -> &str {
    header.and_then(|said| said.to_str().ok()).filter(|said| said.len() <= SAID_BYTES).unwrap_or_default()
}

fn split(said: &str) -> impl Iterator<Item = &str> {
    said.split(' ').filter(|url| !url.is_empty()).take(SAID_URLS)
}

/// The URLs of a member. The lock is only held to copy or replace them.
#[derive(Debug, Clone, Default)]
pub(super) struct Urls(Arc<Mutex<Places>>);

#[derive(Debug, Default)]
struct Places {
    /// The URLs in the membership.
    known: Vec<String>,
    /// The URLs from the member's last call.
    said: String,
}

/// The URLs for one connection attempt, in order.
#[derive(Debug)]
pub(super) struct Sought {
    pub(super) urls: Vec<String>,
    /// How many of them are in the membership. The others were reported by the member.
    pub(super) known: usize,
}

impl Sought {
    /// Whether the member reports URLs that are not in the membership.
    pub(super) fn is_doubtful(&self) -> bool {
        self.urls.len() > self.known
    }
}

impl Urls {
    fn lock(&self) -> MutexGuard<'_, Places> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the URLs in the membership.
    pub(super) fn learn(&self, urls: &[String]) {
        self.lock().known = urls.to_vec();
    }

    /// Sets the URLs that the member reports, which may be none.
    pub(super) fn hear(&self, header: Option<&HeaderValue>) {
        let said = said(header);
        let mut places = self.lock();
        if places.said != said {
            places.said = said.to_owned();
        }
    }

    /// The URLs in the membership, rotated to begin with number `first`, followed by the reported ones.
    pub(super) fn sought(&self, first: usize) -> Sought {
        let places = self.lock();
        let mut urls = places.known.clone();
        let known = urls.len();
        urls.rotate_left(first.checked_rem(known).unwrap_or_default());
        let said = split(&places.said);
        urls.extend(said.filter(|url| !places.known.iter().any(|known| known == url)).map(str::to_owned));
        Sought { urls, known }
    }
}

/// Connects to a URL. If `headers` are given, first checks that the expected member responds there.
pub(super) async fn reach(
    dial: &dyn Dial,
    url: &str,
    headers: Option<&MetadataMap>,
) -> io::Result<Box<dyn Io>> {
    if let Some(headers) = headers {
        let answer = ask(dial.dial(url.to_owned()).await?, headers.clone()).await;
        // The error must not look like a response from the member. But a removed member must learn of its
        // removal, and does so over the real connection.
        if answer.is_err_and(|status| !is_removal(&status)) {
            return Err(io::Error::other("another member or program responds at this URL"));
        }
    }
    dial.dial(url.to_owned()).await
}

async fn ask(connection: Box<dyn Io>, headers: MetadataMap) -> Result<PingMessage, Status> {
    let mut connection = Some(TokioIo::new(connection));
    let connect = tower::service_fn(move |_: Uri| {
        // There is only this connection. If the other side closes it, the check has failed.
        future::ready(connection.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    let mut request = Request::new(PingMessage {});
    *request.metadata_mut() = headers;
    let mut grpc = client(Endpoint::from_static("http://member").connect_with_connector_lazy(connect));
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let codec = ProstCodec::<PingMessage, PingMessage>::default();
    Ok(grpc.unary(request, PathAndQuery::from_static(wire::PING), codec).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use http::HeaderName;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioExecutor;
    use hyper_util::server::conn::auto;
    use tonic::Response;
    use tonic::body::Body;
    use tonic::server::Grpc;

    use super::*;
    use crate::config::Member;
    use crate::failure::Failure;
    use crate::network::links::{Links, MISMATCH, Parties, Purpose, removed};

    /// The id of a host that tells each caller that it was removed.
    const REMOVER: u64 = 0;

    /// The member at each host. No other host responds.
    #[derive(Debug)]
    struct Hosts {
        members: BTreeMap<&'static str, u64>,
        dialed: Mutex<Vec<String>>,
    }

    impl Hosts {
        fn new<const N: usize>(members: [(&'static str, u64); N]) -> Arc<Self> {
            Arc::new(Self { members: BTreeMap::from(members), dialed: Mutex::default() })
        }

        /// The URLs that were dialed since the last call.
        fn dialed(&self) -> Vec<String> {
            std::mem::take(&mut *self.dialed.lock().unwrap())
        }
    }

    impl Dial for Hosts {
        fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
            let member = self.members.get(&*url).copied();
            self.dialed.lock().unwrap().push(url);
            let connected = member.map(|here| {
                let (ours, theirs) = tokio::io::duplex(1 << 16);
                tokio::spawn(async move {
                    let service = service_fn(move |request| answer(here, request));
                    let builder = auto::Builder::new(TokioExecutor::new());
                    builder.serve_connection(TokioIo::new(theirs), service).await.ok();
                });
                Box::new(ours) as Box<dyn Io>
            });
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            future::ready(connected.ok_or_else(refused)).boxed()
        }
    }

    /// The response of a member to a ping that may be for another one.
    async fn answer(here: u64, request: http::Request<Incoming>) -> Result<http::Response<Body>, Infallible> {
        let called = Parties::read(request.headers()).unwrap().to;
        if here == REMOVER {
            return Ok(removed().into_http());
        }
        if called != here {
            let refusal = format!("member {MISMATCH}the call is for {called}, this is {here}");
            return Ok(Status::failed_precondition(refusal).into_http());
        }
        let pong = tower::service_fn(async |ping: Request<PingMessage>| {
            Ok::<_, Status>(Response::new(ping.into_inner()))
        });
        let codec = ProstCodec::<PingMessage, PingMessage>::default();
        Ok(Grpc::new(codec).unary(pong, request).await)
    }

    /// The connections from member 1 at `one` to member 2, whose URL in the membership is `old`.
    fn links(hosts: &Arc<Hosts>) -> Links {
        let (dial, timeout) = (Arc::clone(hosts) as Arc<dyn Dial>, Duration::from_secs(60));
        let links = Links::new(7, 1, dial, timeout, Failure::new(), &["one".to_owned()]);
        links.introduce(2, &Member { peer_urls: vec!["old".to_owned()] });
        links
    }

    async fn ping(links: &Links) -> Result<PingMessage, Status> {
        links.unary(2, Purpose::Control, wire::PING, PingMessage {}).await
    }

    fn at(urls: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(HeaderName::from_static(AT), HeaderValue::from_static(urls))])
    }

    /// A member may be restarted at another address before the membership is updated.
    #[tokio::test]
    async fn a_moved_member_is_reached_at_the_url_it_reports() {
        let hosts = Hosts::new([("old", 3), ("new", 2)]);
        let links = links(&hosts);
        let refused = ping(&links).await.unwrap_err();
        assert!(refused.message().contains(MISMATCH), "{refused}");
        assert_eq!(hosts.dialed(), ["old"]);

        links.called(2, &at("new")).unwrap();
        ping(&links).await.unwrap();
        assert_eq!(hosts.dialed(), ["old", "new", "new"], "both are checked, and one is connected to");
    }

    #[tokio::test]
    async fn a_member_that_reports_a_wrong_url_is_reached_at_its_known_one() {
        let hosts = Hosts::new([("old", 2), ("localhost", 1)]);
        let links = links(&hosts);
        links.called(2, &at("localhost")).unwrap();
        ping(&links).await.unwrap();
        assert_eq!(hosts.dialed(), ["old", "old"]);
    }

    /// The member must count as unreachable, not as one that refuses.
    #[tokio::test]
    async fn a_stopped_member_is_not_confused_with_another_at_the_url_it_reported() {
        let hosts = Hosts::new([("localhost", 1)]);
        let links = links(&hosts);
        links.called(2, &at("localhost")).unwrap();
        let down = ping(&links).await.unwrap_err();
        assert_eq!(down.code(), tonic::Code::Unavailable, "{down}");
        assert_eq!(hosts.dialed(), ["old", "localhost"]);

        // The URL that the member reports is that of this member.
        links.called(2, &at("one")).unwrap();
        ping(&links).await.unwrap_err();
        assert_eq!(hosts.dialed(), ["old"]);
    }

    /// A removed member must stop, not call elections forever. So the refusal must count as a response.
    #[tokio::test]
    async fn a_removed_member_learns_it_from_a_moved_member() {
        let hosts = Hosts::new([("new", REMOVER)]);
        let links = links(&hosts);
        links.called(2, &at("new")).unwrap();
        let refused = ping(&links).await.unwrap_err();
        assert!(is_removal(&refused), "{refused}");
        assert_eq!(hosts.dialed(), ["old", "new", "new"]);
    }

    #[tokio::test]
    async fn a_greeting_is_sent_to_all_other_members_with_the_own_url() {
        let hosts = Hosts::new([("old", 2), ("three", 3)]);
        let links = links(&hosts);
        links.introduce(1, &Member { peer_urls: vec!["one".to_owned()] });
        links.introduce(3, &Member { peer_urls: vec!["three".to_owned()] });
        links.greet().await;
        let mut dialed = hosts.dialed();
        dialed.sort();
        assert_eq!(dialed, ["old", "three"]);
        let call = links.link(2, Purpose::Control).unwrap().request(PingMessage {});
        assert_eq!(call.metadata().get(AT).unwrap().to_str().unwrap(), "one");
    }

    #[test]
    fn reported_urls_are_limited_and_tried_last() {
        let urls = Urls::default();
        let after = |said: &str| {
            urls.hear(Some(&HeaderValue::from_str(said).unwrap()));
            urls.sought(1).urls
        };
        assert_eq!(after("a"), ["a"]);
        urls.learn(&["a".to_owned(), "b".to_owned()]);
        assert_eq!(after("c a"), ["b", "a", "c"]);
        assert_eq!(after("1 2 3 4 5 6"), ["b", "a", "1", "2", "3", "4"]);
        assert_eq!(after(&"c".repeat(SAID_BYTES + 1)), ["b", "a"]);
        urls.hear(None);
        assert!(!urls.sought(0).is_doubtful());
        assert_eq!(say(&[]), None);
        assert_eq!(say(&["c".repeat(SAID_BYTES + 1)]), None);
    }
}
