//! The targets of a test, and how it runs against them.

use std::future::Future;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use crate::{Member, real_etcd};

/// The kind of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The server embedded in the test process.
    InProcess,
    /// The `etcd-rs` program.
    Binary,
    /// A real etcd.
    Real,
}

impl Target {
    /// Whether the target behaves like etcd since this version, such as `"3.7"`. This is always true for
    /// etcd-rs. If the real etcd is older, prints that `what` is not compared with it.
    ///
    /// # Panics
    /// If the version is invalid, or there is no real etcd.
    pub fn is_since(self, version: &str, what: &str) -> bool {
        self != Self::Real || is_compared(!real_is_before(version), &format!("before {version}: {what}"))
    }

    /// Like [`is_since`](Self::is_since), for behaviour that etcd has lost with this version.
    pub fn is_before(self, version: &str, what: &str) -> bool {
        self != Self::Real || is_compared(real_is_before(version), &format!("since {version}: {what}"))
    }
}

/// The runner of `make test-all` counts a test that prints this line as skipped.
fn is_compared(has_version: bool, what: &str) -> bool {
    if !has_version {
        // The test harness hides the output of `eprintln!` if a test passes.
        drop(writeln!(io::stderr(), "not compared with a real etcd {what}"));
    }
    has_version
}

/// Whether the real etcd is older than this version, such as `"3.6"`, which removed the v2 API.
///
/// # Panics
/// If the version is invalid, or there is no real etcd.
#[must_use]
pub fn real_is_before(version: &str) -> bool {
    real_version() < numbers(version)
}

/// The major and minor version that the real etcd prints.
fn real_version() -> (u32, u32) {
    static FOUND: OnceLock<(u32, u32)> = OnceLock::new();
    *FOUND.get_or_init(|| {
        let output =
            Command::new(real_etcd().join("etcd")).arg("--version").output().expect("etcd can be run");
        let said = String::from_utf8_lossy(&output.stdout);
        let version = said.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        numbers(version.expect("etcd tells its version"))
    })
}

/// Parses the major and minor version.
fn numbers(version: &str) -> (u32, u32) {
    let mut numbers = version.split('.').map_while(|number| number.parse().ok());
    let mut next = || numbers.next().expect("a version begins with two numbers");
    (next(), next())
}

/// The timeout of a test. On an idle machine no test takes a minute, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(900);

/// Runs a test with a new member of this kind.
///
/// # Panics
/// If the test panics or exceeds the timeout.
pub fn run<F: Future<Output = ()>>(target: Target, body: impl FnOnce(Member) -> F) {
    run_alone(async { body(Member::start(target).await).await });
}

/// Runs a test with a new member behind the gRPC proxy, both in this process.
///
/// # Panics
/// If the test panics or exceeds the timeout.
pub fn run_proxied<F: Future<Output = ()>>(body: impl FnOnce(Member) -> F) {
    run_alone(async {
        let mut member = Member::start(Target::InProcess).await;
        member.start_proxy().await;
        body(member).await;
    });
}

/// Runs a test that starts its own members.
///
/// # Panics
/// If the test panics or exceeds the timeout.
pub fn run_alone(body: impl Future<Output = ()>) {
    block_on(Box::pin(body));
}

/// This function is not generic, so that the runtime is not compiled again for each test.
fn block_on(body: Pin<Box<dyn Future<Output = ()> + '_>>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be built");
    runtime.block_on(async { tokio::time::timeout(LIMIT, body).await.expect("the test hung") });
}

/// Creates a `#[test]` for each target from each test body.
///
/// `everywhere;` marks tests in which etcd-rs agrees with every supported version of etcd. `since "3.7";`
/// marks behaviour of etcd from that version on; an older etcd is not tested. `ours;` marks behaviour that is
/// specific to etcd-rs, or not known from any etcd. With `+ proxy` before the semicolon, the tests also run
/// through the gRPC proxy. That member is in the test's process, so no further test needs such a member.
#[macro_export]
macro_rules! each_target {
    (everywhere $(+ $proxy:ident)?; $($tests:tt)+) => {
        $crate::each_target!(@each [binary Binary, real_etcd Real] [$($proxy)?]; $($tests)+);
    };
    (since $version:literal $(+ $proxy:ident)?; $($tests:tt)+) => {
        $crate::each_target!(@each [binary Binary, real_etcd Real $version] [$($proxy)?]; $($tests)+);
    };
    (ours $(+ $proxy:ident)?; $($tests:tt)+) => {
        $crate::each_target!(@each [binary Binary] [$($proxy)?]; $($tests)+);
    };
    (@each $targets:tt $proxy:tt; $($(#[$doc:meta])+ async fn $name:ident($member:ident) $body:block)+) => {$(
        $(#[$doc])+
        mod $name {
            #[allow(unused_imports, reason = "not every body needs what its file imports")]
            use super::*;

            async fn test_body($member: $crate::Member) $body

            $crate::each_target!(@tests $targets);
            $crate::each_target!(@proxied $proxy);
        }
    )+};
    (@proxied []) => {
        $crate::each_target!(@tests [in_process InProcess]);
    };
    (@proxied [proxy]) => {
        #[test]
        fn through_proxy() {
            $crate::run_proxied(test_body);
        }
    };
    (@tests [$($test:ident $target:ident $($version:literal)?),+]) => {$(
        #[test]
        fn $test() {
            $(
                if !$crate::Target::$target.is_since($version, module_path!()) {
                    return;
                }
            )?
            $crate::run($crate::Target::$target, test_body);
        }
    )+};
}
