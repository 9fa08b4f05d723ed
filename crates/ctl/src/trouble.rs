//! Finds out why an endpoint does not answer. Like etcdctl, a command that fails logs the reason on stderr:
//! "context deadline exceeded" alone does not tell a stopped member from a wrong URL.

use std::time::Duration;

use client::Error;
use futures_util::future::join_all;
use tls::{Connector, Settings};
use tokio::time::timeout;

use crate::output::err_line;
use crate::printer::json_string;
use crate::{go, https_proxy};

/// How long an endpoint may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Logs a warning for each endpoint that cannot be used. `uses_tls` says whether the client uses TLS for
/// endpoints without a scheme.
pub(crate) async fn log(endpoints: &[String], uses_tls: bool) {
    let reasons = join_all(endpoints.iter().map(|endpoint| reason(endpoint, uses_tls))).await;
    for (endpoint, reason) in endpoints.iter().zip(reasons) {
        if let Some(reason) = reason {
            let [endpoint, reason] = [endpoint, &reason].map(|text| json_string(text));
            err_line(format!(
                "{{\"level\":\"warn\",\"msg\":\"cannot use endpoint\",\"endpoint\":{endpoint},\"error\":{reason}}}"
            ));
        }
    }
}

/// Why an endpoint cannot be used; `None` if there is no reason to see, or for a Unix socket.
pub(crate) async fn reason(endpoint: &str, uses_tls: bool) -> Option<String> {
    let (uses_tls, address) = match endpoint.split_once("://") {
        None => (uses_tls, endpoint),
        Some(("http", address)) => (false, address),
        Some(("https", address)) => (true, address),
        Some(_) => return None,
    };
    let stream = match timeout(CONNECT_TIMEOUT, https_proxy::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Some(format!("dial tcp {address}: {}", go::os_error(&error))),
        Err(_) => return Some(format!("dial tcp {address}: i/o timeout")),
    };
    if uses_tls {
        return None;
    }
    let connector = Connector::new(Settings { insecure_skip_verify: true, ..Settings::default() }).ok()?;
    let answer = timeout(CONNECT_TIMEOUT, connector.connect(net::host(address), stream)).await;
    matches!(answer, Ok(Ok(_))).then(|| format!("the endpoint uses TLS; write https://{address}"))
}

/// Replaces the protocol error that tonic reports for a plain HTTP response.
pub(crate) fn readable(error: Error) -> Error {
    let Error::Rpc { code, message } = &error else { return error };
    let Some((_, status)) = message.split_once(" while receiving response with status: ") else {
        return error;
    };
    let cause = match status.split(' ').next() {
        Some("404") => "it may be a peer URL",
        Some("502" | "503" | "504") => {
            "it may be the peer URL of a starting member, or a proxy that reaches no member"
        }
        _ => "it may belong to another program",
    };
    Error::Rpc { code: *code, message: format!("{status}: the endpoint does not serve clients; {cause}") }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Regression: the text of a 503 response was reported as an invalid compression flag.
    #[test]
    fn a_plain_http_response_is_reported_by_its_status() {
        let shown = |message: &str| {
            readable(Error::Rpc { code: client::Code::Internal, message: message.to_owned() })
        };
        let garbled = "protocol error: received message with invalid compression flag: 116 (valid flags are 0 and 1) \
                       while receiving response with status: 503 Service Unavailable";
        let text = shown(garbled).to_string();
        assert!(text.contains("503 Service Unavailable: the endpoint does not serve clients"), "{text}");
        assert!(!text.contains("compression"), "{text}");
        assert!(shown("etcdserver: no leader").to_string().ends_with("etcdserver: no leader"));
    }

    #[tokio::test]
    async fn a_refused_connection_and_a_missing_https_are_named() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let refused = format!("dial tcp {address}: connection refused");
        assert_eq!(reason(&address, true).await, Some(refused.clone()));
        assert_eq!(reason(&format!("http://{address}"), true).await, Some(refused));
        let port = address.trim_start_matches("127.0.0.1");
        assert_eq!(reason(port, true).await, Some(format!("dial tcp {port}: connection refused")));

        let dir = tempfile::tempdir().unwrap();
        let settings = tls::self_signed(dir.path(), &["127.0.0.1".to_owned()], 1).unwrap();
        let acceptor = tls::Acceptor::new(settings, tls::Side::Client).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, remote)) = listener.accept().await {
                drop(acceptor.accept(stream, Some(remote)).await);
            }
        });
        let expected = format!("the endpoint uses TLS; write https://{address}");
        assert_eq!(reason(&address, false).await, Some(expected));
        assert_eq!(reason(&format!("https://{address}"), false).await, None);
    }
}
