//! A minimal HTTP client: one request per connection.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::Member;

/// A response whose body may still be arriving.
#[derive(Debug)]
pub struct Http {
    /// The status of the answer.
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub headers: String,
    connection: BufReader<TcpStream>,
}

impl Http {
    /// Sends a request with additional headers, given as `name: value`, and waits for the response headers.
    ///
    /// # Panics
    /// If there is no response.
    pub async fn send(member: &Member, method: &str, path: &str, headers: &[&str], body: &str) -> Self {
        Self::send_to(member.advertised_url().trim_start_matches("http://"), method, path, headers, body)
            .await
    }

    /// Sends a request to another port than the client port.
    ///
    /// # Panics
    /// If there is no response.
    pub async fn send_to(address: &str, method: &str, path: &str, headers: &[&str], body: &str) -> Self {
        // HTTP/1.0 has no chunked encoding: the body ends with the connection.
        let mut request = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\n");
        for header in headers {
            request.push_str(header);
            request.push_str("\r\n");
        }
        if !body.is_empty() {
            request.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        let mut socket = TcpStream::connect(address).await.expect("the client port is served");
        socket.write_all(format!("{request}\r\n{body}").as_bytes()).await.expect("a request can be sent");
        let mut connection = BufReader::new(socket);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = connection.read_line(&mut head).await.expect("headers are text");
            assert!(read > 0, "no answer to {method} {path}: {head:?}");
        }
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        Self { status, headers: head.to_lowercase(), connection }
    }

    /// The next line of the body; empty at the end.
    ///
    /// # Panics
    /// If it is not text.
    pub async fn line(&mut self) -> String {
        let mut line = String::new();
        self.connection.read_line(&mut line).await.expect("a line of text");
        line
    }

    /// The rest of the body.
    ///
    /// # Panics
    /// If it is not text.
    pub async fn body(self) -> String {
        String::from_utf8(self.bytes().await).expect("a body of text")
    }

    /// The rest of the body, which may be binary.
    ///
    /// # Panics
    /// If the connection fails.
    pub async fn bytes(mut self) -> Vec<u8> {
        let mut body = Vec::new();
        self.connection.read_to_end(&mut body).await.expect("a whole body");
        body
    }
}
