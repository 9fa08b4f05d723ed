use std::{io, thread};

use tokio::sync::oneshot;

/// A future that runs on a thread of its own, or in a task of a simulation. Dropping this does not stop it.
#[derive(Debug)]
pub struct Worker<T = ()> {
    output: oneshot::Receiver<T>,
    thread: Option<thread::JoinHandle<()>>,
}

impl<T: Send + 'static> Worker<T> {
    pub(crate) fn on_thread(name: &str, work: impl Future<Output = T> + Send + 'static) -> io::Result<Self> {
        let (done, output) = oneshot::channel();
        let run = move || drop(done.send(crate::block_on(work)));
        Ok(Self { output, thread: Some(thread::Builder::new().name(name.to_owned()).spawn(run)?) })
    }

    pub(crate) fn in_task(work: impl Future<Output = T> + Send + 'static) -> Self {
        let (done, output) = oneshot::channel();
        tokio::spawn(async move { drop(done.send(work.await)) });
        Self { output, thread: None }
    }

    /// Waits until the future has ended and was dropped, and returns its output.
    ///
    /// # Errors
    /// Fails if the future panicked.
    pub async fn join(self) -> io::Result<T> {
        let output = self.output.await;
        if let Some(thread) = self.thread {
            // Only the destructors of its thread-local values are left, so this takes microseconds.
            drop(thread.join());
        }
        output.map_err(|_| io::Error::other("a worker panicked"))
    }
}
