//! Corruption found by a client's read. Other data may be corrupt, too, so the member stops instead of
//! serving it.

use tokio::sync::watch;

use crate::grpc::Failure;

/// The first corruption that was found.
#[derive(Debug, Default)]
pub(crate) struct Damage(watch::Sender<Option<String>>);

impl Damage {
    /// Records the failure of a call if corruption caused it.
    pub(crate) fn report(&self, failure: &Failure) {
        if failure.is_damage {
            self.0.send_if_modified(|found| {
                let first = found.is_none();
                found.get_or_insert_with(|| failure.text.to_string());
                first
            });
        }
    }

    /// The first corruption that was found, with notifications of changes.
    pub(crate) fn found(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }
}
