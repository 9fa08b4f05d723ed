//! Finds out whether a member takes writes, and whether its health says so. A single slow response decides nothing.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

use crate::load::faults::members::http;

/// A member takes writes if this number of puts succeeds in a row.
const STREAK: u8 = 4;
const INTERVAL: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `/health` may contradict the puts.
const HEALTH_LAG: Duration = Duration::from_secs(5);

/// Waits until the member on this host takes writes. Returns the error of the first failed put after `gives_up`.
pub(super) async fn writes(host: u8, mut gives_up: impl FnMut() -> bool) -> Result<()> {
    let mut streak = 0;
    loop {
        match put(host).await {
            Ok(()) if streak + 1 == STREAK => return Ok(()),
            Ok(()) => streak += 1,
            Err(error) if gives_up() => return Err(error),
            Err(_) => streak = 0,
        }
        sleep(INTERVAL).await;
    }
}

/// Returns what `/health` says, if it keeps contradicting the puts.
pub(super) async fn false_health(host: u8, mut writes: bool) -> Option<String> {
    let deadline = Instant::now() + HEALTH_LAG;
    loop {
        let health = request(host, "GET /health", "").await;
        if health.is_ok() == writes {
            return None;
        }
        // The member may have changed since the last put.
        writes = put(host).await.is_ok();
        if health.is_ok() != writes && Instant::now() > deadline {
            return Some(health.map_or_else(|error| format!("{error:#}"), |()| "healthy".to_owned()));
        }
        sleep(INTERVAL).await;
    }
}

/// Uses the JSON gateway, because `wire` cannot decode the text of an error.
async fn put(host: u8) -> Result<()> {
    request(host, "POST /v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await
}

async fn request(host: u8, line: &str, body: &str) -> Result<()> {
    timeout(CALL_TIMEOUT, http(host, line, body)).await.ok().context("no response")?
}
