//! What programs use etcd for, ready to use: queues, barriers, read-write locks, software transactional
//! memory, and keys that are followed.
//!
//! ```no_run
//! # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
//! let jobs = client.queue("jobs");
//! jobs.enqueue("resize picture 7").await?;
//! println!("next: {:?}", jobs.dequeue().await?);
//!
//! let mut config = client.mirror("config/").await?;
//! while config.changed().await.is_ok() {
//!     println!("the configuration has {} keys", config.keys().len());
//! }
//! # Ok(()) }
//! ```
//!
//! | to | use |
//! |---|---|
//! | give each item to one worker | [`Client::queue`](crate::Client::queue), [`Client::priority_queue`](crate::Client::priority_queue) |
//! | hold programs back until one lets them go | [`Client::barrier`](crate::Client::barrier) |
//! | start and end a step together | [`Session::double_barrier`](crate::Session::double_barrier) |
//! | let many read or one write | [`Session::read_lock`](crate::Session::read_lock), [`Session::write_lock`](crate::Session::write_lock) |
//! | change several keys depending on what they contain | [`Client::stm`](crate::Client::stm) |
//! | have the current values of keys at hand | [`Client::mirror`](crate::Client::mirror) |
//!
//! For a lock with one owner, use [`Session::lock_guard`](crate::Session::lock_guard). Elections are at
//! [`Session`](crate::Session).
//!
//! # Interoperability with Go
//!
//! All recipes but the mirror use the keys of Go's `client/v3/experimental/recipes` and `client/v3/concurrency`. So
//! applications in Go and Rust can share a queue, lock or barrier.
//!
//! | in Rust | in Go | keys |
//! |---|---|---|
//! | `session.lock`, `session.campaign` | `concurrency.NewMutex`, `NewElection` | `NAME/LEASE` |
//! | `session.lock_guard`, `try_lock` | `concurrency.NewMutex` | `NAME/TIME` |
//! | `client.service` | `naming/endpoints`, `naming/resolver` (`etcd:///NAME`) | `NAME/ADDRESS`, with JSON |
//! | `client.queue` | `recipe.NewQueue` | `NAME/TIME` |
//! | `client.priority_queue` | `recipe.NewPriorityQueue` | `NAME/PRIORITY/NUMBER`, `__NAME/PRIORITY` |
//! | `client.barrier` | `recipe.NewBarrier` | `NAME` |
//! | `session.double_barrier` | `recipe.NewDoubleBarrier` | `NAME/waiters/TIME`, `NAME/ready` |
//! | `session.read_lock`, `write_lock` | `recipe.NewRWMutex` | `NAME/read/TIME`, `NAME/write/TIME` |
//! | `client.stm` | `concurrency.NewSTM` | yours |
//!
//! If a worker is written in Go, avoid queue names such as `jobs` and `jobs2`. Go's queue also consumes from any queue
//! that has its name as a prefix.

mod barrier;
mod double_barrier;
mod mirror;
mod priority_queue;
mod queue;
mod rw_lock;
mod stm;

pub use barrier::Barrier;
pub use double_barrier::DoubleBarrier;
pub use mirror::Mirror;
pub use priority_queue::PriorityQueue;
pub use queue::Queue;
pub use stm::{Isolation, Stm};
