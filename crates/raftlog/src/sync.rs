//! The locks and atomics that threads share. In unit tests they have scheduling points for `testing::races::check`.

#[cfg(not(test))]
pub(crate) use std::sync::{Mutex, MutexGuard, atomic::AtomicBool};

#[cfg(test)]
pub(crate) use testing::races::sync::{AtomicBool, Mutex, MutexGuard};
