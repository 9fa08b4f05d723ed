//! A queue in which connections take turns by size.
//!
//! Each connection has a line, which keeps the order of its requests. The queue serves the lines in the order in
//! which their first requests would end if all lines were served at once, at the same speed. So waiting connections
//! get equal numbers of bytes, a small request passes the large ones of other connections, and no request waits
//! forever.

use std::collections::{BTreeMap, BTreeSet};

use super::ConnectionId;

/// Waiting requests, by connection.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    lines: BTreeMap<ConnectionId, ConnectionLine<T>>,
    /// The first request of each line, by the position of the clock at which it would end.
    heads: BTreeSet<(u64, QueuePlace)>,
    /// How much a line would have been served if it had always waited. New lines begin here.
    clock: u64,
    /// The latest position at which a served request began.
    latest_start: u64,
    next_number: u64,
    /// The size of all requests.
    size: usize,
}

/// Identifies a request in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePlace {
    /// Requests are numbered in the order of arrival.
    number: u64,
    pub(super) connection: ConnectionId,
}

/// The requests of one connection; never empty.
#[derive(Debug)]
struct ConnectionLine<T> {
    /// The requests and their sizes, by number.
    requests: BTreeMap<u64, (usize, T)>,
    /// The position of the clock at which the first request begins.
    start: u64,
    size: usize,
}

impl<T> ConnectionLine<T> {
    fn head(&self, connection: ConnectionId) -> Option<(u64, QueuePlace)> {
        let (&number, (size, _)) = self.requests.first_key_value()?;
        Some((self.start + *size as u64, QueuePlace { number, connection }))
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            lines: BTreeMap::new(),
            heads: BTreeSet::new(),
            clock: 0,
            latest_start: 0,
            next_number: 0,
            size: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Adds a request after the others of its connection.
    pub(crate) fn push(&mut self, connection: ConnectionId, size: usize, request: T) -> QueuePlace {
        let number = self.next_number;
        let start = self.clock;
        self.next_number += 1;
        let new = || ConnectionLine { requests: BTreeMap::new(), start, size: 0 };
        let line = self.lines.entry(connection).or_insert_with(new);
        line.requests.insert(number, (size, request));
        line.size += size;
        self.size += size;
        if line.requests.len() == 1 {
            self.heads.extend(line.head(connection));
        }
        QueuePlace { number, connection }
    }

    /// The first request of each connection with its size, in the order of their turns.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (QueuePlace, usize, &T)> {
        self.heads.iter().map(|(_, place)| {
            let (size, request) = &self.lines[&place.connection].requests[&place.number];
            (*place, *size, request)
        })
    }

    /// The first request of a connection.
    pub(super) fn head_mut(&mut self, connection: ConnectionId) -> Option<&mut T> {
        self.lines.get_mut(&connection)?.requests.values_mut().next().map(|(_, request)| request)
    }

    /// Removes one of the [heads](Self::heads) to serve it, which uses up the turn of its connection.
    pub(crate) fn serve(&mut self, place: QueuePlace) -> Option<T> {
        self.take(place, true)
    }

    /// Removes a request that will not be served. Returns `None` if it is no longer queued.
    pub(crate) fn cancel(&mut self, place: QueuePlace) -> Option<T> {
        self.take(place, false)
    }

    fn take(&mut self, place: QueuePlace, is_served: bool) -> Option<T> {
        let lines = self.lines.len();
        let line = self.lines.get_mut(&place.connection)?;
        let head = line.head(place.connection)?;
        let (size, request) = line.requests.remove(&place.number)?;
        self.heads.remove(&head);
        line.size -= size;
        self.size -= size;
        if is_served {
            // A caller may pass over some lines. `latest_start` keeps that from building up a debt or a credit.
            self.latest_start = self.latest_start.max(line.start);
            self.clock = self.latest_start.max(self.clock + size.div_ceil(lines) as u64);
            line.start = self.latest_start.max(line.start + size as u64);
        }
        self.heads.extend(line.head(place.connection));
        if line.requests.is_empty() {
            self.lines.remove(&place.connection);
        }
        Some(request)
    }

    /// Removes the first requests of each connection, as long as they are `late`.
    pub(crate) fn cancel_late(&mut self, late: impl Fn(&T) -> bool) -> Vec<T> {
        let mut places = Vec::new();
        for (&connection, line) in &self.lines {
            let requests = line.requests.iter().take_while(|(_, (_, request))| late(request));
            places.extend(requests.map(|(&number, _)| QueuePlace { number, connection }));
        }
        places.into_iter().filter_map(|place| self.cancel(place)).collect()
    }

    /// If the requests together exceed `size_max`, removes the newest request of the connection that has the most.
    pub(crate) fn shed(&mut self, size_max: usize) -> Option<T> {
        // A single request may have any size.
        if self.size <= size_max
            || self.lines.len() == 1 && self.lines.values().all(|line| line.requests.len() == 1)
        {
            return None;
        }
        let newest = |line: &ConnectionLine<T>| line.requests.keys().next_back().copied();
        let (&connection, line) = self.lines.iter().max_by_key(|(_, line)| (line.size, newest(line)))?;
        self.cancel(QueuePlace { number: newest(line)?, connection })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 1_000_000;

    fn push(queue: &mut FairQueue<u64>, connection: u64, size: usize) -> QueuePlace {
        queue.push(ConnectionId::new(connection), size, connection)
    }

    fn next<T>(queue: &mut FairQueue<T>) -> Option<T> {
        let (place, ..) = queue.heads().next()?;
        queue.serve(place)
    }

    #[test]
    fn a_small_request_waits_for_at_most_one_large_request() {
        for greedy in 1..=12 {
            for served in 0..30 {
                let mut queue = FairQueue::default();
                for connection in (1..=greedy).cycle().take(100) {
                    push(&mut queue, connection, LARGE);
                }
                for _ in 0..served {
                    next(&mut queue);
                }
                push(&mut queue, 0, 100);
                let before = std::iter::from_fn(|| next(&mut queue)).position(|served| served == 0);
                assert!(before.unwrap() <= 1, "{greedy} connections, after {served} requests: {before:?}");
            }
        }
    }

    #[test]
    fn connections_get_equal_bytes_and_keep_their_order() {
        let sizes = [100, 1700, 30_000, 250_000];
        let mut queue = FairQueue::default();
        for (connection, size) in sizes.into_iter().enumerate() {
            for number in 0..2 * LARGE / size {
                queue.push(ConnectionId::new(connection as u64), size, (connection, number));
            }
        }
        let mut served = [0; 4];
        while let Some((connection, number)) = next(&mut queue) {
            assert_eq!(number * sizes[connection], served[connection]);
            served[connection] += sizes[connection];
            let least = served.iter().min().unwrap();
            let most = served.iter().max().unwrap();
            assert!(most - least <= 2 * sizes[3], "{served:?}");
        }
        assert_eq!((queue.size, queue.heads.len()), (0, 0));
    }

    #[test]
    fn a_large_request_is_served_although_small_ones_keep_arriving() {
        let mut queue = FairQueue::default();
        push(&mut queue, 0, LARGE);
        let served = (1..10_000).find(|connection| {
            push(&mut queue, *connection, 1000);
            next(&mut queue) == Some(0)
        });
        assert!(served.is_some());
    }

    #[test]
    fn canceled_requests_use_up_no_turn() {
        let mut queue = FairQueue::default();
        let canceled = [(); 9].map(|()| push(&mut queue, 1, LARGE));
        push(&mut queue, 1, LARGE);
        push(&mut queue, 2, LARGE);
        for place in canceled {
            assert_eq!((queue.cancel(place), queue.cancel(place)), (Some(1), None));
        }
        assert_eq!([(); 3].map(|()| next(&mut queue)), [Some(1), Some(2), None]);
    }

    #[test]
    fn a_full_queue_sheds_the_newest_request_of_the_largest_connection() {
        let mut queue = FairQueue::default();
        queue.push(ConnectionId::new(1), 10, "first");
        assert_eq!(queue.shed(5), None, "a single request stays");
        queue.push(ConnectionId::new(1), 10, "second");
        queue.push(ConnectionId::new(2), 15, "other");
        assert_eq!([queue.shed(35), queue.shed(34), queue.shed(34)], [None, Some("second"), None]);
        assert_eq!(queue.shed(24), Some("other"));
    }
}
