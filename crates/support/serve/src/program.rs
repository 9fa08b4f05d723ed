//! The runtime of a program that serves.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use resources::ThreadBudget;
use tokio::runtime::{Builder, Runtime};

/// Starts a runtime within the [`ThreadBudget`] of the process. Hold a [`StartGuard`] meanwhile.
///
/// # Errors
/// The runtime's file descriptors cannot be opened.
pub fn program_runtime() -> io::Result<Runtime> {
    let budget = ThreadBudget::of_process();
    let mut builder = Builder::new_multi_thread();
    // tokio reads this variable itself.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(budget.cores);
    }
    builder.max_blocking_threads(budget.blocking()).enable_all().build()
}

/// While this exists, a panic ends the process with status 1.
///
/// tokio panics if the system refuses a thread. While that panic unwinds, it waits forever for the threads that it has.
#[derive(Debug)]
pub struct StartGuard {
    is_starting: Arc<AtomicBool>,
}

impl StartGuard {
    /// Adds a panic hook to the process.
    #[must_use]
    pub fn install() -> Self {
        let is_starting = Arc::new(AtomicBool::new(true));
        let report = std::panic::take_hook();
        let shared = Arc::clone(&is_starting);
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            if shared.load(Ordering::Relaxed) {
                // The destructors that `exit` runs would race with the other threads.
                signal_hook::low_level::exit(1);
            }
        }));
        Self { is_starting }
    }
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        self.is_starting.store(false, Ordering::Relaxed);
    }
}
