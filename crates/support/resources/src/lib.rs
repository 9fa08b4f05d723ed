//! Finds the memory, cores and threads that this process may use.
//!
//! Every thread pool of etcd-rs takes its size from the [`ThreadBudget`].

pub mod cgroup;
mod memory_limits;
mod thread_budget;

pub use self::{memory_limits::MemoryLimits, thread_budget::ThreadBudget};
