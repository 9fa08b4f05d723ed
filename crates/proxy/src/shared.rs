//! Answers that several clients share: those on their way, and for a moment those that have arrived.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

/// The maximum number of answers, as in etcd.
const ANSWERS_MAX: usize = 2048;
/// Larger answers are not kept, so that all take at most 64 MiB.
const BYTES_MAX: usize = 32 * 1024;
/// The largest question, including the token, that callers may share. All take at most 16 MiB.
pub(crate) const QUESTION_BYTES_MAX: usize = 8 * 1024;
/// A question that was asked longer ago is asked again.
const AGE_MAX: Duration = Duration::from_secs(1);

type SharedResponse = Result<Bytes, Status>;

/// Answers by question.
pub(crate) struct Shared<K> {
    /// Whether an answer is used again after it has arrived.
    keeps: bool,
    entries: Mutex<HashMap<K, Entry>>,
}

struct Entry {
    since: Instant,
    /// Ends if all clients that wait for it have gone.
    call: WeakShared<BoxFuture<'static, SharedResponse>>,
    answer: Option<Bytes>,
}

impl<K: Clone + Eq + Hash> Shared<K> {
    /// Shares only answers that are on their way.
    pub(crate) fn in_flight() -> Self {
        Self { keeps: false, entries: Mutex::default() }
    }

    /// Also shares answers that have arrived, for up to [`AGE_MAX`].
    pub(crate) fn cache() -> Self {
        Self { keeps: true, entries: Mutex::default() }
    }

    /// The number of answers.
    pub(crate) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Returns the answer to a question, and whether another client had asked for it. Makes the call only if
    /// there is no answer, nor one on its way.
    pub(crate) async fn get(
        &self,
        key: K,
        call: impl Future<Output = SharedResponse> + Send + 'static,
    ) -> (SharedResponse, bool) {
        let now = Instant::now();
        let (call, is_shared) = {
            let mut entries = self.entries.lock();
            let entry = entries.get(&key).filter(|entry| entry.since.elapsed() < AGE_MAX);
            if let Some(answer) = entry.and_then(|entry| entry.answer.clone()) {
                return (Ok(answer), true);
            }
            match entry.and_then(|entry| entry.call.upgrade()) {
                Some(call) => (call, true),
                None => {
                    let call = call.boxed().shared();
                    if entries.len() >= ANSWERS_MAX {
                        entries.retain(|_, entry| entry.since.elapsed() < AGE_MAX);
                    }
                    if let Some(weak) = call.downgrade().filter(|_| entries.len() < ANSWERS_MAX) {
                        entries.insert(key.clone(), Entry { since: now, call: weak, answer: None });
                    }
                    (call, false)
                }
            }
        };
        let answer = call.await;
        let mut entries = self.entries.lock();
        // After a long call, the entry may already belong to the next call.
        if !is_shared && let Some(entry) = entries.get_mut(&key).filter(|entry| entry.since == now) {
            match &answer {
                // A copy has no spare capacity.
                Ok(bytes) if self.keeps && bytes.len() <= BYTES_MAX => {
                    entry.answer = Some(Bytes::copy_from_slice(bytes));
                }
                _ => drop(entries.remove(&key)),
            }
        }
        drop(entries);
        (answer, is_shared)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Member(Arc<AtomicUsize>);

    impl Member {
        /// Answers after a second with the number of the call.
        fn call(&self) -> impl Future<Output = SharedResponse> + Send + 'static {
            let calls = self.0.clone();
            async move {
                let call = calls.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(500)).await;
                Ok(Bytes::from(call.to_string()))
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_is_shared_while_it_is_on_its_way() {
        let member = Member(Arc::default());
        let shared = Shared::in_flight();
        let (first, second) = tokio::join!(shared.get(1, member.call()), shared.get(1, member.call()));
        assert_eq!((first.0.unwrap(), second.0.unwrap()), ("0".into(), "0".into()));
        assert_eq!(shared.get(1, member.call()).await.0.unwrap(), "1");
        assert_eq!(shared.get(2, member.call()).await.0.unwrap(), "2");
        assert_eq!(shared.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_kept_for_a_second() {
        let member = Member(Arc::default());
        let shared = Shared::cache();
        for _ in 0..2 {
            assert_eq!(shared.get(1, member.call()).await.0.unwrap(), "0");
        }
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(shared.get(1, member.call()).await.0.unwrap(), "1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_not_kept_and_a_client_that_leaves_does_not_end_the_call() {
        let member = Member(Arc::default());
        let shared = Shared::cache();
        let (failure, _) = shared.get(1, async { Err(Status::unavailable("x")) }).await;
        assert!(failure.is_err());
        let mut impatient = Box::pin(shared.get(1, member.call()));
        assert!(futures_util::poll!(&mut impatient).is_pending());
        let mut patient = Box::pin(shared.get(1, member.call()));
        assert!(futures_util::poll!(&mut patient).is_pending());
        drop(impatient);
        assert_eq!(patient.await.0.unwrap(), "0");
    }
}
