//! The recipes of the client library, with many tasks, lost sessions and compactions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use client::recipes::Isolation;
use client::{Client, ConnectOptions, Error, Put, Session, Txn};
use e2e::{CONDITION_TIMEOUT, Member, each_target, eventually, free_port};
use tokio::task::JoinSet;

use etcd_rs_e2e as e2e;

async fn connect(member: &Member) -> Client {
    let options = ConnectOptions::new([member.client_url()]).connect_timeout(CONDITION_TIMEOUT);
    Client::connect(options.ready_timeout(CONDITION_TIMEOUT)).await.unwrap()
}

/// Long enough for a busy machine.
async fn session(client: &Client) -> Session {
    client.session(120).await.unwrap()
}

/// Compacts all history again and again until this is dropped.
fn keep_compacting(client: &Client) -> JoinSet<()> {
    let client = client.clone();
    let mut task = JoinSet::new();
    task.spawn(async move {
        loop {
            let now = client.get("none").await.unwrap().header.unwrap().revision;
            // Fails if nothing was written since the last time.
            drop(client.compact(now).await);
        }
    });
    task
}

async fn finished<T: 'static>(mut tasks: JoinSet<T>) -> Vec<T> {
    let mut results = Vec::new();
    while let Some(result) = tokio::time::timeout(CONDITION_TIMEOUT, tasks.join_next()).await.unwrap() {
        results.push(result.unwrap());
    }
    results
}

/// Waits until a prefix has this many keys.
async fn keys(client: &Client, prefix: &'static str, count: i64) {
    let counted = async || client.get(prefix).prefix().count_only().await.unwrap().count;
    eventually("keys", async || (counted().await == count).then_some(())).await;
}

each_target! {
    everywhere + proxy;

    /// Reads that began together were of different revisions.
    async fn concurrent_reads_of_a_transaction_see_one_state(member) {
        let client = connect(&member).await;
        let writer = client.clone();
        let mut writing = JoinSet::new();
        writing.spawn(async move {
            for value in 0_u64.. {
                let value = value.to_string();
                let both = ["a", "b"].map(|key| Put::new(key, value.clone()));
                writer.txn(Txn::new().then(both)).await.unwrap();
            }
        });
        keys(&client, "", 2).await;
        for _ in 0..200 {
            let read = client.stm_with(Isolation::Serializable, async |keys| {
                let (one, again, other) = tokio::join!(keys.get("a"), keys.get("a"), keys.get("b"));
                let one = one?;
                let again = again?;
                let other = other?;
                assert!(one == again && one == other, "{one:?} {again:?} {other:?}");
                Ok::<_, Error>(())
            });
            read.await.unwrap();
        }
    }

    /// Workers wait for items, and each item goes to one of them, while the history is compacted.
    async fn each_item_of_a_queue_goes_to_one_worker(member) {
        let client = connect(&member).await;
        let _compacting = keep_compacting(&client);
        let mut workers = JoinSet::new();
        let mut writers = JoinSet::new();
        for _ in 0..8 {
            let queue = client.queue("jobs");
            workers.spawn(async move {
                let mut taken = Vec::new();
                loop {
                    let item = queue.dequeue().await.unwrap();
                    if item == "end" {
                        return taken;
                    }
                    taken.push(String::from_utf8(item.to_vec()).unwrap());
                }
            });
        }
        for writer in 0..4 {
            let queue = client.queue("jobs");
            writers.spawn(async move {
                for number in 0..20 {
                    queue.enqueue(format!("{writer}-{number:02}")).await.unwrap();
                }
            });
        }
        client.queue("jobs2").enqueue("not for these workers").await.unwrap();
        finished(writers).await;
        for _ in 0..8 {
            client.queue("jobs").enqueue("end").await.unwrap();
        }
        let taken = finished(workers).await;
        for of_one in &taken {
            for writer in ["0-", "1-", "2-", "3-"] {
                let items: Vec<_> = of_one.iter().filter(|item| item.starts_with(writer)).collect();
                assert!(items.is_sorted(), "{items:?}");
            }
        }
        let all: Vec<String> = taken.into_iter().flatten().collect();
        assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (80, 80));
        assert_eq!(client.queue("jobs2").dequeue().await.unwrap(), "not for these workers");
    }

    /// A call that is dropped at any moment, as by a timeout, loses no item.
    async fn an_abandoned_dequeue_loses_no_item(member) {
        let client = connect(&member).await;
        let queue = client.queue("q");
        for number in 0..50 {
            queue.enqueue(number.to_string()).await.unwrap();
        }
        let mut taken = BTreeSet::new();
        let mut patience = 100;
        while taken.len() < 50 {
            let abandoned = tokio::time::timeout(Duration::from_micros(patience), queue.dequeue());
            patience = match abandoned.await {
                Ok(item) => {
                    assert!(taken.insert(item.unwrap()), "an item came twice");
                    100
                }
                Err(_) => patience * 2,
            };
        }
        keys(&client, "q/", 0).await;
    }

    /// Lower numbers come first, and items with the same number in the order in which they were added.
    async fn a_priority_queue_returns_the_lowest_number_first(member) {
        let client = connect(&member).await;
        let queue = client.priority_queue("p");
        let mut writers = JoinSet::new();
        for priority in [7, 65535, 0, 12] {
            let queue = queue.clone();
            writers.spawn(async move {
                for number in 0..12 {
                    queue.enqueue(format!("{priority}/{number}"), priority).await.unwrap();
                }
            });
        }
        finished(writers).await;
        for priority in [0, 7, 12, 65535] {
            for number in 0..12 {
                assert_eq!(queue.dequeue().await.unwrap(), format!("{priority}/{number}"));
            }
        }
        let waiting = tokio::spawn(async move { queue.dequeue().await });
        client.priority_queue("p").enqueue("later", 3).await.unwrap();
        assert_eq!(waiting.await.unwrap().unwrap(), "later");
    }

    /// A barrier holds until it is released, and can be held once.
    async fn a_barrier_holds_all_who_wait(member) {
        let client = connect(&member).await;
        let _compacting = keep_compacting(&client);
        let barrier = client.barrier("b");
        barrier.wait().await.unwrap();
        barrier.hold().await.unwrap();
        assert!(matches!(barrier.hold().await, Err(Error::KeyExists { key }) if key == "b"));
        let mut waiting = JoinSet::new();
        let open = Arc::new(AtomicUsize::new(0));
        for _ in 0..20 {
            let barrier = barrier.clone();
            let open = open.clone();
            waiting.spawn(async move {
                barrier.wait().await.unwrap();
                assert_eq!(open.load(Ordering::SeqCst), 1, "the barrier was passed while it was held");
            });
        }
        // More revisions, so that the waiting tasks meet the compaction.
        for number in 0..50 {
            client.put("other", number.to_string()).await.unwrap();
        }
        open.store(1, Ordering::SeqCst);
        barrier.release().await.unwrap();
        finished(waiting).await;
    }

    /// In each round, no client enters before all have arrived, and none leaves before all want to leave.
    async fn a_double_barrier_is_entered_and_left_together(member) {
        const COUNT: usize = 5;
        let client = connect(&member).await;
        let _compacting = keep_compacting(&client);
        let inside = Arc::new(AtomicUsize::new(0));
        let outside = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..COUNT {
            let client = client.clone();
            let inside = inside.clone();
            let outside = outside.clone();
            tasks.spawn(async move {
                let session = session(&client).await;
                for round in 1..=4 {
                    inside.fetch_add(1, Ordering::SeqCst);
                    let barrier = session.double_barrier("step", COUNT).await.unwrap();
                    assert_eq!(inside.load(Ordering::SeqCst), round * COUNT);
                    outside.fetch_add(1, Ordering::SeqCst);
                    barrier.leave().await.unwrap();
                    assert!(outside.load(Ordering::SeqCst) >= round * COUNT);
                }
            });
        }
        finished(tasks).await;
        assert_eq!(client.get("step").prefix().await.unwrap().count, 0, "nothing is left behind");
    }

    /// A session too many is refused, and a lost session does not hold up the others.
    async fn a_double_barrier_refuses_more_and_forgets_lost_sessions(member) {
        let client = connect(&member).await;
        let (one, two, three) = tokio::join!(session(&client), session(&client), session(&client));
        let (first, second) = tokio::join!(one.double_barrier("d", 2), two.double_barrier("d", 2));
        assert!(matches!(three.double_barrier("d", 2).await, Err(Error::BarrierFull)));
        drop(second.unwrap());
        two.close().await.unwrap();
        first.unwrap().leave().await.unwrap();
        keys(&client, "d/", 0).await;
    }

    /// Writers are alone, readers are not. A lost session releases its locks.
    async fn a_read_write_lock_admits_many_readers_or_one_writer(member) {
        let client = connect(&member).await;
        let _compacting = keep_compacting(&client);
        let readers = Arc::new(AtomicUsize::new(0));
        let writers = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for task in 0..6 {
            let client = client.clone();
            let readers = readers.clone();
            let writers = writers.clone();
            tasks.spawn(async move {
                let session = session(&client).await;
                for turn in 0..5 {
                    if (task + turn) % 3 == 0 {
                        let lock = session.write_lock("rw").await.unwrap();
                        assert_eq!(writers.fetch_add(1, Ordering::SeqCst), 0);
                        assert_eq!(readers.load(Ordering::SeqCst), 0);
                        client.put("other", "").await.unwrap();
                        writers.fetch_sub(1, Ordering::SeqCst);
                        lock.unlock().await.unwrap();
                    } else {
                        let lock = session.read_lock("rw").await.unwrap();
                        readers.fetch_add(1, Ordering::SeqCst);
                        assert_eq!(writers.load(Ordering::SeqCst), 0);
                        client.put("other", "").await.unwrap();
                        readers.fetch_sub(1, Ordering::SeqCst);
                        lock.unlock().await.unwrap();
                    }
                }
            });
        }
        finished(tasks).await;

        let (one, other) = tokio::join!(session(&client), session(&client));
        let (first, second) = tokio::join!(one.read_lock("rw"), one.read_lock("rw"));
        drop((first.unwrap(), second.unwrap()));
        let waiting = other.write_lock("rw");
        let (lock, closed) = tokio::join!(waiting, one.close());
        closed.unwrap();
        lock.unwrap().unlock().await.unwrap();
        keys(&client, "rw/", 0).await;
    }

    /// Concurrent transfers between accounts keep the sum, while the history is compacted.
    async fn transactions_run_as_if_they_were_alone(member) {
        const ACCOUNTS: usize = 4;
        let client = connect(&member).await;
        let _compacting = keep_compacting(&client);
        for account in 0..ACCOUNTS {
            client.put(format!("account/{account}"), "100").await.unwrap();
        }
        let balance = |value: Option<bytes::Bytes>| -> i64 {
            String::from_utf8(value.unwrap().to_vec()).unwrap().parse().unwrap()
        };
        let mut tasks = JoinSet::new();
        for task in 0..6 {
            let client = client.clone();
            let level = [Isolation::SerializableSnapshot, Isolation::Serializable, Isolation::RepeatableReads];
            tasks.spawn(async move {
                for turn in 0..8 {
                    let from = format!("account/{}", (task + turn) % ACCOUNTS);
                    let to = format!("account/{}", (task + turn * 2 + 1) % ACCOUNTS);
                    let moved = client.stm_with(level[task % 3], |keys| {
                        let from = from.clone();
                        let to = to.clone();
                        async move {
                            keys.put(from.clone(), (balance(keys.get(from).await?) - 7).to_string());
                            keys.put(to.clone(), (balance(keys.get(to).await?) + 7).to_string());
                            Ok::<_, Error>(())
                        }
                    });
                    moved.await.unwrap();
                }
            });
        }
        for _ in 0..10 {
            let sum = client.stm(async |keys| {
                let mut sum = 0;
                for account in 0..ACCOUNTS {
                    sum += balance(keys.get(format!("account/{account}")).await?);
                }
                Ok::<_, Error>(sum)
            });
            assert_eq!(sum.await.unwrap(), 400);
        }
        finished(tasks).await;
        let accounts = client.get("account/").prefix().await.unwrap().kvs;
        assert_eq!(accounts.into_iter().map(|kv| balance(Some(kv.value))).sum::<i64>(), 400);
    }

    /// How often a transaction runs if others change a key that it has read, or only writes.
    async fn isolation_levels_differ_in_what_makes_a_transaction_run_again(member) {
        let client = connect(&member).await;
        for (level, after_read, after_blind_write) in [
            (Isolation::SerializableSnapshot, 2, 2),
            (Isolation::Serializable, 2, 1),
            (Isolation::RepeatableReads, 2, 1),
            (Isolation::ReadCommitted, 1, 1),
        ] {
            for (disturbed, expected) in [("read", after_read), ("written", after_blind_write)] {
                let runs = AtomicUsize::new(0);
                let outcome = client.stm_with(level, async |keys| {
                    keys.get("read").await?;
                    keys.put("written", "mine");
                    keys.delete("gone");
                    if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                        client.put(disturbed, "other").await?;
                    }
                    keys.get("written").await
                });
                assert_eq!(outcome.await.unwrap().unwrap(), "mine", "its own write is visible");
                assert_eq!(runs.into_inner(), expected, "{level:?} after a change of {disturbed:?}");
                assert_eq!(client.get("written").await.unwrap().kvs[0].value, "mine");
            }
        }
    }

    /// An error of the code ends the transaction without writes.
    async fn a_transaction_that_fails_writes_nothing(member) {
        let client = connect(&member).await;
        let outcome = client.stm(async |keys| {
            keys.put("k", "v");
            Err::<(), Error>(Error::Closed)
        });
        assert!(matches!(outcome.await, Err(Error::Closed)));
        assert_eq!(client.get("k").await.unwrap().count, 0);
    }

    /// A mirror has the last values, also if revisions that it has not seen were compacted.
    async fn a_mirror_follows_changes_through_compactions(member) {
        let client = connect(&member).await;
        client.put("config/a", "1").await.unwrap();
        let mut config = client.mirror("config/").await.unwrap();
        assert_eq!(config.get("config/a").unwrap(), "1");
        client.put("elsewhere", "").await.unwrap();
        client.put("config/b", "2").await.unwrap();
        client.delete("config/a").await.unwrap();
        while config.get("config/a").is_some() {
            config.changed().await.unwrap();
        }
        assert_eq!(config.keys().len(), 1);

        let _compacting = keep_compacting(&client);
        let writer = client.clone();
        let writing = tokio::spawn(async move {
            for number in 0..200 {
                writer.put("config/b", number.to_string()).await.unwrap();
            }
        });
        while config.get("config/b").unwrap() != "199" {
            config.changed().await.unwrap();
        }
        writing.await.unwrap();
        let now = client.get("config/b").await.unwrap().kvs.remove(0);
        assert_eq!((config.revision(), &config.keys()["config/b".as_bytes()]), (now.mod_revision, &now));
    }

    /// Servers register and are found. Calls use all that answer, and only those.
    async fn calls_are_distributed_over_the_registered_servers(member) {
        let client = connect(&member).await;
        // The service is a key-value store, of which every server has another value.
        let (a, b) = tokio::join!(server("a"), server("b"));
        let service = client.service("store");
        let channel = service.channel().await.unwrap();
        let ask = async || {
            let mut stub = api::etcdserverpb::kv_client::KvClient::new(channel.clone());
            let answer = stub.range(e2e::get("name")).await.unwrap().into_inner();
            String::from_utf8(answer.kvs[0].value.to_vec()).unwrap()
        };
        let of_a = service.register(address(&a));
        // The first call waits until there is a server.
        let (of_a, first) = tokio::join!(of_a.into_future(), ask());
        assert_eq!(first, "a");
        let of_b = service.register(address(&b)).metadata("second").await.unwrap();
        // A server that has crashed, but is still registered.
        let _of_none = service.register(format!("127.0.0.1:{}", free_port())).await.unwrap();
        let found = service.endpoints().await.unwrap().list();
        assert_eq!(found.len(), 3);
        assert!(found.iter().any(|found| found.address == address(&b) && found.metadata == "second"));

        let seen = async |wanted: &str| ask().await == wanted;
        eventually("calls to the second server", async || seen("b").await.then_some(())).await;
        let both: BTreeSet<String> = [ask().await, ask().await, ask().await].into();
        assert_eq!(both, ["a".to_owned(), "b".to_owned()].into());

        // A server that leaves gets no more calls, and one that crashes fails none that it has not got.
        of_a.unwrap().close().await.unwrap();
        eventually("calls to the second server alone", async || {
            let answers = [ask().await, ask().await, ask().await, ask().await];
            answers.iter().all(|answer| answer == "b").then_some(())
        })
        .await;
        of_b.close().await.unwrap();
        assert_eq!(service.endpoints().await.unwrap().list().len(), 1);
    }

    /// The key is that of Go's client, and comes back if the lease is lost.
    async fn a_registration_outlives_its_lease(member) {
        let client = connect(&member).await;
        let registration = client.service("s").register("10.0.0.1:80").await.unwrap();
        let key = member.get("s/10.0.0.1:80").await.unwrap();
        assert_eq!(key.value, r#"{"Op":0,"Addr":"10.0.0.1:80","Metadata":null}"#);
        client.lease_revoke(client::LeaseId::new(key.lease)).await.unwrap();
        let again = eventually("a new registration", async || member.get("s/10.0.0.1:80").await).await;
        assert_ne!(again.lease, key.lease);
        assert_eq!(again.value, key.value);
        eventually("the end of the problem", async || registration.problem().is_none().then_some(())).await;
        drop(registration);
        let gone = async || member.get("s/10.0.0.1:80").await.is_none().then_some(());
        eventually("the end of the registration", gone).await;
    }
}

/// A server whose key `name` has this value.
async fn server(name: &str) -> Member {
    let server = Member::start(e2e::Target::InProcess).await;
    server.put("name", name).await;
    server
}

fn address(server: &Member) -> String {
    server.client_url().trim_start_matches("http://").to_owned()
}
