//! The queue of the apply thread.

use std::fmt;
use std::mem;
use std::path::PathBuf;

use host::Host;
use openraft::storage::ApplyResponder;
use tokio::sync::{Notify, oneshot};

use crate::application::Applied;
use crate::error::Result;
use crate::sync::Mutex;
use crate::types::{LogEntry, TypeConfig};

/// The size of queued entries above which openraft must wait.
const WAITING_BYTES: usize = 2 << 20;

/// A job for the apply thread.
pub(crate) enum Job {
    Entry(LogEntry, Option<ApplyResponder<TypeConfig>>),
    /// An entry that is committed although openraft does not know it yet. openraft will queue it again.
    Early(LogEntry),
    Command(Command),
}

/// A command for the application. It runs after everything that was queued before.
pub(crate) enum Command {
    /// Returns the applied position.
    Applied { reply: oneshot::Sender<Result<Applied>> },
    /// Makes the state durable.
    Flush { reply: oneshot::Sender<Result<Applied>> },
    /// Writes the state as files and returns its position.
    Snapshot { dir: PathBuf, reply: oneshot::Sender<Result<Applied>> },
    /// Replaces the state with these files.
    Install { dir: PathBuf, reply: oneshot::Sender<Result<Applied>> },
}

/// The queue between openraft and the apply thread.
pub(crate) struct ApplyQueue {
    bytes_max: usize,
    state: Mutex<QueuedJobs>,
    filled: Notify,
    emptied: Notify,
}

#[derive(Default)]
struct QueuedJobs {
    jobs: Vec<Job>,
    bytes: usize,
    closed: bool,
}

impl fmt::Debug for ApplyQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyQueue").finish_non_exhaustive()
    }
}

impl Default for ApplyQueue {
    fn default() -> Self {
        Self::new(Host::REAL)
    }
}

impl ApplyQueue {
    pub(crate) fn new(host: Host) -> Self {
        let bytes_max = host.limit("apply queue bytes", WAITING_BYTES);
        Self { bytes_max, state: Mutex::default(), filled: Notify::new(), emptied: Notify::new() }
    }

    /// Adds jobs. If the queue is closed, they are dropped.
    pub(crate) fn push(&self, jobs: impl IntoIterator<Item = Job>) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        for job in jobs {
            if let Job::Entry(entry, _) | Job::Early(entry) = &job {
                state.bytes += entry.size();
            }
            state.jobs.push(job);
        }
        drop(state);
        self.filled.notify_one();
    }

    /// Waits until the queue has room.
    pub(crate) async fn room(&self) {
        loop {
            let emptied = self.emptied.notified();
            {
                let state = self.state.lock();
                if state.bytes <= self.bytes_max || state.closed {
                    return;
                }
            }
            emptied.await;
        }
    }

    /// Lets the apply thread finish the queued jobs and end.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_one();
        self.emptied.notify_waiters();
    }

    /// Waits for jobs and takes all of them. Returns `None` if the queue is closed and empty.
    pub(crate) async fn take(&self) -> Option<Vec<Job>> {
        loop {
            match self.try_take() {
                (jobs, _) if !jobs.is_empty() => return Some(jobs),
                (_, true) => return None,
                (_, false) => self.filled.notified().await,
            }
        }
    }

    /// Takes all jobs. Also returns whether the queue is closed.
    pub(crate) fn try_take(&self) -> (Vec<Job>, bool) {
        let mut state = self.state.lock();
        if mem::take(&mut state.bytes) > self.bytes_max {
            self.emptied.notify_waiters();
        }
        (mem::take(&mut state.jobs), state.closed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::application::LogId;
    use crate::types::{Payload, to_raft};

    /// A queue that one entry fills.
    fn small_queue() -> Arc<ApplyQueue> {
        Arc::new(ApplyQueue { bytes_max: 1, ..ApplyQueue::default() })
    }

    fn entry(index: u64) -> Job {
        Job::Entry(LogEntry::new(to_raft(LogId { term: 1, index }), Payload::default()), None)
    }

    /// The queue is not closed, because closing would make up for a lost wakeup.
    #[test]
    fn racing_pushes_get_room_and_arrive_once_in_order() {
        testing::races::check(|| {
            let queue = small_queue();
            for indexes in [0..3, 10..13] {
                let queue = Arc::clone(&queue);
                testing::races::spawn(move || {
                    for index in indexes {
                        testing::races::block_on(queue.room());
                        queue.push([entry(index)]);
                    }
                });
            }
            let mut taken = Vec::new();
            while taken.len() < 6 {
                let jobs = testing::races::block_on(queue.take()).unwrap();
                assert!(jobs.len() <= 2, "each thread exceeds the limit by at most one entry");
                taken.extend(jobs.into_iter().map(|job| match job {
                    Job::Entry(entry, _) => entry.index,
                    Job::Early(_) | Job::Command(_) => unreachable!("the test only queues entries"),
                }));
            }
            // The stable sort keeps the order of each thread's entries.
            taken.sort_by_key(|index| index / 10);
            assert_eq!(taken, [0, 1, 2, 10, 11, 12]);
        });
    }

    #[test]
    fn a_command_that_races_with_the_close_is_run_or_dropped() {
        testing::races::check(|| {
            let queue = small_queue();
            let closing = Arc::clone(&queue);
            let asking = Arc::clone(&queue);
            testing::races::spawn(move || {
                closing.push([entry(0)]);
                closing.close();
            });
            let caller = testing::races::spawn(move || {
                let (reply, response) = oneshot::channel();
                asking.push([Job::Command(Command::Applied { reply })]);
                testing::races::block_on(response).is_ok()
            });
            let mut entries = 0;
            let mut commands = 0;
            while let Some(jobs) = testing::races::block_on(queue.take()) {
                for job in jobs {
                    if let Job::Command(Command::Applied { reply }) = job {
                        reply.send(Ok(Applied::default())).unwrap();
                        commands += 1;
                    } else {
                        entries += 1;
                    }
                }
            }
            assert_eq!((entries, commands), (1, u32::from(caller.join().unwrap())));
        });
    }

    #[test]
    fn a_racing_close_ends_the_wait_for_room() {
        testing::races::check(|| {
            let queue = small_queue();
            queue.push([entry(0)]);
            let closing = Arc::clone(&queue);
            testing::races::spawn(move || closing.close());
            testing::races::block_on(queue.room());
        });
    }
}
