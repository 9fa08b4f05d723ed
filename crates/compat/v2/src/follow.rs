//! The one watch of all keys of the layer, which serves the waiters and the expiry of directories.

use std::pin::pin;

use api::mvccpb::event::EventType;
use futures_util::StreamExt as _;
use futures_util::future::select;
use tokio::sync::mpsc;

use crate::accounts;
use crate::error::Refusal;
use crate::expire::expire_directories;
use crate::member::Member;
use crate::occurrence::occurrences;
use crate::path::{keys, leased_directory};
use crate::service::Service;
use crate::view::revision;

/// Follows the changes until the member refuses or ends the watch.
pub(crate) async fn follow_changes<M: Member>(service: &Service, member: &M) -> Result<(), Refusal> {
    let (key, range_end) = keys();
    let from = revision(member).await? + 1;
    let mut responses = member.watch(key, range_end, from).await?;
    service.recent_changes.restart(from);
    // The waiters must not wait for the deletion of a directory.
    let (sender, expired) = mpsc::unbounded_channel();
    let following = async {
        while let Some(response) = responses.next().await.filter(|response| !response.canceled) {
            if response.events.iter().flat_map(|event| &event.kv).any(|kv| accounts::is_key(&kv.key)) {
                service.recent_changes.accounts.send_replace(());
            }
            for occurrence in occurrences(&response.events) {
                service.counters.expired(occurrence.is_expiry().into());
                service.recent_changes.publish(occurrence);
            }
            let deletions = response.events.iter().filter(|event| event.r#type() == EventType::Delete);
            for directory in deletions.filter_map(|event| leased_directory(&event.kv.as_ref()?.key)) {
                // The receiver lives as long as this future.
                drop(sender.send(directory));
            }
        }
    };
    select(pin!(following), pin!(expire_directories(member, expired))).await;
    Ok(())
}
