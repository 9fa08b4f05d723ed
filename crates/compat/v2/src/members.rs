//! The routes `/v2/machines` and `/v2/members`, and what `/v2/stats` tells about a member.

use std::collections::BTreeMap;

use api::etcdserverpb::{
    Member as Listed, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use api::status::{Code, MEMBER_EXIST, MEMBER_NOT_FOUND, PEER_URL_EXIST};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::accounts;
use crate::error::{Number, Refusal};
use crate::member::{Member, Peer};
use crate::node::{now, timestamp};
use crate::service::{Body, allowed, json, text};

/// A member as clients of this API see it.
#[derive(Serialize)]
struct MemberJson<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

impl<'a> From<&'a Listed> for MemberJson<'a> {
    fn from(member: &'a Listed) -> Self {
        let peer_urls = &*member.peer_ur_ls;
        let client_urls = &*member.client_ur_ls;
        Self { id: format!("{:x}", member.id), name: &member.name, peer_urls, client_urls }
    }
}

/// The body of a request to add or change a member.
#[derive(Deserialize)]
struct PeerUrls {
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

async fn list<M: Member>(member: &M) -> Result<Vec<Listed>, Refusal> {
    let request = MemberListRequest { linearizable: false };
    let answer: MemberListResponse = member.call("/etcdserverpb.Cluster/MemberList", request).await?;
    Ok(answer.members)
}

pub(crate) async fn machines<M: Member>(member: &M, request: &Request<Bytes>) -> Response<Body> {
    if let Err(refused) = allowed(request, &[Method::GET, Method::HEAD]) {
        return refused;
    }
    match list(member).await {
        Ok(members) => {
            let mut urls: Vec<String> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
            urls.sort();
            text(StatusCode::OK, urls.join(", "))
        }
        Err(refusal) => refuse(&refusal),
    }
}

pub(crate) async fn serve<M: Member>(member: &M, request: &Request<Bytes>, id: &str) -> Response<Body> {
    if let Err(refused) = allowed(request, &[Method::GET, Method::POST, Method::DELETE, Method::PUT]) {
        return refused;
    }
    if request.method() != Method::GET {
        match accounts::is_root(member, request.headers()).await {
            Ok(true) => {}
            Ok(false) => return unauthorized(),
            Err(refusal) => return refuse(&refusal),
        }
    }
    let answered = match *request.method() {
        Method::GET => read(member, id).await,
        Method::POST => match urls(request) {
            Ok(urls) => add(member, urls).await,
            Err(refused) => return refused,
        },
        _ => {
            if id.is_empty() {
                return text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            }
            let Ok(number) = u64::from_str_radix(id, 16) else {
                return message(StatusCode::NOT_FOUND, format!("No such member: {id}"));
            };
            if *request.method() == Method::DELETE {
                remove(member, number).await
            } else {
                match urls(request) {
                    Ok(urls) => update(member, number, urls).await,
                    Err(refused) => return refused,
                }
            }
        }
    };
    answered.unwrap_or_else(|refusal| match &*refusal.text {
        text if text == MEMBER_NOT_FOUND.text() => {
            message(StatusCode::NOT_FOUND, format!("No such member: {id}"))
        }
        text if text == MEMBER_EXIST.text() => message(StatusCode::CONFLICT, "membership: ID exists"),
        text if text == PEER_URL_EXIST.text() => message(StatusCode::CONFLICT, "membership: peerURL exists"),
        _ => refuse(&refusal),
    })
}

async fn read<M: Member>(member: &M, id: &str) -> Result<Response<Body>, Refusal> {
    #[derive(Serialize)]
    struct Members<'a> {
        members: Vec<MemberJson<'a>>,
    }
    let listed = list(member).await?;
    Ok(match id {
        "" => line(StatusCode::OK, &Members { members: listed.iter().map(MemberJson::from).collect() }),
        "leader" => match listed.iter().find(|listed| listed.id == member.position().leader) {
            Some(leader) => line(StatusCode::OK, &MemberJson::from(leader)),
            None => message(StatusCode::SERVICE_UNAVAILABLE, "During election"),
        },
        _ => message(StatusCode::NOT_FOUND, "Not found"),
    })
}

async fn add<M: Member>(member: &M, urls: Vec<String>) -> Result<Response<Body>, Refusal> {
    let request = MemberAddRequest { peer_ur_ls: urls, is_learner: false };
    let added: MemberAddResponse = member.call("/etcdserverpb.Cluster/MemberAdd", request).await?;
    Ok(line(StatusCode::CREATED, &MemberJson::from(&added.member.unwrap_or_default())))
}

async fn update<M: Member>(member: &M, id: u64, urls: Vec<String>) -> Result<Response<Body>, Refusal> {
    let request = MemberUpdateRequest { id, peer_ur_ls: urls };
    let _: MemberUpdateResponse = member.call("/etcdserverpb.Cluster/MemberUpdate", request).await?;
    Ok(empty())
}

async fn remove<M: Member>(member: &M, id: u64) -> Result<Response<Body>, Refusal> {
    let request = MemberRemoveRequest { id };
    let _: MemberRemoveResponse = member.call("/etcdserverpb.Cluster/MemberRemove", request).await?;
    Ok(empty())
}

/// Reads the peer URLs from the body of a request.
fn urls(request: &Request<Bytes>) -> Result<Vec<String>, Response<Body>> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let kind = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if kind != "application/json" {
        let why = format!("Bad Content-Type {kind}, accept application/json");
        return Err(message(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    let parsed: Result<PeerUrls, _> = serde_json::from_slice(request.body());
    parsed.map(|body| body.peer_urls).map_err(|error| message(StatusCode::BAD_REQUEST, error.to_string()))
}

/// The body of `/v2/stats/self`.
pub(crate) async fn own_stats<M: Member>(member: &M) -> Response<Body> {
    let listed = match list(member).await {
        Ok(listed) => listed,
        Err(refusal) => return refuse(&refusal),
    };
    let position = member.position();
    let activity = member.activity();
    let own = listed.iter().find(|listed| listed.id == position.member);
    let started = now() - i64::try_from(activity.uptime.as_nanos()).unwrap_or(i64::MAX);
    let is_leader = position.leader == position.member;
    let leader = if position.leader == 0 { String::new() } else { format!("{:x}", position.leader) };
    let sent: u64 = activity.peers.iter().flat_map(|peer| &peer.counts).sum();
    let stats = serde_json::json!({
        "name": own.map_or("", |own| &own.name),
        "id": format!("{:x}", position.member),
        "state": if is_leader { "StateLeader" } else { "StateFollower" },
        "startTime": timestamp(started),
        "leaderInfo": { "leader": leader },
        "sendAppendRequestCnt": sent,
    });
    json(StatusCode::OK, stats.to_string())
}

/// The body of `/v2/stats/leader`.
pub(crate) fn leader_stats<M: Member>(member: &M) -> Response<Body> {
    let position = member.position();
    if position.leader != position.member {
        return message(StatusCode::FORBIDDEN, "not current leader");
    }
    let peers = member.activity().peers;
    let followers: BTreeMap<String, Value> =
        peers.iter().map(|peer| (format!("{:x}", peer.id), follower(peer))).collect();
    let stats = serde_json::json!({ "leader": format!("{:x}", position.leader), "followers": followers });
    json(StatusCode::OK, stats.to_string())
}

/// The messages to a follower. Only the average is exact; the others follow from the buckets.
#[expect(clippy::cast_precision_loss, reason = "statistics need no precision")]
fn follower(peer: &Peer) -> Value {
    let answered: u64 = peer.counts.iter().sum();
    let average = if answered == 0 { 0.0 } else { peer.sum / answered as f64 };
    let bound = |bucket: usize| peer.bounds.get(bucket).or(peer.bounds.last()).copied().unwrap_or_default();
    let below = |bucket: usize| bucket.checked_sub(1).map_or(0.0, bound);
    let filled = || peer.counts.iter().enumerate().filter(|(_, count)| **count > 0);
    let squares: f64 = filled()
        .map(|(bucket, count)| {
            let middle = f64::midpoint(below(bucket), bound(bucket));
            *count as f64 * (middle - average).powi(2)
        })
        .sum();
    let deviation = if answered == 0 { 0.0 } else { (squares / answered as f64).sqrt() };
    let milliseconds = |seconds: f64| seconds * 1000.0;
    serde_json::json!({
        "latency": {
            "current": milliseconds(average),
            "average": milliseconds(average),
            "standardDeviation": milliseconds(deviation),
            "minimum": milliseconds(filled().next().map_or(0.0, |(bucket, _)| below(bucket))),
            "maximum": milliseconds(filled().next_back().map_or(0.0, |(bucket, _)| bound(bucket))),
        },
        "counts": { "fail": peer.failures, "success": answered },
    })
}

pub(crate) fn line(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    let mut line = serde_json::to_vec(value).expect("texts and numbers can be written");
    line.push(b'\n');
    json(status, line)
}

fn empty() -> Response<Body> {
    let mut response = Response::new(Body::Full(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// An error of the routes that are not for keys.
pub(crate) fn message(status: StatusCode, text: impl Into<String>) -> Response<Body> {
    json(status, serde_json::json!({ "message": text.into() }).to_string())
}

pub(crate) fn unauthorized() -> Response<Body> {
    message(StatusCode::UNAUTHORIZED, "Insufficient credentials")
}

pub(crate) fn refuse(refusal: &Refusal) -> Response<Body> {
    if refusal.is_unauthorized() {
        return unauthorized();
    }
    let is_invalid = refusal.code == Code::InvalidArgument;
    let status = if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::INTERNAL_SERVER_ERROR };
    // etcd says only "Internal Server Error".
    message(refusal.limit().map_or(status, Number::status), &refusal.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_follow_from_the_buckets() {
        let bounds = vec![0.001, 0.002, 0.004];
        let counts = vec![0, 3, 1, 0];
        let stats = follower(&Peer { id: 1, failures: 2, bounds, counts, sum: 0.008 });
        assert_eq!(stats["counts"], serde_json::json!({ "fail": 2, "success": 4 }));
        let latency = |name| stats["latency"][name].as_f64().unwrap();
        assert_eq!([latency("minimum"), latency("average"), latency("maximum")], [1.0, 2.0, 4.0]);
        let none = follower(&Peer::default());
        assert_eq!(none["latency"]["standardDeviation"], 0.0);
    }
}
