//! The locks and atomics that threads share. In unit tests they have scheduling points for `testing::races::check`.

#[cfg(not(test))]
pub(crate) use {parking_lot::Mutex, std::sync::atomic::AtomicBool};

#[cfg(test)]
pub(crate) use testing::races::sync::{AtomicBool, Mutex};
