//! The virtual time of a run, and the functions of the C library through which chance could enter it.
//!
//! The members get time and random numbers from their host. Their dependencies ask the system: for the keys of hash
//! maps, the order of `select!`, election timeouts, and the age of HTTP/2 streams. The linker prefers the
//! definitions in this file to those of the C library.

#![expect(unsafe_code, reason = "it replaces functions of the C library")]

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};

use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

/// Milliseconds since the run began.
static NOW: AtomicU64 = AtomicU64::new(0);

/// Counts the draws of a run, from 1. It is the seed for the threads that the run waits for, such as those of bcrypt.
static DRAWS: AtomicU64 = AtomicU64::new(0);

/// The wall clock when a run begins, in milliseconds since 1970.
pub(crate) const EPOCH: u64 = 1_800_000_000_000;

thread_local! {
    /// Set on the thread of a run. Other threads get the clock of the system.
    static RANDOM: RefCell<Option<fastrand::Rng>> = const { RefCell::new(None) };
}

/// Makes this thread deterministic. It must not have used a hash map yet.
pub(crate) fn begin(seed: u64) {
    RANDOM.set(Some(fastrand::Rng::with_seed(!seed)));
    fastrand::seed(seed);
    DRAWS.store(1, Ordering::Relaxed);
}

/// The true time in milliseconds, which the clients have. The clocks of members differ from it.
pub(crate) fn now() -> u64 {
    NOW.load(Ordering::Relaxed)
}

pub(crate) fn tick() {
    NOW.fetch_add(1, Ordering::Relaxed);
}

/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    let draws =
        DRAWS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |draws| (draws > 0).then_some(draws + 1));
    let mut foreign = draws.ok().map(fastrand::Rng::with_seed);
    RANDOM.with_borrow_mut(|random| match random.as_mut().or(foreign.as_mut()) {
        Some(random) => {
            for at in 0..length {
                // SAFETY: the byte is within the buffer.
                unsafe { buffer.cast::<u8>().add(at).write(random.u8(..)) };
            }
            length.cast_signed()
        }
        // SAFETY: the system call has the contract of this function.
        None => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) }.try_into().unwrap_or(-1),
    })
}

/// # Safety
/// `time` can be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    if RANDOM.with_borrow(Option::is_none) {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) }.try_into().unwrap_or(-1);
    }
    let millis = (EPOCH + now()).cast_signed();
    // SAFETY: the caller promises it.
    unsafe { time.write(timespec { tv_sec: millis / 1000, tv_nsec: millis % 1000 * 1_000_000 }) };
    0
}
