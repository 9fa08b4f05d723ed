//! Finds the version of a Kubernetes object that can be written back.
//!
//! Kubernetes writes a deletion timestamp before it deletes a Namespace, a Pod, or an object with finalizers. A controller would
//! delete such a version again within seconds, and with a Namespace everything in it.

use api::mvccpb::KeyValue;
use client::Client;

use crate::command::Session;
use crate::kubernetes::is_terminating;

/// What still works if the history has no such version.
pub(super) const REMEDY: &str =
    "Use `backup restore-keys` with a time before the deletion, or apply the manifest again.";

/// The latest version up to `version` that has no deletion timestamp; `None` if the history no longer has one.
pub(super) async fn last_active(
    session: &Session,
    client: &Client,
    mut version: KeyValue,
) -> client::Result<Option<KeyValue>> {
    while is_terminating(&version.value) {
        let earlier = client.get(version.key.clone()).revision(version.mod_revision - 1);
        let earlier = match session.within(earlier).await {
            Err(error) if error.is(api::status::COMPACTED) => None,
            earlier => earlier?.kvs.pop(),
        };
        let Some(earlier) = earlier else { return Ok(None) };
        version = earlier;
    }
    Ok(Some(version))
}
