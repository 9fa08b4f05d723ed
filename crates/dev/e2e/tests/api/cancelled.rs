//! Futures of the client library that the application drops.
//!
//! A sweep drops a future at each of its await points in turn, within one session. It then compares the keys with a
//! model: the keys that the remaining handles stand for.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, ConnectOptions, Error, Leadership, Lock, LockGuard, Session};
use e2e::{CONDITION_TIMEOUT, Member, each_target, eventually};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use etcd_rs_e2e as e2e;

/// A future that is silent for this long counts as blocked. A wrong guess only changes which points are covered.
const SILENCE: Duration = Duration::from_millis(20);

fn options(member: &Member) -> ConnectOptions {
    ConnectOptions::new([member.client_url()])
        .connect_timeout(CONDITION_TIMEOUT)
        .ready_timeout(CONDITION_TIMEOUT)
}

async fn connect(member: &Member) -> Client {
    Client::connect(options(member)).await.unwrap()
}

/// Outlasts `CONDITION_TIMEOUT`, so that no expiry hides a key that was left behind.
async fn session(client: &Client) -> Session {
    client.session(3600).await.unwrap()
}

fn soon<T>(call: impl IntoFuture<Output = Result<T, Error>>) -> impl Future<Output = T> {
    Box::pin(async { timeout(CONDITION_TIMEOUT, call).await.expect("the call is not blocked").unwrap() })
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Drops a call at a point, and returns its result if it ends before. Point 0 is before the first poll. Then each
/// await has two points: right after the poll, and after the wake-up. `unblock` runs if the call is blocked.
async fn cut_blocked<T>(
    point: usize,
    call: impl IntoFuture<Output = Result<T, Error>>,
    unblock: impl AsyncFnOnce(),
) -> Option<T> {
    let mut call = pin!(call.into_future());
    let mut unblock = Some(unblock);
    let woken = Arc::<Woken>::default();
    let waker = Waker::from(woken.clone());
    for step in 0..point {
        if step % 2 == 0 {
            if let Poll::Ready(result) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(result.unwrap());
            }
        } else if timeout(SILENCE, woken.0.notified()).await.is_err() {
            if let Some(unblock) = unblock.take() {
                unblock().await;
            }
            timeout(CONDITION_TIMEOUT, woken.0.notified()).await.expect("the call is woken");
        }
    }
    None
}

fn cut<T>(point: usize, call: impl IntoFuture<Output = Result<T, Error>>) -> impl Future<Output = Option<T>> {
    Box::pin(cut_blocked(point, call, async || {}))
}

/// Runs a round for each point, until a round says that its call has ended.
async fn sweep(mut round: impl AsyncFnMut(usize) -> bool) {
    let mut point = 0;
    // On a busy machine a response can arrive within the first poll.
    while !round(point).await || point < 3 {
        point += 1;
    }
}

async fn keys(client: &Client, prefix: &'static str) -> Vec<Bytes> {
    client.get(prefix).prefix().await.unwrap().kvs.into_iter().map(|kv| kv.key).collect()
}

async fn no_keys(client: &Client, prefix: &'static str) {
    eventually(prefix, async || keys(client, prefix).await.is_empty().then_some(())).await;
}

/// Asserts which keys the name `n` has once the background tasks are done. `try_lock` waits for them.
async fn expect_keys(session: &Session, model: Option<Bytes>) {
    let guard = soon(session.try_lock("n")).await;
    assert_eq!(guard.is_some(), model.is_none(), "try_lock succeeds only if the model has no key");
    assert_eq!(
        keys(session.client(), "n/").await,
        Vec::from_iter(model.or(guard.as_ref().map(LockGuard::key)))
    );
}

/// The ways to wait for the name `n`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Lock,
    Guard,
    Try,
    Read,
    Write,
    Campaign,
}

enum Held<'s> {
    Lock(Lock),
    Guard(LockGuard),
    Leadership(Leadership<'s>),
}

impl Kind {
    const ALL: [Self; 6] = [Self::Lock, Self::Guard, Self::Try, Self::Read, Self::Write, Self::Campaign];

    async fn acquire(self, session: &Session) -> Result<Held<'_>, Error> {
        Ok(match self {
            Self::Lock => Held::Lock(session.lock("n").await?),
            Self::Guard => Held::Guard(session.lock_guard("n").await?),
            Self::Try => Held::Guard(session.try_lock("n").await?.expect("the lock is free")),
            Self::Read => Held::Lock(session.read_lock("n").await?),
            Self::Write => Held::Lock(session.write_lock("n").await?),
            Self::Campaign => Held::Leadership(session.campaign("n", "value").await?),
        })
    }
}

impl Held<'_> {
    fn key(&self) -> Bytes {
        match self {
            Self::Lock(lock) => lock.key(),
            Self::Guard(guard) => guard.key(),
            Self::Leadership(leadership) => leadership.key(),
        }
    }

    fn releasing_on_drop(self) -> Self {
        match self {
            Self::Lock(lock) => Self::Guard(lock.into_guard()),
            Self::Guard(_) => self,
            Self::Leadership(leadership) => Self::Leadership(leadership.resign_on_drop()),
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            Self::Lock(lock) => lock.unlock().await.map(drop),
            Self::Guard(guard) => guard.unlock().await,
            Self::Leadership(leadership) => leadership.resign().await.map(drop),
        }
    }
}

/// Takes one request out of its connection, breaks the connection, and delivers the request later.
#[derive(Default)]
struct Delay {
    is_armed: AtomicBool,
    deliver: Notify,
    /// Whether new connections are refused.
    is_down: AtomicBool,
}

impl Delay {
    /// The request that is delayed is the next one that contains these bytes.
    const MARK: &str = "delayed/";

    async fn client(self: &Arc<Self>, options: ConnectOptions) -> Client {
        let delay = self.clone();
        let options = options.open_with(move |url| {
            if delay.is_down.load(Ordering::SeqCst) {
                return std::future::ready(Err(std::io::ErrorKind::ConnectionRefused.into()));
            }
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::spawn(delay.clone().relay(far, url));
            std::future::ready(Ok(near))
        });
        Client::connect(options).await.unwrap()
    }

    async fn relay(self: Arc<Self>, client: DuplexStream, url: String) -> std::io::Result<()> {
        let (mut from_member, mut to_member) =
            TcpStream::connect(url.trim_start_matches("http://")).await?.into_split();
        to_member.as_ref().set_nodelay(true)?;
        let (mut from_client, mut to_client) = tokio::io::split(client);
        let mut bytes = Vec::with_capacity(1 << 16);
        let forward = async {
            while from_client.read_buf(&mut bytes).await? > 0 {
                let is_marked = bytes.windows(Self::MARK.len()).any(|part| part == Self::MARK.as_bytes());
                if is_marked && self.is_armed.swap(false, Ordering::SeqCst) {
                    // The request is complete with the frame that ends its stream.
                    while !ends_stream(&bytes) && from_client.read_buf(&mut bytes).await? > 0 {}
                    return Ok(true);
                }
                to_member.write_all(&bytes).await?;
                bytes.clear();
            }
            std::io::Result::Ok(false)
        };
        let is_delayed = tokio::select! {
            is_delayed = forward => is_delayed?,
            _ = tokio::io::copy(&mut from_member, &mut to_client) => false,
        };
        drop((from_client, to_client));
        if is_delayed {
            self.deliver.notified().await;
            to_member.write_all(&bytes).await?;
            tokio::io::copy(&mut from_member, &mut tokio::io::sink()).await?;
        }
        Ok(())
    }
}

/// Whether these HTTP/2 frames include a DATA frame with the flag END_STREAM.
fn ends_stream(mut frames: &[u8]) -> bool {
    while let [_, high, low, kind, flags, _, _, _, _, rest @ ..] = frames {
        if *kind == 0 && flags & 1 == 1 {
            return true;
        }
        frames = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..).unwrap_or_default();
    }
    false
}

each_target! {
    everywhere;

    /// Regression: after one dropped `Lock`, each cancelled wait of its session left a key behind.
    async fn a_cancelled_wait_leaves_no_key(member) {
        let client = connect(&member).await;
        let elsewhere = connect(&member).await;
        let one = session(&client).await;
        let other = session(&elsewhere).await;
        drop(soon(one.lock("n")).await);
        let _outdated = soon(one.lock("n")).await;
        soon(soon(one.lock("n")).await.unlock()).await;
        for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::Try) {
            sweep(async |point| {
                let mut holder = Some(soon(other.write_lock("n")).await.into_guard());
                let release = async || {
                    if let Some(holder) = holder.take() {
                        soon(holder.unlock()).await;
                    }
                };
                let held = cut_blocked(point, kind.acquire(&one), release).await;
                assert!(held.is_none() || holder.is_none(), "{kind:?} has passed the holder");
                let model = held.as_ref().map(Held::key).or(holder.as_ref().map(LockGuard::key));
                expect_keys(&one, model).await;
                if let Some(holder) = holder {
                    soon(holder.unlock()).await;
                }
                held.map(Held::releasing_on_drop).is_some()
            })
            .await;
        }
    }

    /// The next call begins while the cleanup of a cancelled call or release is still running.
    async fn a_cleanup_spares_the_next_acquisition(member) {
        let session = session(&connect(&member).await).await;
        for kind in Kind::ALL {
            sweep(async |point| {
                let has_ended = cut(point, kind.acquire(&session)).await.map(Held::releasing_on_drop).is_some();
                let held = soon(kind.acquire(&session)).await;
                expect_keys(&session, Some(held.key())).await;
                // Before its first poll, a release is a drop.
                cut(point, if point == 0 { held.releasing_on_drop() } else { held }.release()).await;
                let held = soon(kind.acquire(&session)).await.releasing_on_drop();
                expect_keys(&session, Some(held.key())).await;
                has_ended
            })
            .await;
            expect_keys(&session, None).await;
        }
    }

    /// The session holds the key without a handle.
    async fn a_cancelled_call_keeps_what_its_session_holds(member) {
        let session = session(&connect(&member).await).await;
        for kind in [Kind::Lock, Kind::Campaign] {
            let key = soon(kind.acquire(&session)).await.key();
            sweep(async |point| {
                let has_ended = cut(point, kind.acquire(&session)).await.is_some();
                expect_keys(&session, Some(key.clone())).await;
                has_ended
            })
            .await;
            soon(soon(kind.acquire(&session)).await.release()).await;
            expect_keys(&session, None).await;
        }
    }

    /// The tasks are cancelled at all points, also while they hold the lock.
    async fn a_guard_excludes_the_tasks_of_its_own_session(member) {
        let client = connect(&member).await;
        let sessions = [session(&client).await, session(&client).await];
        let token = tokio::sync::Mutex::new(());
        let runs = Cell::new(0);
        let job = async |session: &Session| {
            let _guard = session.lock_guard("n").await?;
            let _alone = token.try_lock().expect("no other task holds the lock");
            runs.set(runs.get() + 1);
            client.get("other").await
        };
        let task = async |session| sweep(async |point| cut(point, job(session)).await.is_some()).await;
        join_all([0, 0, 0, 1].map(|number| task(&sessions[number]))).await;
        assert!(runs.get() >= 4);

        // A thread without a runtime can drop a guard, too.
        let guard = soon(sessions[0].lock_guard("n")).await;
        std::thread::spawn(|| drop(guard)).join().unwrap();
        expect_keys(&sessions[0], None).await;
    }

    /// Regression: the second call failed with `LeaseExpired`, or returned a lock whose key was deleted.
    async fn a_wait_survives_an_unlock_by_its_own_session(member) {
        let client = connect(&member).await;
        let one = session(&client).await;
        let other = session(&client).await;
        let holder = soon(other.lock_guard("n")).await;
        let mut second = pin!(one.lock("n"));
        for _ in 0..3 {
            timeout(SILENCE, &mut second).await.unwrap_err();
        }
        drop(holder);
        soon(soon(one.lock("n")).await.unlock()).await;
        expect_keys(&one, Some(soon(second).await.key())).await;
    }

    /// The first attempt to create the key reaches the member after the lock was acquired and released.
    async fn a_delayed_request_leaves_no_key(member) {
        let elsewhere = connect(&member).await;
        for is_shared in [true, false] {
            let delay = Arc::<Delay>::default();
            let session = session(&delay.client(options(&member)).await).await;
            delay.is_armed.store(true, Ordering::SeqCst);
            let guard = match is_shared {
                true => soon(session.lock("delayed")).await.into_guard(),
                false => soon(session.lock_guard("delayed")).await,
            };
            soon(guard.unlock()).await;
            let revision = soon(elsewhere.get("none")).await.header.unwrap().revision;
            delay.deliver.notify_one();
            eventually("a creation and a deletion", async || {
                let found = soon(elsewhere.get(Delay::MARK).prefix()).await;
                (found.header.unwrap().revision == revision + 2 && found.kvs.is_empty()).then_some(())
            })
            .await;
        }
    }

    /// The session outlives the outage, so only a retry can release the lock.
    async fn a_release_is_retried_until_the_member_is_reachable(member) {
        let delay = Arc::<Delay>::default();
        let elsewhere = connect(&member).await;
        let session = session(&delay.client(options(&member).ready_timeout(Duration::ZERO)).await).await;
        let guard = soon(session.lock_guard("delayed")).await;
        delay.is_down.store(true, Ordering::SeqCst);
        delay.is_armed.store(true, Ordering::SeqCst);
        assert!(matches!(guard.unlock().await, Err(Error::Unreachable { .. })));
        assert_eq!(keys(&elsewhere, Delay::MARK).await.len(), 1);
        delay.is_down.store(false, Ordering::SeqCst);
        no_keys(&elsewhere, Delay::MARK).await;
    }

    /// Regression: an observer in a `select!` reported the same leader after each cancellation.
    async fn a_cancelled_observer_reports_each_value_once(member) {
        let client = connect(&member).await;
        let session = session(&client).await;
        let mut observer = client.observe("n");
        let mut expect = async |value: &str| {
            for point in 0.. {
                if let Some(leader) = cut(point, observer.next()).await {
                    assert_eq!(leader.kvs[0].value, value);
                    break;
                }
            }
        };
        for term in ["first", "second", "third"] {
            let mut leadership = soon(session.campaign("n", term)).await;
            expect(term).await;
            for value in ["a", "b"] {
                soon(leadership.proclaim(value)).await;
            }
            expect("a").await;
            expect("b").await;
            soon(leadership.resign()).await;
        }
    }

    /// These writes are not cancel safe, but a dropped one must not overtake the next.
    async fn a_cancelled_write_is_not_applied_after_the_next(member) {
        let client = connect(&member).await;
        let session = session(&client).await;
        let barrier = client.barrier("b");
        let mut leadership = soon(session.campaign("n", "")).await;
        sweep(async |point| {
            let has_ended = cut(point, leadership.proclaim("dropped")).await.is_some();
            soon(leadership.proclaim("last")).await;
            cut(point, barrier.hold()).await;
            soon(barrier.release()).await;
            soon(barrier.wait()).await;
            cut(point, barrier.release()).await;
            soon(barrier.hold()).await;
            assert_eq!(soon(client.leader("n")).await.kvs[0].value, "last");
            assert_eq!(keys(&client, "b").await, ["b"]);
            soon(barrier.release()).await;
            has_ended
        })
        .await;
        sweep(async |point| {
            soon(barrier.hold()).await;
            let mut is_open = false;
            let open = async || {
                soon(barrier.release()).await;
                is_open = true;
            };
            let has_ended = cut_blocked(point, barrier.wait(), open).await.is_some();
            assert_eq!(keys(&client, "b").await.is_empty(), is_open);
            assert!(is_open || !has_ended);
            soon(barrier.release()).await;
            has_ended
        })
        .await;
    }

    /// Regression: a session that entered again counted its own cancelled key, and passed the barrier alone.
    async fn a_cancelled_double_barrier_admits_nobody_alone(member) {
        let client = connect(&member).await;
        let one = session(&client).await;
        let other = session(&client).await;
        // The first to enter stays blocked, so these waits end with a timeout.
        for millis in 0..20 {
            timeout(Duration::from_millis(millis), one.double_barrier("d", 2)).await.unwrap_err();
        }
        sweep(async |point| {
            let entered = cut(point, one.double_barrier("d", 1)).await;
            let has_ended = entered.is_some();
            if let Some(entered) = entered {
                soon(entered.leave()).await;
            }
            soon(soon(one.double_barrier("d", 1)).await.leave()).await;
            assert_eq!(keys(&client, "d/waiters/").await, [""; 0]);
            has_ended
        })
        .await;
        for is_oldest in [true, false] {
            sweep(async |point| {
                let second = async {
                    eventually("a waiter", async || keys(&client, "d/waiters/").await.pop()).await;
                    soon(other.double_barrier("d", 2)).await
                };
                let (first, second) = tokio::join!(soon(one.double_barrier("d", 2)), second);
                let (cancelled, patient) = if is_oldest { (first, second) } else { (second, first) };
                let (left, ()) = tokio::join!(cut(point + 1, cancelled.leave()), soon(patient.leave()));
                no_keys(&client, "d/waiters/").await;
                left.is_some()
            })
            .await;
        }
    }

    /// Regression: a new item of a priority queue took the key of the item that was being put back.
    async fn a_cancelled_dequeue_loses_and_repeats_no_item(member) {
        let client = connect(&member).await;
        let plain = client.queue("q");
        let ranked = client.priority_queue("q");
        for is_ranked in [false, true] {
            let add = async |item| if is_ranked { ranked.enqueue(item, 1).await } else { plain.enqueue(item).await };
            let take = async || if is_ranked { ranked.dequeue().await } else { plain.dequeue().await };
            sweep(async |point| {
                let mut taken = Vec::new();
                soon(add("old")).await;
                let mut call = Box::pin(take());
                let first = cut(point, &mut call).await;
                let has_ended = first.is_some();
                soon(add("new")).await;
                drop(call);
                taken.extend(first);
                while taken.len() < 2 {
                    taken.push(soon(take()).await);
                }
                taken.sort();
                assert_eq!(taken, ["new", "old"]);
                assert_eq!(keys(&client, "q/").await, [""; 0]);
                has_ended
            })
            .await;
        }
        // A cancelled enqueue adds its item at most once.
        let mut added = Vec::new();
        sweep(async |point| {
            let items = [format!("plain {point}"), format!("ranked {point}")];
            let ended = [
                cut(point, plain.enqueue(items[0].clone())).await,
                cut(point, ranked.enqueue(items[1].clone(), 1)).await,
            ];
            added.extend(items.into_iter().zip(ended).filter_map(|(item, ended)| ended.map(|()| Bytes::from(item))));
            ended[1].is_some()
        })
        .await;
        let items = soon(client.get("q/").prefix()).await.kvs;
        let values: BTreeSet<_> = items.iter().map(|kv| &kv.value).collect();
        assert!(values.len() == items.len() && added.iter().all(|item| values.contains(item)), "{items:?}");
    }

    /// Regression: the address of a cancelled registration stayed until its lease expired.
    async fn a_cancelled_registration_leaves_no_address(member) {
        let client = connect(&member).await;
        let service = client.service("s");
        let register = |metadata| service.register("address").metadata(metadata).ttl(3600);
        sweep(async |point| {
            let has_ended = cut(point, register("dropped")).await.is_some();
            no_keys(&client, "s/").await;
            cut(point, register("dropped")).await;
            let registration = soon(register("kept")).await;
            let listed = soon(service.endpoints()).await.list();
            assert!(listed.len() == 1 && listed[0].metadata == "kept", "{listed:?}");
            cut(point, registration.close()).await;
            no_keys(&client, "s/").await;
            has_ended
        })
        .await;
    }

    /// The events exceed the 8 MiB at which the client pauses a watch.
    async fn a_parked_watch_resumes_without_lost_or_repeated_events(member) {
        let client = connect(&member).await;
        let watch = || soon(client.watch("k").prev_kv());
        let mut parked = watch().await;
        let mut read = watch().await;
        let mut written = Vec::new();
        for _ in 0..24 {
            written.push(soon(client.put("k", vec![7; 256 << 10])).await.header.unwrap().revision);
            while soon(async { read.next().await.unwrap() }).await.events.is_empty() {}
            client.request_watch_progress();
        }
        written.push(soon(client.delete("k")).await.header.unwrap().revision);
        let mut seen = Vec::new();
        while seen.last() != written.last() {
            let response = soon(async { parked.next().await.unwrap() }).await;
            seen.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        assert_eq!(seen, written);
    }
}
