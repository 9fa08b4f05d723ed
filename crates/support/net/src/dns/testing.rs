//! A DNS server for tests, on a free port of the loopback.

use std::net::SocketAddr;

use hickory_resolver::proto::op::{Message, MessageType, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, AAAA, PTR, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record};
use tokio::net::UdpSocket;

/// Names, each with a record: `A ADDRESS`, `AAAA ADDRESS`, `PTR NAME` or `SRV PRIORITY PORT TARGET`. Names
/// end with a dot.
pub type Zone = &'static [(&'static str, &'static str)];

/// Serves a zone until the runtime ends.
///
/// # Panics
/// The zone is malformed, or no socket is to be had.
pub async fn serve(zone: Zone) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
    let address = socket.local_addr().expect("it is bound");
    tokio::spawn(async move {
        let mut packet = [0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            let Ok(question) = Message::from_vec(&packet[..length]) else { continue };
            let answer = answer(&question, zone).to_vec().expect("an answer can be encoded");
            if socket.send_to(&answer, from).await.is_err() {
                break;
            }
        }
    });
    address
}

fn answer(question: &Message, zone: Zone) -> Message {
    let mut answer = question.clone();
    answer.metadata.message_type = MessageType::Response;
    let Some(query) = question.queries.first() else { return answer };
    let named = zone.iter().filter(|(name, _)| name.eq_ignore_ascii_case(&query.name().to_string()));
    let records: Vec<RData> = named.map(|(_, record)| data(record)).collect();
    let is_known = !records.is_empty();
    answer.metadata.response_code = if is_known { ResponseCode::NoError } else { ResponseCode::NXDomain };
    for data in records.into_iter().filter(|data| data.record_type() == query.query_type()) {
        answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
    }
    answer
}

fn data(record: &str) -> RData {
    let name = |text: &str| Name::from_utf8(text).expect("a name");
    match record.split(' ').collect::<Vec<_>>()[..] {
        ["A", address] => RData::A(A(address.parse().expect("an IPv4 address"))),
        ["AAAA", address] => RData::AAAA(AAAA(address.parse().expect("an IPv6 address"))),
        ["PTR", target] => RData::PTR(PTR(name(target))),
        ["SRV", priority, port, target] => {
            let number = |text: &str| text.parse().expect("a number");
            RData::SRV(SRV::new(number(priority), 0, number(port), name(target)))
        }
        _ => panic!("no record: {record}"),
    }
}
