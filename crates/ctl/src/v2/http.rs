//! Requests over plain HTTP to the first endpoint that answers.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, Version};
use tls::{Connector, Settings};

use super::response::{Refusal, Response};
use super::{Output, V2Globals};
use crate::discovery;
use crate::failure::{Failure, Result};
use crate::go;
use crate::output::err_line;

/// etcd's client port, and the one from before etcd 2.
const DEFAULT: [&str; 2] = ["http://127.0.0.1:2379", "http://127.0.0.1:4001"];

/// Encoded parameters.
#[derive(Clone, Debug, Default)]
pub(super) struct Form(String);

impl Form {
    pub(super) fn new(pairs: &[(&str, &str)]) -> Self {
        let mut form = Self::default();
        pairs.iter().for_each(|(name, value)| form.add(name, value));
        form
    }

    pub(super) fn add(&mut self, name: &str, value: &str) {
        if !self.0.is_empty() {
            self.0.push('&');
        }
        self.0.push_str(&format!("{name}={}", encoded(value, "")));
    }
}

/// Escapes everything but letters, digits, `-._~` and the characters in `kept`.
fn encoded(text: &str, kept: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        let is_kept =
            byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.as_bytes().contains(&byte);
        if is_kept {
            encoded.push(byte.into());
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// The members, and how to reach them.
#[derive(Debug)]
pub(super) struct Endpoints {
    urls: Vec<String>,
    tls: Settings,
    /// The value of the header `Authorization`.
    credentials: Option<String>,
    timeout: Duration,
    debug: bool,
    is_json: bool,
}

/// A response: status, value of `X-Etcd-Index`, and body.
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) index: u64,
    pub(super) body: Vec<u8>,
}

impl Endpoints {
    pub(super) async fn new(globals: &V2Globals) -> Result<Self> {
        let mut urls = globals.endpoints.clone();
        if let Some(domain) = &globals.discovery_srv {
            urls = discovery::endpoints(domain, "").await?;
        }
        crate::secrets::refuse_logins(&urls, "--username")?;
        urls.retain(|url| !url.trim().is_empty());
        if urls.is_empty() {
            urls = DEFAULT.map(str::to_owned).to_vec();
        }
        let credentials = match &globals.username {
            None => None,
            Some(user) if user.contains(':') => Some(user.clone()),
            Some(name) => Some(format!("{name}:{}", crate::prompt::ask("Password: ")?)),
        };
        Ok(Self {
            urls: urls.iter().map(|url| url.trim().trim_end_matches('/').to_owned()).collect(),
            tls: Settings {
                trusted_ca_file: globals.ca_file.clone(),
                cert_file: globals.cert_file.clone(),
                key_file: globals.key_file.clone(),
                ..Settings::default()
            },
            credentials: credentials.map(|text| format!("Basic {}", BASE64.encode(text))),
            timeout: globals.timeout,
            debug: globals.debug,
            is_json: globals.output == Output::Json,
        })
    }

    /// Sends a request for a node.
    pub(super) async fn keys(&self, method: &str, key: &str, query: &Form, body: &Form) -> Result<Response> {
        self.response(self.send(method, &keys_path(key, query), &body.0, true).await?)
    }

    /// Waits for a change of a node. `None` if the server gave up.
    pub(super) async fn wait(&self, key: &str, query: &Form) -> Result<Option<Response>> {
        let answer = self.send("GET", &keys_path(key, query), "", false).await?;
        if answer.body.is_empty() { Ok(None) } else { self.response(answer).map(Some) }
    }

    fn response(&self, answer: HttpResponse) -> Result<Response> {
        if answer.status < 300 {
            return Response::parse(&answer);
        }
        let refusal = Refusal::parse(&answer);
        if self.is_json && refusal.code != 0 {
            err_line(refusal.json());
            return Err(Failure::silent(4));
        }
        Err(failure(4, &refusal.to_string()))
    }

    /// Sends a request to one endpoint after the other, until one answers.
    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        body: &str,
        limited: bool,
    ) -> Result<HttpResponse> {
        let mut errors = Vec::new();
        for url in &self.urls {
            if self.debug {
                let data = if body.is_empty() { String::new() } else { format!(" -d \"{body}\"") };
                err_line(format!("cURL Command: curl -X {method} {url}{path}{data}"));
            }
            let request = Box::pin(self.send_to(url, method, path, body));
            let answered = if limited { self.in_time(request).await } else { request.await };
            match answered {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    errors.push(format!("error #{}: {url}: {error}", errors.len()));
                    // A write may have been made, and must not be made twice.
                    if method != "GET" && error.kind() != io::ErrorKind::ConnectionRefused {
                        break;
                    }
                }
            }
        }
        let why = format!("client: etcd cluster is unavailable or misconfigured; {}", errors.join("; "));
        Err(failure(2, &why))
    }

    /// Asks a member for its health.
    pub(super) async fn health(&self, url: &str) -> io::Result<HttpResponse> {
        self.in_time(Box::pin(self.send_to(url, "GET", "/health", ""))).await
    }

    async fn in_time(
        &self,
        request: impl Future<Output = io::Result<HttpResponse>>,
    ) -> io::Result<HttpResponse> {
        let answered = tokio::time::timeout(self.timeout, request).await;
        answered.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Sends a request to one endpoint.
    async fn send_to(&self, url: &str, method: &str, path: &str, body: &str) -> io::Result<HttpResponse> {
        let (scheme, host) = url.split_once("://").unwrap_or(("http", url));
        // In HTTP/1.0 a wait ends with an empty response, not with an error, if its member closes the connection.
        let mut request = Request::builder().method(method).uri(path).version(Version::HTTP_10);
        if let Some(credentials) = &self.credentials {
            request = request.header(AUTHORIZATION, credentials);
        }
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let request = request.body(body.to_owned().into()).map_err(io::Error::other)?;
        let connector = (scheme == "https").then(|| Connector::http1(self.tls.clone()));
        let connector = connector.transpose().map_err(io::Error::other)?;
        let (head, body) =
            serve::http1::fetch(&go::dialed(host), connector.as_ref(), request).await?.into_parts();
        let index = head.headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
        Ok(HttpResponse { status: head.status.as_u16(), index: index.unwrap_or(0), body: body.into() })
    }
}

fn keys_path(key: &str, query: &Form) -> String {
    format!("/v2/keys/{}?{}", encoded(key.trim_start_matches('/'), "/"), query.0)
}

/// An error in the format of etcdctl, which prints two blanks.
pub(super) fn failure(code: u8, message: &str) -> Failure {
    Failure { code, ..Failure::error(format!(" {message}")) }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[test]
    fn keys_and_values_are_escaped() {
        let form = Form::new(&[("value", "a b&ü"), ("ttl", "5")]);
        assert_eq!(form.0, "value=a%20b%26%C3%BC&ttl=5");
        assert_eq!(keys_path("/a/b c", &Form::default()), "/v2/keys/a/b%20c?");
    }

    #[tokio::test]
    async fn an_endpoint_without_a_host_means_localhost() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut line = String::new();
                while line != "\r\n" {
                    line.clear();
                    stream.read_line(&mut line).await.unwrap();
                }
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
            }
        });
        let endpoints = Endpoints {
            urls: Vec::new(),
            tls: Settings::default(),
            credentials: None,
            timeout: Duration::from_secs(60),
            debug: false,
            is_json: false,
        };
        for url in [format!(":{port}"), format!("http://:{port}")] {
            assert_eq!(endpoints.health(&url).await.unwrap().status, 200);
        }
    }
}
