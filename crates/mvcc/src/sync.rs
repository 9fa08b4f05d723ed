//! The locks and atomics that threads share. In unit tests they have scheduling points for `testing::races::check`.

#[cfg(not(test))]
pub(crate) use {
    arc_swap::ArcSwap,
    parking_lot::{Mutex, MutexGuard},
    std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64},
};

#[cfg(test)]
pub(crate) use testing::races::sync::{ArcSwap, AtomicBool, AtomicI64, AtomicU64, Mutex, MutexGuard};
