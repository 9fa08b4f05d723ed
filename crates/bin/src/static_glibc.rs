//! What the program needs if glibc is linked statically, as `scripts/build-static` does.

#![expect(unsafe_code, reason = "these are functions of the C library")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::ptr::null_mut;

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize;
}

/// Makes glibc look up host names in `/etc/hosts` and DNS only, as etcd does. Other sources in `/etc/nsswitch.conf`
/// are shared libraries for the host's glibc, which may crash beside the glibc in this program.
pub(crate) fn resolve_without_modules() {
    // SAFETY: both strings end with a zero, and no other thread runs yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// Replaces glibc's function, which finds nothing in a static program. The crate `getrandom` looks up its function
/// with this one, and would otherwise need `/dev/urandom`.
#[unsafe(no_mangle)]
unsafe extern "C" fn dlsym(_library: *mut c_void, name: *const c_char) -> *mut c_void {
    // SAFETY: callers pass a string that ends with a zero.
    let name = unsafe { CStr::from_ptr(name) };
    if name == c"getrandom" { getrandom as *mut c_void } else { null_mut() }
}
