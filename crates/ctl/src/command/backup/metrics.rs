//! Serves the metrics of `backup run` over HTTP.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use backup::Monitor;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

const REQUEST_BYTES_MAX: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Clients of this port must not use up the file descriptors of the backup.
const CONNECTIONS_MAX: usize = 64;
/// The pause after a failed accept, which would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Answers one request on each connection.
pub(super) async fn serve(listener: TcpListener, monitor: Arc<Monitor>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let monitor = monitor.clone();
        tokio::spawn(
            async move { drop((tokio::time::timeout(TIMEOUT, answer(stream, &monitor)).await, permit)) },
        );
    }
}

async fn answer(mut stream: TcpStream, monitor: &Monitor) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let (status, body) = match request.split([' ', '?']).take(2).eq(["GET", "/metrics"]) {
        true => ("200 OK", monitor.metrics()),
        false => ("404 Not Found", "only GET /metrics is served\n".to_owned()),
    };
    let headers = format!("content-type: text/plain; version=0.0.4\r\ncontent-length: {}", body.len());
    stream
        .write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\nconnection: close\r\n\r\n{body}").as_bytes())
        .await?;
    stream.shutdown().await
}
