//! Checks the threads of a process before its member starts.

use std::{io, thread};

use parking_lot::RwLock;
use resources::ThreadBudget;

/// The threads that a start needs beside the workers of the runtime.
const START_THREADS: usize = 20;

/// Starts as many threads as the start of a member needs, and ends them again. A task limit may be invisible or partly
/// used, and RocksDB and tokio may hang if the system refuses a thread.
pub(crate) fn try_out(budget: ThreadBudget) -> io::Result<()> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let closed = gate.write();
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, || drop(gate.read()));
        let threads: io::Result<Vec<_>> = (0..budget.cores + START_THREADS).map(spawn).collect();
        drop(closed);
        // The end of the scope would not wait until the threads have exited.
        threads?.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}

pub(super) fn log(budget: ThreadBudget) {
    let task_limit = budget.task_limit;
    let threads_max = budget.total();
    tracing::info!(cores = budget.cores, threads_max, task_limit, "sized the thread pools");
    if task_limit.is_some_and(|limit| limit < threads_max) {
        tracing::warn!(
            task_limit,
            threads_max,
            "the member may need more threads than its task limit allows; raise pids.max or TasksMax"
        );
    }
}
