//! The resident memory of a server, read from its metrics.

use diagnosis::Scrape;
use tls::{Connector, Settings};

pub(super) const METRIC: &str = "process_resident_memory_bytes";

/// Reads the metric from a host, over TLS if `tls` is given. The error is a line to print. Unlike etcdctl,
/// this honours `--cacert`, and needs a client certificate only if the server requires one.
pub(super) async fn resident_bytes(host: &str, tls: Option<Settings>) -> Result<f64, String> {
    let connector = tls
        .map(Connector::http1)
        .transpose()
        .map_err(|error| format!("client certificate error: {error}"))?;
    let text = Box::pin(serve::http1::metrics(host, connector.as_ref())).await;
    parse(&text.map_err(|error| format!("fetch error: {error}"))?)
}

fn parse(text: &str) -> Result<f64, String> {
    let value = Scrape::parse(text).value(METRIC).ok_or_else(|| format!("could not find: {METRIC}"))?;
    value.map_err(|error| format!("parse error: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A TLS server with a self-signed certificate. The client reads the metric only if it skips
    /// verification.
    #[tokio::test]
    async fn the_metric_is_read_over_tls() {
        let directory = tempfile::tempdir().unwrap();
        let certificate = tls::self_signed(directory.path(), &["127.0.0.1".to_owned()], 1).unwrap();
        let acceptor = tls::Acceptor::new(certificate, tls::Side::Client).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let serving = tokio::spawn(async move {
            loop {
                let (socket, remote) = listener.accept().await.unwrap();
                let Some(mut stream) = acceptor.accept(socket, Some(remote)).await else { continue };
                let mut request = [0; 5];
                stream.read_exact(&mut request).await.unwrap();
                assert_eq!(&request, b"GET /");
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nprocess_resident_memory_bytes 7\n").await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        let unverified = Settings { insecure_skip_verify: true, ..Settings::default() };
        assert_eq!(resident_bytes(&host, Some(unverified)).await, Ok(7.0));
        let refused = resident_bytes(&host, Some(Settings::default())).await.unwrap_err();
        assert!(refused.starts_with("fetch error: "), "{refused}");
        serving.abort();
    }

    #[test]
    fn the_metric_is_found_among_others() {
        let text = "HTTP/1.0 200 OK\r\n\r\n# TYPE process_resident_memory_bytes gauge\n\
                    process_resident_memory_bytes_max 1\nprocess_resident_memory_bytes 2.5e+07\n";
        assert_eq!(parse(text), Ok(25_000_000.0));
        assert_eq!(parse("x 1"), Err("could not find: process_resident_memory_bytes".into()));
        assert!(parse("process_resident_memory_bytes x").unwrap_err().starts_with("parse error: "));
    }
}
