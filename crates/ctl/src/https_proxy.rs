//! Connects through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` names the endpoint. As in etcdctl, that holds for
//! endpoints with and without TLS, and never for this host.
//!
//! A host may have that proxy only for the internet. So an endpoint that the proxy does not reach is also tried directly.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;
use std::{env, io};

use futures_util::future::{Either, select};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// How long the proxy is tried alone.
const HEAD_START: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// Connects to `HOST:PORT`. The caller sets the timeout.
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    match choose(&variable("HTTPS_PROXY"), &variable("NO_PROXY"), address) {
        Some(proxy) => Box::pin(connect_either_way(&proxy, address)).await,
        None => net::connect(address).await,
    }
}

fn variable(name: &str) -> String {
    let read = |name: &str| env::var(name).ok().map(|value| config::flags::bare(&value).to_owned());
    read(name).filter(|value| !value.is_empty()).or_else(|| read(&name.to_lowercase())).unwrap_or_default()
}

fn choose(proxy: &str, exceptions: &str, address: &str) -> Option<Intercept> {
    let host = net::host(address);
    let port = &address[address.rfind(':')?..];
    if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        return None;
    }
    // Unlike the library, Go allows a port and `*.` in an exception, and its `.DOMAIN` means only the subdomains.
    let mut hosts = Vec::new();
    for exception in exceptions.split(',').map(str::trim) {
        if exception == "*" {
            return None;
        }
        let name = exception
            .strip_suffix(port)
            .unwrap_or(exception)
            .trim_start_matches('*')
            .trim_matches(['[', ']']);
        if !name.strip_prefix('.').is_some_and(|domain| domain.eq_ignore_ascii_case(host)) {
            hosts.push(name);
        }
    }
    Matcher::builder()
        .https(with_escaped_login(proxy))
        .no(hosts.join(","))
        .build_lossy()
        .intercept(&format!("https://{address}").parse().ok()?)
}

/// The library would take a part of a password with `@` or `/` for the proxy's host, and errors would show it.
fn with_escaped_login(proxy: &str) -> String {
    let Some(login) = crate::secrets::login(proxy) else { return proxy.to_owned() };
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b":%".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let escaped: String = proxy[login.clone()].bytes().map(escape).collect();
    [&proxy[..login.start], &escaped, &proxy[login.end..]].concat()
}

async fn connect_either_way(proxy: &Intercept, address: &str) -> io::Result<TcpStream> {
    let mut tunnel = pin!(tunnel(proxy, address));
    let direct = pin!(net::connect(address));
    let first = match tokio::time::timeout(HEAD_START, &mut tunnel).await {
        Ok(opened) => Either::Left((opened, direct)),
        Err(_) => select(tunnel, direct).await,
    };
    let opened = match first {
        Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => Ok(stream),
        Either::Left((Err(error), direct)) => direct.await.map_err(|_| error),
        Either::Right((Err(_), tunnel)) => tunnel.await,
    };
    opened.map_err(|error| io::Error::other(format!("HTTPS_PROXY {}: {error}", proxy.uri())))
}

async fn tunnel(proxy: &Intercept, address: &str) -> io::Result<TcpStream> {
    let uri = proxy.uri();
    let mut stream =
        net::connect(&format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443)))
            .await?;
    let login = proxy.basic_auth().and_then(|login| login.to_str().ok());
    let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
    stream
        .write_all(format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{login}\r\n").as_bytes())
        .await?;
    // The first bytes of the member may follow at once, so this reads no further than the response.
    let mut response = Vec::new();
    while !response.ends_with(b"\n\r\n") && !response.ends_with(b"\n\n") {
        if response.len() == RESPONSE_BYTES_MAX {
            return Err(io::Error::other("the response is too long"));
        }
        response.push(stream.read_u8().await?);
    }
    match String::from_utf8_lossy(&response).lines().next().unwrap_or_default() {
        status if status.split(' ').nth(1) == Some("200") => Ok(stream),
        status => Err(io::Error::other(format!("the response is {status:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn the_exceptions_are_those_of_go() {
        for (exceptions, direct, proxied) in [
            ("", "localhost:1 127.0.0.9:1 [::1]:1 :1", "a.test:1 192.0.2.1:1"),
            ("*", "a.test:1 192.0.2.1:1", ""),
            ("x, A.test", "a.test:1 b.a.test:1", "ba.test:1"),
            (".a.test", "b.a.test:1", "a.test:1"),
            ("*.a.test", "b.a.test:1", "a.test:1"),
            (
                "a.test:1,192.0.2.1:1,[2001:db8::2]:1",
                "a.test:1 192.0.2.1:1 [2001:db8::2]:1",
                "a.test:2 192.0.2.1:2",
            ),
            ("192.0.2.0/28", "192.0.2.1:1", "192.0.2.16:1"),
        ] {
            let is_proxied = |address| choose("proxy.test:3128", exceptions, address).is_some();
            assert!(!direct.split_whitespace().any(is_proxied), "{exceptions}");
            assert!(proxied.split_whitespace().all(is_proxied), "{exceptions}");
        }
        assert!(choose("", "", "a.test:1").is_none());
    }

    /// Regression: a part of the password became the proxy's host, and so appeared in errors.
    #[test]
    fn a_password_may_contain_any_character() {
        use base64::Engine as _;

        for (written, password) in [("a@b", "a@b"), ("1/b", "1/b"), ("a#b c", "a#b c"), ("a%40b", "a@b")] {
            for scheme in ["http://", ""] {
                let proxy = choose(&format!("{scheme}me:{written}@proxy.test:1"), "", "a.test:1").unwrap();
                assert_eq!(proxy.uri(), "http://proxy.test:1/");
                let login = base64::engine::general_purpose::STANDARD.encode(format!("me:{password}"));
                assert_eq!(proxy.basic_auth().unwrap(), &format!("Basic {login}"));
            }
        }
    }

    /// Connects through a proxy with this response, and returns the first byte from the other end.
    async fn first_byte(response: &str, address: &str) -> io::Result<u8> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let proxy = choose(&format!("http://me:secret@{}", listener.local_addr()?), "", "a.test:1").unwrap();
        let respond = async {
            let expected = format!(
                "CONNECT {address} HTTP/1.1\r\nHost: {address}\r\nProxy-Authorization: Basic bWU6c2VjcmV0\r\n\r\n"
            );
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = vec![0; expected.len()];
            stream.read_exact(&mut request).await.unwrap();
            assert_eq!(request, expected.as_bytes());
            stream.write_all(response.as_bytes()).await.unwrap();
            stream
        };
        let (stream, _open) = tokio::join!(connect_either_way(&proxy, address), respond);
        stream?.read_u8().await
    }

    #[tokio::test]
    async fn an_endpoint_is_reached_through_the_proxy_or_else_directly() {
        assert_eq!(first_byte("HTTP/1.1 200 OK\r\nVia: x\r\n\r\np", "127.0.0.1:0").await.unwrap(), b'p');
        let refusal = "HTTP/1.1 403 Forbidden\r\n\r\n";
        let error = first_byte(refusal, "127.0.0.1:0").await.unwrap_err().to_string();
        assert!(
            error.starts_with("HTTPS_PROXY") && error.contains("403") && !error.contains("secret"),
            "{error}"
        );

        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = member.local_addr().unwrap().to_string();
        for response in [refusal, "", &"x".repeat(RESPONSE_BYTES_MAX)] {
            let greet = async { member.accept().await?.0.write_all(b"m").await };
            assert_eq!(tokio::try_join!(first_byte(response, &address), greet).unwrap().0, b'm');
        }
    }
}
