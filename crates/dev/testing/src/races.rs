//! Runs the structures that threads share under many schedules, in ordinary tests.
//!
//! A crate imports its locks and atomics from [`sync`] under `cfg(test)`, and the real ones otherwise.
//! Within [`check`], [shuttle] may switch threads before and after each of their operations. In other tests they
//! behave like the types that they wrap.
//!
//! Everything between two such points is one atomic step, for example a call of tokio's `Notify`. All threads see
//! one order of steps, so these tests do not find a memory ordering that is too weak.

pub mod sync;

use std::cell::Cell;
use std::time::Duration;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner};

pub use shuttle::future::block_on;
pub use shuttle::thread::spawn;

/// The number of schedules that each of the two schedulers tries.
const SCHEDULES: usize = 1000;
/// The seed is fixed, so that a failure repeats.
const SEED: u64 = 1;
/// The priority scheduler looks for bugs that need up to this many steps in a certain order.
const DEPTH: usize = 3;
/// shuttle's default is too small for code that is not optimised.
const STACK_BYTES: usize = 1024 * 1024;

thread_local! {
    /// Whether [`check`] runs on this thread. shuttle runs all threads of a test on the thread of its caller.
    static IS_CHECKING: Cell<bool> = const { Cell::new(false) };
}

/// Ends the check of this thread when it is dropped.
struct Checking;

impl Drop for Checking {
    fn drop(&mut self) {
        IS_CHECKING.set(false);
    }
}

/// Runs `test` under many schedules. `test` starts threads with [`spawn`] and waits for futures with [`block_on`].
///
/// # Panics
/// Panics if `test` panics under a schedule, or if all its threads wait, as they do after a lost wakeup.
pub fn check(test: fn()) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.failure_persistence = FailurePersistence::None;
    IS_CHECKING.set(true);
    let _checking = Checking;
    Runner::new(RandomScheduler::new_from_seed(SEED, SCHEDULES), config.clone()).run(test);
    Runner::new(PctScheduler::new_from_seed(SEED, DEPTH, SCHEDULES), config).run(test);
}

/// Whether the caller runs within [`check`].
#[must_use]
pub fn is_checking() -> bool {
    IS_CHECKING.get() && !std::thread::panicking()
}

/// Lets the scheduler switch to another thread.
fn scheduling_point() {
    if is_checking() {
        // shuttle has no clock, so this only calls the scheduler. A yield would also lower the thread's priority.
        shuttle::thread::sleep(Duration::ZERO);
    }
}
