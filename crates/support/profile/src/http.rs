//! What to answer to a request below `/debug/pprof`, so that `go tool pprof` and continuous profilers can
//! fetch profiles from a server.
//!
//! Go's other profiles are about its runtime, or need an allocator that records who allocates. They are
//! refused with that reason, so that a tool can show it.

use std::time::Duration;

use crate::{CpuProfile, Error};

/// The duration of a profile in seconds, if the client chooses none, as in Go.
const SECONDS: u64 = 30;
/// The longest profile, in seconds.
const SECONDS_MAX: u64 = 600;

/// Go's profiles that this crate does not have, and why.
const MISSING: &[(&str, &str)] = &[
    ("heap", "the memory allocator does not record who allocates"),
    ("allocs", "the memory allocator does not record who allocates"),
    ("goroutine", "there are no goroutines"),
    ("threadcreate", "the creation of threads is not recorded"),
    ("block", "waiting threads are not recorded"),
    ("mutex", "waiting threads are not recorded"),
    ("trace", "there is no Go runtime to trace; --enable-distributed-tracing traces requests"),
    ("symbol", "profiles contain the names of functions"),
    ("cmdline", "the command line may contain a password"),
];

/// The answer to a request.
#[derive(Debug)]
pub enum Answer {
    /// Send this profile, which has just started, after this time.
    Record(CpuProfile, Duration),
    /// Send this text with this status code. If it is not 200, add the header `X-Go-Pprof: 1`, so that
    /// `go tool pprof` shows the text.
    Text(u16, String),
}

/// Returns the name of the requested profile; it is empty for the index.
#[must_use]
pub fn name(path: &str) -> Option<&str> {
    let name = path.strip_prefix("/debug/pprof")?;
    if name.is_empty() { Some(name) } else { name.strip_prefix('/') }
}

/// Returns the answer to a request for a profile or the index; `None` if there is no such profile in Go.
#[must_use]
pub fn answer(name: &str, query: &str) -> Option<Answer> {
    Some(match name {
        "" => Answer::Text(200, index()),
        "profile" => match seconds(query) {
            Ok(seconds) => start(Duration::from_secs(seconds)),
            Err(why) => refuse(400, &why),
        },
        _ => refuse(501, MISSING.iter().find(|(missing, _)| *missing == name)?.1),
    })
}

fn start(duration: Duration) -> Answer {
    match CpuProfile::start() {
        Ok(profile) => Answer::Record(profile, duration),
        Err(error) => {
            let status = if matches!(error, Error::Unsupported) { 501 } else { 500 };
            refuse(status, &format!("Could not enable CPU profiling: {error}"))
        }
    }
}

fn refuse(status: u16, why: &str) -> Answer {
    Answer::Text(status, format!("{why}\n"))
}

fn index() -> String {
    let mut index = format!(
        "/debug/pprof/profile?seconds={SECONDS}  CPU profile, for go tool pprof\n\nNot available in etcd-rs:\n"
    );
    for (name, why) in MISSING {
        index += &format!("/debug/pprof/{name}  {why}\n");
    }
    index
}

/// Returns the requested duration.
fn seconds(query: &str) -> Result<u64, String> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix("seconds="));
    let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(SECONDS) };
    let seconds = value.parse().ok().filter(|seconds| (1..=SECONDS_MAX).contains(seconds));
    seconds.ok_or_else(|| format!("seconds must be a number from 1 to {SECONDS_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_has_a_default_and_a_limit() {
        for (query, expected) in [("", 30), ("seconds=", 30), ("debug=0&seconds=5", 5), ("seconds=600", 600)]
        {
            assert_eq!(seconds(query), Ok(expected), "{query}");
        }
        for query in ["seconds=0", "seconds=-1", "seconds=601", "seconds=x", "seconds=99999999999999999999"] {
            assert_eq!(seconds(query), Err("seconds must be a number from 1 to 600".to_owned()), "{query}");
        }
    }

    #[test]
    fn only_paths_below_the_prefix_are_profiles() {
        assert_eq!((name("/debug/pprof"), name("/debug/pprof/heap")), (Some(""), Some("heap")));
        assert_eq!((name("/debug/pprofile"), name("/debug/vars")), (None, None));
        assert!(answer("unknown", "").is_none());
    }
}
