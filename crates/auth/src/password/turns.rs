//! A semaphore for bcrypt that serves the newest caller first.
//!
//! The oldest caller is closest to its timeout. Under overload, serving it first would spend every run on a
//! caller that gives up before the run ends.

use std::sync::Arc;

use futures_channel::oneshot::{self, Sender};
use parking_lot::Mutex;

use super::lock;
use crate::{Error, Result};

/// Memory for all waiting callers together, in bytes: enough for about 16,000 of them.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Approximate memory of one waiting caller, without its name and password.
const CALL_BYTES: usize = 4096;

#[derive(Clone)]
pub(super) struct Turns(Arc<Mutex<State>>);

struct State {
    /// The turns that no caller has.
    free: usize,
    /// The waiting callers, the newest last, each with its memory.
    waiting: Vec<(Sender<Turn>, usize)>,
    /// Memory of all callers in `waiting`, including those that have gone.
    bytes: usize,
}

/// A turn, which passes to the next caller when it is dropped.
pub(super) struct Turn(Option<Turns>);

impl Turns {
    pub(super) fn new(free: usize) -> Self {
        Self(Arc::new(Mutex::new(State { free, waiting: Vec::new(), bytes: 0 })))
    }

    /// Waits for a turn. The caller holds this many bytes besides its call.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if too many callers wait.
    pub(super) async fn next(&self, bytes: usize) -> Result<Turn> {
        let bytes = CALL_BYTES + bytes;
        let (sender, turn) = oneshot::channel();
        {
            let mut state = lock(&self.0);
            if state.free > 0 {
                state.free -= 1;
                return Ok(Turn(Some(self.clone())));
            }
            if state.bytes + bytes > WAITING_BYTES_MAX {
                state.waiting.retain(|(caller, _)| !caller.is_canceled());
                state.bytes = state.waiting.iter().map(|(_, bytes)| bytes).sum();
                if state.bytes + bytes > WAITING_BYTES_MAX {
                    return Err(Error::TooManyRequests);
                }
            }
            state.waiting.push((sender, bytes));
            state.bytes += bytes;
        }
        turn.await.map_err(|oneshot::Canceled| Error::Crypto("wait for a turn"))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(turns) = self.0.take() else { return };
        loop {
            let mut state = lock(&turns.0);
            let Some((caller, bytes)) = state.waiting.pop() else {
                state.free += 1;
                return;
            };
            state.bytes -= bytes;
            drop(state);
            match caller.send(Self(Some(turns.clone()))) {
                Ok(()) => return,
                // This caller has gone. Without `turns`, dropping its turn has no effect.
                Err(mut refused) => refused.0 = None,
            }
        }
    }
}
