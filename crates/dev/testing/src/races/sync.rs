//! Locks and atomics with a scheduling point before and after each operation.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{self, Ordering};

use crate::races::{is_checking, scheduling_point};

fn step<T>(operation: impl FnOnce() -> T) -> T {
    scheduling_point();
    let result = operation();
    scheduling_point();
    result
}

/// Wraps [`parking_lot::Mutex`].
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        scheduling_point();
        // The holder runs on the same thread of the system, so blocking would stop the holder, too.
        while is_checking() && self.0.is_locked() {
            shuttle::thread::yield_now();
        }
        MutexGuard { guard: self.0.lock(), _unlocked: PointOnDrop }
    }
}

/// Wraps [`parking_lot::MutexGuard`].
#[derive(Debug)]
pub struct MutexGuard<'a, T> {
    guard: parking_lot::MutexGuard<'a, T>,
    /// Fields are dropped in order, so this point comes after the unlock.
    _unlocked: PointOnDrop,
}

#[derive(Debug)]
struct PointOnDrop;

impl Drop for PointOnDrop {
    fn drop(&mut self) {
        scheduling_point();
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

macro_rules! atomic {
    ($name:ident, $value:ty) => {
        /// Wraps the atomic of the standard library with this name.
        #[derive(Debug, Default)]
        pub struct $name(atomic::$name);

        impl $name {
            /// Creates the atomic.
            #[must_use]
            pub const fn new(value: $value) -> Self {
                Self(atomic::$name::new(value))
            }

            /// Returns the value.
            pub fn load(&self, order: Ordering) -> $value {
                step(|| self.0.load(order))
            }

            /// Replaces the value.
            pub fn store(&self, value: $value, order: Ordering) {
                step(|| self.0.store(value, order));
            }
        }
    };
}

atomic!(AtomicBool, bool);
atomic!(AtomicI64, i64);
atomic!(AtomicU64, u64);

/// Wraps [`arc_swap::ArcSwap`]. Each call is one step: the algorithm of that crate is not tested.
#[derive(Debug)]
pub struct ArcSwap<T>(arc_swap::ArcSwap<T>);

impl<T> ArcSwap<T> {
    /// Creates a cell with this pointer.
    #[must_use]
    pub fn new(value: Arc<T>) -> Self {
        Self(arc_swap::ArcSwap::new(value))
    }

    /// Creates a cell with a pointer to this value.
    pub fn from_pointee(value: T) -> Self {
        Self::new(Arc::new(value))
    }

    /// Borrows the pointer.
    pub fn load(&self) -> arc_swap::Guard<Arc<T>> {
        step(|| self.0.load())
    }

    /// Clones the pointer.
    pub fn load_full(&self) -> Arc<T> {
        step(|| self.0.load_full())
    }

    /// Replaces the pointer.
    pub fn store(&self, value: Arc<T>) {
        step(|| self.0.store(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `add` on two threads, and checks that both additions count.
    fn add_twice(add: fn(&(Mutex<()>, AtomicU64))) {
        let shared = Arc::new((Mutex::new(()), AtomicU64::new(0)));
        let threads =
            [(); 2].map(|()| Arc::clone(&shared)).map(|shared| crate::races::spawn(move || add(&shared)));
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(shared.1.load(Ordering::SeqCst), 2, "an update was lost");
    }

    #[test]
    #[should_panic(expected = "an update was lost")]
    fn a_lost_update_is_found() {
        crate::races::check(|| {
            add_twice(|(_, sum)| sum.store(sum.load(Ordering::SeqCst) + 1, Ordering::SeqCst));
        });
    }

    #[test]
    fn a_lock_that_is_held_across_scheduling_points_excludes_other_threads() {
        crate::races::check(|| {
            add_twice(|(lock, sum)| {
                let _guard = lock.lock();
                sum.store(sum.load(Ordering::SeqCst) + 1, Ordering::SeqCst);
            });
        });
    }
}
