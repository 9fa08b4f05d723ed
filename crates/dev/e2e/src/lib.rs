//! End-to-end tests: what a client sees of a member.
//!
//! A test is written once with [`each_target!`], and runs against every [`Target`] for which it holds: the
//! server inside the test process, the `etcd-rs` program and a real etcd. Each test gets a new [`Member`] and
//! uses the generated gRPC clients, so that it can access every field of every message.
//!
//! Members listen on reserved loopback ports, keep their data in a temporary directory, and are killed when
//! they are dropped. Tests wait for conditions ([`eventually`]) instead of sleeping.
//!
//! ```
//! etcd_rs_e2e::each_target! {
//!     everywhere;
//!
//!     /// The response to a put has the revision that the put created.
//!     async fn a_put_creates_a_revision(member) {
//!         assert_eq!(member.put("a", "1").await.header.unwrap().revision, 2);
//!     }
//! }
//! # fn main() {}
//! ```

mod calls;
pub mod clock;
mod cluster;
mod console;
mod disk;
mod http;
pub mod linear;
pub mod load;
mod mask;
mod member;
pub mod nemesis;
pub mod network;
pub mod other_host;
mod ports;
mod powerfail;
pub mod privilege;
mod programs;
mod proxied;
pub mod random;
mod session;
mod shell;
mod target;
mod terminal;
mod watcher;

pub use calls::{
    IntoOp, Sorted, call_first, call_raw, compare, delete, get, keys, pairs, prefix_end, put, range, refused,
    revision,
};
pub use cluster::{Cluster, Shape};
pub use console::{Console, Outcome};
pub use disk::{SlowSyncs, SmallDisk, incompressible};
pub use http::Http;
pub use member::{Member, Settings, send_signal};
pub use ports::free as free_port;
pub use powerfail::PowerFailures;
pub use programs::{Programs, programs, real_etcd, real_utl, tool, xtask};
pub use proxied::Proxied;
pub use session::{Session, Shown, Token};
pub use shell::{LONG_TIMEOUTS, Running, Said, Shell};
pub use target::{Target, real_is_before, run, run_alone, run_proxied};
pub use terminal::Terminal;
pub use watcher::Watcher;

use std::time::{Duration, Instant};

/// The timeout for a condition. It is long enough for any busy machine, because it only expires if something
/// is wrong.
pub const CONDITION_TIMEOUT: Duration = Duration::from_secs(120);

/// Repeats `ask` until it returns a value.
///
/// # Panics
/// If there is none within [`CONDITION_TIMEOUT`]; the message contains `what`.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(begun.elapsed() < CONDITION_TIMEOUT, "{what}: not within {CONDITION_TIMEOUT:?}");
        // A long wait must not take the CPU from the members and the other tests.
        tokio::time::sleep((begun.elapsed() / 10).clamp(Duration::from_millis(5), Duration::from_millis(80)))
            .await;
    }
}

/// The revision to which a restore or a forced start goes now: the milliseconds since 2026.
#[must_use]
pub fn clock_revision() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX) - 1_767_225_600_000
}
