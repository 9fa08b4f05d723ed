//! Lets RocksDB [wait](durable::descriptors) for a file descriptor. By itself, it takes no more writes after a failed open.

#![expect(unsafe_code, reason = "RocksDB's C interface cannot wrap a file system")]

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char, c_void};
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb_upstream::Env;

type Attempt = unsafe extern "C" fn(call: *mut c_void) -> *const c_char;

unsafe extern "C" {
    fn etcd_rs_retrying_env(
        retry: unsafe extern "C" fn(u64, Attempt, *mut c_void),
        seconds: u64,
    ) -> *mut librocksdb_sys::rocksdb_env_t;
}

/// The environments live forever, because a copy of RocksDB's options does not keep its environment alive.
pub(crate) fn get(timeout: Duration) -> Env {
    static ALL: Mutex<BTreeMap<Duration, Env>> = Mutex::new(BTreeMap::new());
    // SAFETY: The function returns a new, valid object.
    let new = || unsafe { Env::from_raw(etcd_rs_retrying_env(retry, timeout.as_secs())) };
    ALL.lock().entry(timeout).or_insert_with(new).clone()
}

/// `call` keeps the result.
unsafe extern "C" fn retry(seconds: u64, attempt: Attempt, call: *mut c_void) {
    let open = || {
        // SAFETY: `call` belongs to `attempt`, and lives until this function returns.
        let error = unsafe { attempt(call) };
        if error.is_null() {
            return Ok(());
        }
        // SAFETY: The text ends with a zero, and is copied before the next attempt.
        Err(unsafe { CStr::from_ptr(error) }.to_string_lossy().into_owned())
    };
    durable::descriptors::retry_for(Duration::from_secs(seconds), open).ok();
}
