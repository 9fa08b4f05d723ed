//! The client's view, with each fault and the harmless situations that look like it.

use api::etcdrs::v1::CheckClusterResponse;
use api::etcdserverpb::{Member, ResponseHeader};

use crate::{Obstacle, Responder, Visit, add_visits};

const WRONG_HOST: &str =
    "tls: failed to verify certificate: x509: certificate is valid for 10.0.0.9, not 10.0.0.2";

fn url(host: &str) -> String {
    format!("https://{host}:2379")
}

/// A member of the cluster 1, whose members a, b and c advertise their names.
fn member(name: &str) -> Responder {
    let listed = |name: &str| Member {
        id: name.as_bytes()[0].into(),
        name: name.to_owned(),
        client_ur_ls: vec![url(name)],
        peer_ur_ls: vec![format!("https://{name}:2380")],
        is_learner: false,
    };
    let members = ["a", "b", "c"].map(listed).into();
    Responder {
        cluster_id: 1,
        member_id: listed(name).id,
        members,
        started: Some(50.0),
        ..Responder::default()
    }
}

/// Each word is `HOST=RESULT`, and begins with `+` for a given URL. The report is from a.
fn findings(line: &str) -> String {
    let visit = |word: &str| {
        let (host, result) = word.trim_start_matches('+').split_once('=').unwrap();
        let other = || Responder { cluster_id: 2, ..member("a") };
        let result = match result {
            "closed" => Err(Obstacle::Other("connection refused".to_owned())),
            "untrusted" => {
                Err(Obstacle::Handshake("x509: certificate signed by unknown authority".to_owned()))
            }
            "misnamed" => Err(Obstacle::Handshake(WRONG_HOST.to_owned())),
            "stuck" => Ok(Responder { read_error: Some("timeout".to_owned()), ..member("b") }),
            "rekeyed" => Ok(Responder { rejects_token: true, ..member("b") }),
            "stalling" => Ok(Responder { is_stalling: true, ..member("b") }),
            "learner" => Err(Obstacle::Learner),
            "other" => Ok(other()),
            "standby" => Ok(Responder { source: vec![url("b")], ..other() }),
            "twin" => Ok(Responder { started: Some(50.3), ..member("a") }),
            "jitter" => Ok(Responder { started: Some(51.0), ..member("a") }),
            "forced" => Ok(Responder { members: member("b").members[1..2].into(), ..member("b") }),
            name => Ok(member(name)),
        };
        Visit { url: url(host), is_given: word.starts_with('+'), result, certificates: Vec::new() }
    };
    let header = Some(ResponseHeader { cluster_id: 1, member_id: b'a'.into(), ..ResponseHeader::default() });
    let mut report = CheckClusterResponse { header, ..CheckClusterResponse::default() };
    add_visits(&mut report, &line.split_whitespace().map(visit).collect::<Vec<_>>(), 0);
    let lines = report
        .findings
        .iter()
        .map(|one| format!("{:?} {} {}", one.severity(), one.check, one.members.concat()));
    lines.collect::<Vec<_>>().join("; ")
}

const CASES: &str = "
    +a=a b=b c=c ->
    +a=a +alias=jitter +balancer=c ->
    +a=a +b=closed -> Warning endpoints b
    +a=a +gone=closed -> Warning endpoints
    +localhost=a a=closed b=closed -> Unchecked endpoints a; Unchecked endpoints b
    +a=a b=stuck -> Warning endpoints b
    +a=a b=rekeyed -> Warning endpoints b
    +a=a +b=stalling -> Warning endpoints b
    +a=a +b=learner -> Advice endpoints b
    +a=a b=learner ->
    +a=a +b=untrusted -> Warning certificates b
    +a=a b=untrusted -> Warning certificates b
    +balancer=a a=untrusted b=untrusted -> Unchecked endpoints a; Unchecked endpoints b
    +balancer=a a=misnamed -> Unchecked endpoints a
    +balancer=a a=a b=misnamed -> Warning certificates b
    +localhost=a a=misnamed -> Warning certificates a
    +a=a +x=other -> Critical endpoints
    +x=other +a=a -> Critical endpoints
    +a=a +x=twin -> Critical endpoints
    +a=a +b=forced -> Critical endpoints b
    +a=a b=other -> Warning endpoints b
    +a=a +x=standby b=b -> Unchecked endpoints
    +a=a +x=standby -> Unchecked endpoints
    +a=a +x=standby b=twin -> Critical endpoints ; Warning endpoints b";

#[test]
fn a_url_fails_the_check_only_if_clients_suffer() {
    for (visits, expected) in CASES.lines().filter_map(|line| line.split_once("->")) {
        assert_eq!(findings(visits).trim(), expected.trim(), "{visits}");
    }
}
