//! The load generator: many clients that put keys at a limited rate.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::Client;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::command::Session;
use crate::failure::{Failure, Result};
use crate::progress::{self, Progress};
use crate::signals::Signals;

/// The parameters of a load.
pub(super) struct Load {
    pub(super) prefix: String,
    /// The length of a key without the prefix, in bytes.
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    /// Puts per second of all clients together; `None` for no limit.
    pub(super) rate: Option<u32>,
    pub(super) end: End,
}

#[derive(Clone, Copy)]
pub(super) enum End {
    After(Duration),
    Puts(u64),
}

/// The results of a load.
#[derive(Debug, Default)]
pub(super) struct Report {
    puts: f64,
    sum: f64,
    sum_of_squares: f64,
    pub(super) slowest: Duration,
    pub(super) took: Duration,
    /// The number of failed puts, by error message.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Report {
    pub(super) fn add(&mut self, took: Duration) {
        let seconds = took.as_secs_f64();
        self.puts += 1.0;
        self.sum += seconds;
        self.sum_of_squares += seconds * seconds;
        self.slowest = self.slowest.max(took);
    }

    fn merge(&mut self, other: Self) {
        self.puts += other.puts;
        self.sum += other.sum;
        self.sum_of_squares += other.sum_of_squares;
        self.slowest = self.slowest.max(other.slowest);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    /// Successful puts per second.
    pub(super) fn throughput(&self) -> f64 {
        let seconds = self.took.as_secs_f64();
        if seconds > 0.0 { self.puts / seconds } else { self.puts }
    }

    /// The standard deviation of the latency, in seconds.
    pub(super) fn deviation(&self) -> f64 {
        if self.puts == 0.0 {
            return 0.0;
        }
        let mean = self.sum / self.puts;
        (self.sum_of_squares / self.puts - mean * mean).max(0.0).sqrt()
    }
}

/// The state that all clients share.
struct Pace {
    /// The earliest start of the next put.
    next: Mutex<Instant>,
    interval: Option<Duration>,
    begun: Instant,
    end: End,
    puts: AtomicU64,
    chance: RandomState,
}

impl Pace {
    /// Waits until the next put may start and returns its number; `None` at the end of the load.
    async fn turn(&self) -> Option<u64> {
        if let Some(interval) = self.interval {
            let mut next = self.next.lock().await;
            // After an idle period the rate does not rise to catch up.
            let at = (*next).max(Instant::now());
            *next = at + interval;
            drop(next);
            tokio::time::sleep_until(at).await;
        }
        let more = match self.end {
            End::After(limit) => self.begun.elapsed() < limit,
            End::Puts(count) => self.begun_puts() < count,
        };
        // Check and increment are atomic, because all clients run on one thread.
        more.then(|| self.puts.fetch_add(1, Ordering::Relaxed))
    }

    /// The completed share of the load, from 0 to 1.
    fn done(&self) -> f64 {
        match self.end {
            End::After(limit) => (self.begun.elapsed().as_secs_f64() / limit.as_secs_f64()).min(1.0),
            End::Puts(count) => progress::part(self.begun_puts(), count),
        }
    }

    fn words(&self) -> String {
        format!("{} puts", self.begun_puts())
    }

    fn begun_puts(&self) -> u64 {
        self.puts.load(Ordering::Relaxed)
    }
}

impl Load {
    /// Runs the load until its end or a signal. After a signal it waits for the requests in flight; a second
    /// signal aborts them.
    pub(super) async fn run(
        self,
        session: &Session,
        clients: usize,
        signals: &mut Signals,
    ) -> Result<Report> {
        let mut connected = Vec::with_capacity(clients);
        for _ in 0..clients {
            connected.push(session.connect().await?);
        }
        let begun = Instant::now();
        let pace = Arc::new(Pace {
            next: Mutex::new(begun),
            interval: self.rate.map(|rate| Duration::from_secs(1) / rate),
            begun,
            end: self.end,
            puts: AtomicU64::new(0),
            chance: RandomState::new(),
        });
        let load = Arc::new(self);
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let mut tasks = tokio::task::JoinSet::new();
        for client in connected {
            tasks.spawn(Arc::clone(&load).puts(client, Arc::clone(&pace), stopped.clone()));
        }
        let mut report = Report::default();
        let mut progress = Progress::new();
        loop {
            tokio::select! {
                ended = tasks.join_next() => match ended {
                    Some(Ok(part)) => report.merge(part),
                    Some(Err(error)) => return Err(Failure::error(error)),
                    None => break,
                },
                () = signals.next() => {
                    let was_told = stop.send_replace(true);
                    if was_told {
                        return Err(super::interrupted(&load.prefix));
                    }
                }
                () = progress.tick() => progress.show(Some(pace.done()), || pace.words()),
            }
        }
        report.took = begun.elapsed();
        progress.end(Some(pace.done()), &pace.words());
        Ok(report)
    }

    /// The puts of one client, one after another.
    async fn puts(
        self: Arc<Self>,
        client: Client,
        pace: Arc<Pace>,
        mut stop: tokio::sync::watch::Receiver<bool>,
    ) -> Report {
        let mut report = Report::default();
        loop {
            let number = tokio::select! {
                number = pace.turn() => number,
                // An error means that the sender was dropped, so the result is no longer needed.
                _ = stop.wait_for(|stop| *stop) => None,
            };
            let Some(number) = number else { return report };
            let begun = Instant::now();
            match client.put(self.key(pace.chance.hash_one(number)), vec![0; self.value_bytes]).await {
                Ok(_) => report.add(begun.elapsed()),
                Err(error) => *report.errors.entry(error.to_string()).or_default() += 1,
            }
        }
    }

    /// A key of the full length. It starts with a random number as a Go uvarint.
    fn key(&self, chance: u64) -> Vec<u8> {
        let mut key = self.prefix.clone().into_bytes();
        let mut rest = chance;
        while rest >= 0x80 {
            key.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        key.push(rest.to_le_bytes()[0]);
        key.resize(self.prefix.len() + self.key_bytes, 0);
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_their_length_and_differ() {
        let load =
            Load { prefix: "/p/".into(), key_bytes: 256, value_bytes: 0, rate: None, end: End::Puts(0) };
        assert_eq!(load.key(300)[..6], *b"/p/\xac\x02\0");
        assert_eq!(load.key(u64::MAX).len(), 259);
    }

    #[test]
    fn throughput_is_successful_puts_over_the_total_time() {
        let mut report = Report::default();
        [1, 3].into_iter().for_each(|millis| report.add(Duration::from_millis(millis)));
        report.took = Duration::from_secs(4);
        assert!((report.throughput() - 0.5).abs() < 1e-9);
        assert!((report.deviation() - 0.001).abs() < 1e-9);
    }
}
