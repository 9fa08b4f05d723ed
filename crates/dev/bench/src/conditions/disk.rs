//! A slow disk. A seccomp filter stops each sync or each read, and a thread lets the call go on after the delay.
//! Unlike a preloaded library, this also reaches Go programs and static ones. It needs Linux 5.19.

#![expect(unsafe_code, reason = "only the C library has these system calls")]

use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{io, mem, panic, thread};

use libc::{seccomp_notif, seccomp_notif_resp, sock_filter, sock_fprog};
use rustix::event::PollFlags;

use super::{Delay, hold, median};

/// Runs `work` on a new thread whose syncs are slow. Processes that it starts inherit that.
pub(crate) fn with_slow_syncs<T: Send>(
    delay: &Delay,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    with_slow_calls([libc::SYS_fsync, libc::SYS_fdatasync], None, delay, work)
}

/// Like [`with_slow_syncs`], for the reads at an offset. They do not include those of a mapped file. A read that must
/// not wait finds nothing in the page cache.
pub(crate) fn with_slow_reads<T: Send>(
    delay: &Delay,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    with_slow_calls([libc::SYS_pread64, libc::SYS_preadv], Some(libc::SYS_preadv2), delay, work)
}

fn with_slow_calls<T: Send>(
    numbers: [libc::c_long; 2],
    would_block: Option<libc::c_long>,
    delay: &Delay,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let (sender, receiver) = mpsc::channel();
    let delay = delay.clone();
    // This thread must not have the filter itself, because it ends when no thread has the filter any more.
    thread::spawn(move || receiver.iter().for_each(|calls| delay_calls(&calls, &delay)));
    let filtered = move || {
        sender.send(filter_calls(numbers, would_block)?).map_err(io::Error::other)?;
        work()
    };
    thread::scope(|scope| scope.spawn(filtered).join()).unwrap_or_else(|panic| panic::resume_unwind(panic))
}

/// Stops these system calls of this thread, and returns the file that reports them. The call `would_block` fails at once.
#[expect(clippy::cast_possible_truncation, reason = "the C library gives small constants wide types")]
fn filter_calls(numbers: [libc::c_long; 2], would_block: Option<libc::c_long>) -> io::Result<OwnedFd> {
    let step = |code: u32, skipped, k| sock_filter { code: code as u16, jt: skipped, jf: 0, k };
    let skip_if = |call, skipped| step(libc::BPF_JMP | libc::BPF_JEQ, skipped, call as u32);
    let mut steps = [
        // Load the number of the system call.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        skip_if(numbers[0].unsigned_abs(), 3),
        skip_if(numbers[1].unsigned_abs(), 2),
        // Without such a call, the step repeats the first test, which has failed.
        skip_if(would_block.unwrap_or(numbers[0]).unsigned_abs(), 2),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EAGAIN.unsigned_abs()),
    ];
    let program = sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // Some kernels slow down every process that has a filter, unless it allows speculation. And a signal must not
    // restart a call, which would delay it twice.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the kernel copies the program, which lives until the call returns.
    match unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    } {
        -1 => Err(io::Error::other(format!("cannot filter system calls: {}", io::Error::last_os_error()))),
        // SAFETY: the call has opened this file, and nothing else owns it.
        file => Ok(unsafe { OwnedFd::from_raw_fd(file as i32) }),
    }
}

/// Lets each reported call go on after the delay. A signal or the end of its process may withdraw a call at any time,
/// so errors are ignored.
#[expect(clippy::cast_possible_truncation, reason = "the C library gives a small constant a wide type")]
fn delay_calls(calls: &OwnedFd, delay: &Delay) {
    let take = |events: PollFlags| {
        events.contains(PollFlags::IN).then(|| {
            // SAFETY: the struct has only integers.
            let mut call: seccomp_notif = unsafe { mem::zeroed() };
            // SAFETY: this request writes such a struct.
            let result =
                unsafe { libc::ioctl(calls.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) };
            (result == 0).then_some(call.id)
        })
    };
    hold(calls.as_fd(), delay, take, |id| {
        if let Some(id) = id {
            let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
            let mut response = seccomp_notif_resp { id, val: 0, error: 0, flags };
            // SAFETY: this request reads such a struct.
            unsafe { libc::ioctl(calls.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
        true
    });
}

/// The time to overwrite a block of a file in `directory` and to sync it.
pub(crate) fn sync_time(delay: &Delay, directory: &Path) -> io::Result<Duration> {
    let path = directory.join("sync");
    let file = File::create(&path)?;
    let write = || file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data());
    let time = with_slow_syncs(delay, || median(write));
    fs::remove_file(path).and(time)
}
