//! A thread that ends before its program. RocksDB crashes if a process exits while a database is being closed.

use std::{io, thread};

use tokio::runtime::Handle;

/// A real thread that is joined after this value is dropped, so its owner must have told it to end. In a tokio runtime
/// the drop does not block: the end of the runtime waits for the thread.
#[derive(Debug)]
pub struct JoinedThread(Option<JoinOnDrop>);

#[derive(Debug)]
struct JoinOnDrop(Option<thread::JoinHandle<()>>);

impl JoinedThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        Ok(Self(Some(JoinOnDrop(Some(thread::Builder::new().name(name.to_owned()).spawn(work)?)))))
    }
}

impl Drop for JoinedThread {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            let thread = self.0.take();
            // A runtime that is ending drops the closure, which joins the thread, too.
            runtime.spawn_blocking(move || drop(thread));
        }
    }
}

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take().filter(|other| other.thread().id() != thread::current().id()) {
            drop(thread.join());
        }
    }
}
