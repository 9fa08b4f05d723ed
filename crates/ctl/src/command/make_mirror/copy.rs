//! Reads the source: a copy of all keys, then a watch of their changes.

use client::{Client, Error, Pages};

use super::destination::Destination;
use super::persist::persist;
use crate::failure::Result;

/// The number of keys in the first page.
const PAGE: u32 = 1000;

/// Copies all keys at one revision, and returns that revision.
pub(super) async fn everything(source: &Client, destination: &Destination<'_>, prefix: &str) -> Result<i64> {
    let mut pages = source.get(prefix.to_owned()).prefix().pages(PAGE).byte_budget(Pages::BYTE_BUDGET);
    let mut revision = 0;
    while let Some(page) = persist(async || pages.next().await).await? {
        if revision == 0 {
            revision = page.header.map_or(0, |header| header.revision);
        }
        destination.put(page.kvs).await?;
    }
    Ok(revision)
}

/// Applies the changes from a revision on, until an error.
pub(super) async fn changes(
    source: &Client,
    destination: &Destination<'_>,
    prefix: &str,
    revision: i64,
) -> Error {
    let watch = source.watch(prefix.to_owned()).prefix().start_revision(revision);
    let mut watch = match watch.fragment().progress_notify().await {
        Ok(watch) => watch,
        Err(error) => return error,
    };
    while let Some(response) = watch.next().await {
        let response = match response {
            Ok(response) => response,
            Err(error) => return error,
        };
        if let Err(error) = destination.apply(&response.events).await {
            return error;
        }
        if response.events.is_empty() {
            destination.reached(response.header.map_or(0, |header| header.revision));
        }
    }
    Error::Closed
}
