//! The headers with which each call names its caller and the called member.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::MetadataMap;

use crate::application::LogId;
use crate::log_store::roster::LogNumbers;

const CLUSTER: &str = "raftlog-cluster";
const FROM: &str = "raftlog-from";
const TO: &str = "raftlog-to";
const PROCESS: &str = "raftlog-process";
/// The caller's [`RequestHandler::introduction`](crate::dial::RequestHandler::introduction).
pub(super) const INTRODUCTION: &str = "raftlog-introduction-bin";
/// The logs that the caller knows, as pairs `MEMBER=NUMBER`.
const LOGS: &str = "raftlog-logs";
/// The two parts of a [`Location`].
const AT: &str = "raftlog-at";
const MEMBERSHIP: &str = "raftlog-membership";
const GREETING: &str = "raftlog-greeting";
/// A longer [`AT`] is neither sent nor accepted.
const AT_BYTES_MAX: usize = 1024;
/// Further URLs in [`AT`] are ignored.
const AT_URLS_MAX: usize = 4;

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The cluster, caller and called member of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Parties {
    pub(crate) cluster: u64,
    pub(crate) from: u64,
    /// The random number that the caller drew at its start.
    pub(crate) process: u64,
    pub(crate) to: u64,
}

impl Parties {
    pub(crate) fn headers(self) -> HeaderMap {
        let ids = [(CLUSTER, self.cluster), (FROM, self.from), (PROCESS, self.process), (TO, self.to)];
        let headers = ids.map(|(name, id)| {
            let value = HeaderValue::from_str(&format!("{id:x}")).expect("digits are a header's value");
            (HeaderName::from_static(name), value)
        });
        HeaderMap::from_iter(headers)
    }

    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let id = |name| u64::from_str_radix(text(headers, name)?, 16).ok();
        Some(Self { cluster: id(CLUSTER)?, from: id(FROM)?, process: id(PROCESS)?, to: id(TO)? })
    }
}

/// The URLs that a membership has for a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) urls: Vec<String>,
    /// The position of that membership in the log.
    pub(crate) membership: Option<LogId>,
}

impl Location {
    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        let urls = Some(self.urls.join(" ")).filter(|urls| (1..=AT_BYTES_MAX).contains(&urls.len()));
        for (name, text) in [(AT, urls), (MEMBERSHIP, self.membership.map(|position| position.to_string()))] {
            if let Some(Ok(value)) = text.map(HeaderValue::try_from) {
                headers.insert(name, value);
            }
        }
    }

    pub(crate) fn read(headers: &HeaderMap) -> Self {
        let membership = text(headers, MEMBERSHIP).and_then(|position| {
            let (term, index) = position.split_once('.')?;
            Some(LogId { term: term.parse().ok()?, index: index.parse().ok()? })
        });
        Self { urls: caller_urls(headers).map(str::to_owned).collect(), membership }
    }
}

/// What a process says about itself once per election timeout, for a member that cannot [call it back](super::callers).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// Whether a call of another member has reached the port of this process.
    pub(crate) was_called: bool,
    /// The indexes of its last applied entry, and of its last entry.
    pub(crate) applied: u64,
    pub(crate) last: u64,
}

impl Greeting {
    pub(crate) fn write(self, headers: &mut MetadataMap) {
        let text = format!("{} {} {}", u8::from(self.was_called), self.applied, self.last);
        headers.insert(GREETING, text.parse().expect("digits are a header's value"));
    }

    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let mut words = text(headers, GREETING)?.split(' ');
        let mut number = || words.next()?.parse::<u64>().ok();
        Some(Self { was_called: number()? == 1, applied: number()?, last: number()? })
    }
}

pub(crate) fn caller_urls(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let urls = text(headers, AT).filter(|urls| urls.len() <= AT_BYTES_MAX).unwrap_or_default();
    urls.split(' ').filter(|url| !url.is_empty()).take(AT_URLS_MAX)
}

/// The introduction in the headers of a call; empty if there is none, and `None` if it is malformed.
pub(crate) fn introduction(headers: &HeaderMap) -> Option<Bytes> {
    let Some(value) = headers.get(INTRODUCTION) else { return Some(Bytes::new()) };
    let only = HeaderMap::from_iter([(HeaderName::from_static(INTRODUCTION), value.clone())]);
    MetadataMap::from_headers(only).get_bin(INTRODUCTION)?.to_bytes().ok()
}

pub(crate) fn write_logs(headers: &mut MetadataMap, logs: &LogNumbers) {
    let pairs: Vec<_> = logs.iter().map(|(member, log)| format!("{member:x}={log:x}")).collect();
    headers.insert(LOGS, pairs.join(" ").parse().expect("digits are a header's value"));
}

pub(crate) fn logs(headers: &HeaderMap) -> LogNumbers {
    let number = |text| u64::from_str_radix(text, 16).ok();
    let pairs = text(headers, LOGS).unwrap_or_default().split(' ').filter_map(|pair| pair.split_once('='));
    pairs.filter_map(|(member, log)| number(member).zip(number(log))).collect()
}
