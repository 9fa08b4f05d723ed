//! The channels for openraft, with a notification queue that cannot deadlock.
//!
//! openraft's core reads that queue, and also waits for room in it: directly after it has saved a vote, and indirectly
//! when it waits for the state machine's worker. While a disk hangs, ticks fill an ordinary queue, and the core then
//! never continues. So the notification queue has two rules:
//!
//! - Each clone of a sender has its own room, so that ticks only ever hold back ticks.
//! - The core and the worker, which are the tasks that read a channel, never wait for room.
//!
//! No message is lost or reordered. Memory stays bounded, because a core that waits for the disk creates neither
//! notifications, nor senders, nor work for the worker.

use std::cell::Cell;
use std::sync::Arc;

use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::config::NOTIFICATIONS_MAX;

tokio::task_local! {
    static IS_READER: Cell<bool>;
}

/// Runs a task of openraft.
pub(super) fn in_task<F: Future>(task: F) -> impl Future<Output = F::Output> {
    IS_READER.scope(Cell::new(false), task)
}

pub(crate) struct Channels;

type WithPermit<T> = (T, Option<OwnedSemaphorePermit>);

pub(crate) struct ChannelSender<S> {
    queue: S,
    room: Arc<Semaphore>,
    notifies: bool,
}

pub(crate) struct ChannelReceiver<T>(mpsc::UnboundedReceiver<WithPermit<T>>);

impl Mpsc for Channels {
    type Sender<T: OptionalSend> = ChannelSender<mpsc::UnboundedSender<WithPermit<T>>>;
    type Receiver<T: OptionalSend> = ChannelReceiver<T>;
    type WeakSender<T: OptionalSend> = ChannelSender<mpsc::WeakUnboundedSender<WithPermit<T>>>;

    fn channel<T: OptionalSend>(size: usize) -> (Self::Sender<T>, Self::Receiver<T>) {
        let ((queue, receiver), room) = (mpsc::unbounded_channel(), Arc::new(Semaphore::new(size)));
        (ChannelSender { queue, room, notifies: size == NOTIFICATIONS_MAX }, ChannelReceiver(receiver))
    }
}

impl<S> ChannelSender<S> {
    fn with_same_room<Q>(&self, queue: Q) -> ChannelSender<Q> {
        ChannelSender { queue, room: Arc::clone(&self.room), notifies: self.notifies }
    }
}

impl<S: Clone> Clone for ChannelSender<S> {
    fn clone(&self) -> Self {
        let clone = self.with_same_room(self.queue.clone());
        if self.notifies {
            Self { room: Arc::new(Semaphore::new(NOTIFICATIONS_MAX)), ..clone }
        } else {
            clone
        }
    }
}

impl<T: OptionalSend> MpscSender<Channels, T> for ChannelSender<mpsc::UnboundedSender<WithPermit<T>>> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let must_not_wait = self.notifies && IS_READER.try_with(Cell::get).unwrap_or(false);
        // A dropped receiver drops its messages, and so ends this wait.
        let permit = if must_not_wait { None } else { Arc::clone(&self.room).acquire_owned().await.ok() };
        self.queue.send((message, permit)).map_err(|error| SendError(error.0.0))
    }

    fn downgrade(&self) -> <Channels as Mpsc>::WeakSender<T> {
        self.with_same_room(self.queue.downgrade())
    }
}

impl<T: OptionalSend> MpscWeakSender<Channels, T>
    for ChannelSender<mpsc::WeakUnboundedSender<WithPermit<T>>>
{
    fn upgrade(&self) -> Option<<Channels as Mpsc>::Sender<T>> {
        Some(self.with_same_room(self.queue.upgrade()?))
    }
}

impl<T: OptionalSend> MpscReceiver<T> for ChannelReceiver<T> {
    async fn recv(&mut self) -> Option<T> {
        IS_READER.try_with(|is_reader| is_reader.set(true)).ok();
        Some(self.0.recv().await?.0)
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map(|(message, _)| message).map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// How many of 1000 messages are sent without a wait.
    fn accepted(sender: &impl MpscSender<Channels, ()>) -> usize {
        (0..1000).take_while(|_| sender.send(()).now_or_never().is_some()).count()
    }

    #[test]
    fn only_notifications_have_room_for_each_sender_and_never_block_a_reader() {
        for (size, of_clone, of_reader) in [(NOTIFICATIONS_MAX, NOTIFICATIONS_MAX, 1000), (64, 0, 1)] {
            let (sender, mut receiver) = Channels::channel(size);
            let (clone, upgraded) = (sender.clone(), sender.downgrade().upgrade().unwrap());
            assert_eq!([&sender, &upgraded, &clone].map(accepted), [size, 0, of_clone]);
            let reader = in_task(receiver.recv().map(|_| accepted(&sender)));
            assert_eq!(reader.now_or_never(), Some(of_reader));
            accepted(&sender);
            let mut waiting = Box::pin(sender.send(()));
            assert_eq!(waiting.as_mut().now_or_never(), None);
            drop(receiver);
            assert_eq!(waiting.now_or_never(), Some(Err(SendError(()))));
        }
    }
}
