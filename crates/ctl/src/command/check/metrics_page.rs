//! Reads `/metrics` at a client URL.

use diagnosis::Scrape;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tls::{Connector, Validity};

use crate::global::Globals;
use crate::https_proxy;

const PAGE_BYTES_MAX: usize = 16 << 20;

/// What a server shows even if it serves no metrics.
#[derive(Default)]
pub(super) struct ServerDetails {
    pub(super) certificates: Vec<Validity>,
    /// Seconds since 1970.
    pub(super) clock: Option<i64>,
}

pub(super) async fn read(
    globals: &Globals,
    url: &str,
    details: &mut ServerDetails,
) -> Result<Scrape, Box<dyn std::error::Error>> {
    if url.starts_with("unix") {
        return Err("the URL is a Unix socket".into());
    }
    let (host, settings) = globals.plain_http(url).map_err(|failure| failure.message.unwrap_or_default())?;
    let stream = https_proxy::connect(&host).await.map_err(|error| crate::go::os_error(&error))?;
    let request = http::Request::get("/metrics").body(Vec::new().into())?;
    let response = match settings {
        None => serve::http1::exchange(stream, &host, request, PAGE_BYTES_MAX).await?,
        Some(settings) => {
            let stream = Box::new(Connector::http1(settings)?.connect(net::host(&host), stream).await?);
            details.certificates = Validity::of_server(&stream);
            serve::http1::exchange(stream, &host, request, PAGE_BYTES_MAX).await?
        }
    };
    let date = response.headers().get(http::header::DATE).and_then(|date| date.to_str().ok());
    details.clock = date.and_then(|date| Some(OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp()));
    if !response.status().is_success() {
        return Err(format!("status {}", response.status()).into());
    }
    Ok(Scrape::parse(&String::from_utf8_lossy(response.body())))
}
