//! A name server for the hosts of a trial.

use tokio::net::UdpSocket;

use super::network::{HOSTS, address, host_name};

const HEADER_BYTES: usize = 12;
/// The type A and the class IN.
const IPV4: [u8; 4] = [0, 1, 0, 1];

/// Responds to queries until the process ends.
pub(super) async fn serve(socket: UdpSocket) {
    let mut query = [0; 1500];
    loop {
        if let Ok((length, caller)) = socket.recv_from(&mut query).await
            && let Some(response) = response(&query[..length])
        {
            // This fails if the router drops the packet.
            drop(socket.send_to(&response, caller).await);
        }
    }
}

fn response(query: &[u8]) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut at = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
        at += 1 + length;
    }
    let mut response = query.get(..=at + IPV4.len())?.to_vec();
    let host = (0..HOSTS).find(|host| host_name(*host) == labels.join("."));
    let record = host.filter(|_| response.ends_with(&IPV4));
    // An authoritative response, without an error or with NXDOMAIN; then the numbers of questions and records.
    let code = if host.is_some() { 0x80 } else { 0x83 };
    response[2..HEADER_BYTES].copy_from_slice(&[0x85, code, 0, 1, 0, record.is_some().into(), 0, 0, 0, 0]);
    if let Some(host) = record {
        // The name in the question, the type, 5 s to live, and the address with its length.
        response.extend([&[0xc0, 12][..], &IPV4, &[0, 0, 0, 5, 0, 4], &address(host).octets()].concat());
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_query_for_a_host_gets_an_address() {
        let query = |host: &str, kind| {
            [b"id\x01\0\0\x01\0\0\0\0\0\0\x02", host.as_bytes(), b"\x05bench\x04test\0", &[0, kind, 0, 1]]
                .concat()
        };
        let whole = query("m2", 1);
        assert!(response(&whole).unwrap().ends_with(&address(2).octets()));
        assert_eq!(response(&query("m2", 28)).unwrap()[3..8], [0x80, 0, 1, 0, 0]);
        assert_eq!(response(&query("m9", 1)).unwrap()[3..8], [0x83, 0, 1, 0, 0]);
        assert!((0..whole.len()).all(|length| response(&whole[..length]).is_none()));
    }
}
