//! The timeout of calls for which a member reads its whole database before it responds.
//!
//! The API does not show the progress of such a call, so the timeout grows with the database. Keepalive pings detect a
//! dead member much earlier.

use std::time::Duration;

use client::Client;
use tokio::time::{sleep, timeout};

/// The time that a call gets whatever the size of the database.
const BASE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that a busy member gets to tell that size.
const STATUS_TIMEOUT: Duration = Duration::from_secs(60);
const SLOWEST_BYTES_PER_SECOND: u64 = 1 << 20;

/// Limits the time of a call by the size of the member's database.
pub(crate) async fn within_scan<T>(
    client: &Client,
    call: impl Future<Output = client::Result<T>>,
) -> client::Result<T> {
    let bytes = async { Box::pin(client.status()).await.map_or(0, |status| status.db_size.unsigned_abs()) };
    tokio::select! {
        biased;
        result = call => result,
        () = expiry(bytes) => Err(client::Error::DeadlineExceeded),
    }
}

async fn expiry(database_bytes: impl Future<Output = u64>) {
    sleep(BASE_TIMEOUT).await;
    let bytes = timeout(STATUS_TIMEOUT, database_bytes).await.unwrap_or(0);
    sleep(Duration::from_secs(bytes / SLOWEST_BYTES_PER_SECOND)).await;
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_database_of_a_responding_member_gets_more_time() {
        assert!(timeout(2 * BASE_TIMEOUT, expiry(ready(1 << 20))).await.is_ok());
        assert!(timeout(2 * BASE_TIMEOUT, expiry(pending())).await.is_ok());
        assert!(timeout(100 * BASE_TIMEOUT, expiry(ready(100 << 30))).await.is_err());
    }
}
