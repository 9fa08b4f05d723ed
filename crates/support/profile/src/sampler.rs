//! Interrupts running threads and sends copies of their stacks to a socket.
//!
//! The signal handler may interrupt any code, such as the allocator. So it only makes system calls, and the
//! kernel checks the addresses that it reads.

#![expect(unsafe_code, reason = "the C library has the timer and the signal handler")]

use std::collections::HashMap;
use std::io;
use std::mem::{size_of, zeroed};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixDatagram;
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use libc::{c_int, c_void};

use crate::stacks::Unwinder;
use crate::{Error, FREQUENCY, Result, Samples};

/// The largest part of a stack that is copied. Callers beyond it are not found.
const STACK_BYTES: usize = 64 * 1024;
/// The smallest unit of memory that can be unreadable.
const PAGE_BYTES: usize = 4096;
/// The requested size of the socket's buffer, for the time in which its reader does not run.
const SOCKET_BYTES: c_int = 1024 * 1024;

/// Where handlers send samples; -1 without a profile.
static SOCKET: AtomicI32 = AtomicI32::new(-1);
/// How many handlers are running. The socket is closed after them: a file with its number may be a client.
static HANDLERS: AtomicUsize = AtomicUsize::new(0);

/// The registers from which the callers of a function are found.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Registers {
    /// The address of the next instruction.
    pub(crate) pc: u64,
    /// The address of the stack's innermost byte.
    pub(crate) sp: u64,
    /// The frame pointer.
    pub(crate) fp: u64,
    /// The return address, on ARM64.
    pub(crate) lr: u64,
}

/// The size of the registers at the beginning of a message.
const REGISTERS_BYTES: usize = size_of::<Registers>();

/// Takes samples until it is dropped.
#[derive(Debug)]
pub(crate) struct Sampler {
    socket: UnixDatagram,
}

impl Sampler {
    /// Also returns the thread that reads the samples.
    pub(crate) fn start() -> Result<(Self, JoinHandle<Samples>)> {
        let (socket, samples) = UnixDatagram::pair()?;
        enlarge(&socket);
        let fd = socket.as_raw_fd();
        if SOCKET.compare_exchange(-1, fd, Ordering::SeqCst, Ordering::SeqCst).is_err() {
            return Err(Error::Running);
        }
        // From here on, dropping it stops everything.
        let sampler = Self { socket };
        let reader = std::thread::Builder::new().name("profile".to_owned()).spawn(move || read(&samples))?;
        handle_signal()?;
        set_timer(FREQUENCY)?;
        Ok((sampler, reader))
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        // Stopping a timer cannot fail.
        drop(set_timer(0));
        SOCKET.store(-1, Ordering::SeqCst);
        while HANDLERS.load(Ordering::SeqCst) > 0 {
            std::thread::yield_now();
        }
        // An empty message ends the reader. It fails if there is no reader.
        drop(self.socket.send(&[]));
    }
}

/// Reads samples until an empty message.
fn read(samples: &UnixDatagram) -> Samples {
    let (unwinder, files) = Unwinder::new();
    let mut stacks = HashMap::new();
    let mut message = vec![0; REGISTERS_BYTES + STACK_BYTES];
    while let Ok(length @ 1..) = samples.recv(&mut message) {
        let Some((registers, stack)) = message[..length].split_first_chunk::<REGISTERS_BYTES>() else {
            continue;
        };
        let field = |at: usize| {
            let bytes = registers[8 * at..].first_chunk().expect("a register has eight bytes");
            u64::from_ne_bytes(*bytes)
        };
        let registers = Registers { pc: field(0), sp: field(1), fp: field(2), lr: field(3) };
        *stacks.entry(unwinder.callers(registers, stack)).or_default() += 1;
    }
    Samples { stacks, files }
}

/// Asks for a larger buffer. The system may grant less.
fn enlarge(socket: &UnixDatagram) {
    let length = libc::socklen_t::try_from(size_of::<c_int>()).expect("an integer is small");
    let size = SOCKET_BYTES;
    let option = (&raw const size).cast();
    // SAFETY: the option is an integer, and its size is given.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_SNDBUF, option, length) };
}

/// Installs the handler. It stays: a signal that is on its way when the timer stops would end the process.
fn handle_signal() -> io::Result<()> {
    let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = handle;
    // SAFETY: all zeros are a valid value, and the handler has the signature for SA_SIGINFO.
    let result = unsafe {
        let mut action: libc::sigaction = zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &raw const action, null_mut())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Interrupts the process this many times for each second of CPU time; 0 stops the timer.
fn set_timer(frequency: u32) -> io::Result<()> {
    let micros = 1_000_000_u32.checked_div(frequency).unwrap_or(0);
    let interval = libc::timeval { tv_sec: 0, tv_usec: micros.into() };
    let timer = libc::itimerval { it_interval: interval, it_value: interval };
    // SAFETY: the timer is read during the call only.
    let result = unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

extern "C" fn handle(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    HANDLERS.fetch_add(1, Ordering::SeqCst);
    let socket = SOCKET.load(Ordering::SeqCst);
    if socket >= 0 && !context.is_null() {
        // SAFETY: with SA_SIGINFO, the kernel passes the context of the interrupted thread. The interrupted
        // code may be about to read `errno`, so it is restored.
        unsafe {
            let errno = *libc::__errno_location();
            send(socket, registers(&*context.cast()));
            *libc::__errno_location() = errno;
        }
    }
    HANDLERS.fetch_sub(1, Ordering::SeqCst);
}

#[cfg(target_arch = "x86_64")]
fn registers(context: &libc::ucontext_t) -> Registers {
    let register = |name: c_int| context.uc_mcontext.gregs[name.unsigned_abs() as usize].cast_unsigned();
    Registers { pc: register(libc::REG_RIP), sp: register(libc::REG_RSP), fp: register(libc::REG_RBP), lr: 0 }
}

#[cfg(target_arch = "aarch64")]
fn registers(context: &libc::ucontext_t) -> Registers {
    let machine = &context.uc_mcontext;
    Registers { pc: machine.pc, sp: machine.sp, fp: machine.regs[29], lr: machine.regs[30] }
}

/// Sends the registers and the stack. The sample is lost if the socket's buffer is full.
fn send(socket: c_int, mut registers: Registers) {
    let Ok(start) = usize::try_from(registers.sp) else { return };
    let mut end = start.next_multiple_of(PAGE_BYTES);
    while end + PAGE_BYTES <= start + STACK_BYTES && is_readable(end) {
        end += PAGE_BYTES;
    }
    let mut parts = [
        libc::iovec { iov_base: (&raw mut registers).cast(), iov_len: REGISTERS_BYTES },
        libc::iovec { iov_base: start as *mut c_void, iov_len: end - start },
    ];
    // SAFETY: all zeros are a valid value. The kernel reads the parts, and fails if they are unreadable.
    unsafe {
        let mut message: libc::msghdr = zeroed();
        message.msg_iov = parts.as_mut_ptr();
        message.msg_iovlen = parts.len() as _;
        libc::sendmsg(socket, &raw const message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
    }
}

/// Whether the process can read this page.
fn is_readable(page: usize) -> bool {
    /// No such operation exists, so the call fails after the kernel has read the set of signals.
    const NO_OPERATION: c_int = -1;
    let set: *const c_void = page as *const c_void;
    let old: *const c_void = null();
    // SAFETY: the call changes nothing, and the kernel checks the address.
    unsafe {
        libc::syscall(libc::SYS_rt_sigprocmask, NO_OPERATION, set, old, size_of::<u64>());
        *libc::__errno_location() == libc::EINVAL
    }
}
