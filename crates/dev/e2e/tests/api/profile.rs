//! CPU profiles over plain HTTP.

use std::io::Read as _;

use e2e::{Http, Member, Settings, Target, eventually, run_alone};
use flate2::read::GzDecoder;
use prost::Message as _;

use etcd_rs_e2e as e2e;

/// The parts of pprof's `Profile` that contain the names of functions.
#[derive(Clone, PartialEq, prost::Message)]
struct Profile {
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Sample {
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Function {
    #[prost(int64, tag = "2")]
    name: i64,
}

async fn profiled(target: Target) -> Member {
    let flags: &[&str] = &["--enable-pprof"];
    Member::start_with(target, Settings { flags, ..Settings::default() }).await
}

async fn ask(member: &Member, path: &str) -> Http {
    Http::send(member, "GET", path, &[], "").await
}

/// Takes a profile of one second, and returns the names of its functions if it has samples.
async fn busy_functions(member: &Member) -> Option<Vec<String>> {
    let answer = ask(member, "/debug/pprof/profile?seconds=1").await;
    assert_eq!(answer.status, 200);
    assert!(answer.headers.contains("content-type: application/octet-stream"), "{}", answer.headers);
    let mut bytes = Vec::new();
    GzDecoder::new(&answer.bytes().await[..]).read_to_end(&mut bytes).unwrap();
    let profile = Profile::decode(&bytes[..]).unwrap();
    let name = |function: &Function| profile.string_table[usize::try_from(function.name).unwrap()].clone();
    let has_samples = profile.sample.iter().any(|sample| sample.value[0] > 0);
    has_samples.then(|| profile.function.iter().map(name).collect())
}

/// A profile shows the functions that a loaded member runs. Continuous profilers expect this path and format.
async fn a_profile_names_the_busy_functions(target: Target) {
    let member = profiled(target).await;
    let ours = if target == Target::Real { "go.etcd.io/etcd" } else { "etcd_rs_server" };
    // On a busy machine, the few samples of one second may all lie in libraries.
    let profiles = eventually("a profile with a function of the server", async || {
        busy_functions(&member).await?.iter().any(|name| name.contains(ours)).then_some(())
    });
    let load = async {
        loop {
            member.put("a", "1").await;
        }
    };
    tokio::select! {
        () = profiles => {}
        () = load => unreachable!("the load has no end"),
    }
}

#[test]
fn a_profile_names_the_busy_functions_binary() {
    run_alone(a_profile_names_the_busy_functions(Target::Binary));
}

#[test]
fn a_profile_names_the_busy_functions_real_etcd() {
    run_alone(a_profile_names_the_busy_functions(Target::Real));
}

/// There is one profile at a time. When its client leaves, the next one can start.
#[test]
fn a_profile_ends_when_its_client_leaves() {
    run_alone(async {
        let member = profiled(Target::Binary).await;
        let long = async {
            loop {
                // It is refused if one of the others was first.
                assert_eq!(ask(&member, "/debug/pprof/profile?seconds=600").await.status, 500);
            }
        };
        let others = async {
            let refused = eventually("a refused profile", async || {
                let answer = ask(&member, "/debug/pprof/profile?seconds=1").await;
                (answer.status == 500).then_some(answer)
            });
            refused.await.body().await
        };
        let refused = tokio::select! {
            () = long => unreachable!("it is asked for again"),
            refused = others => refused,
        };
        assert_eq!(refused, "Could not enable CPU profiling: cpu profiling already in use\n");
        eventually("the next profile", async || {
            (ask(&member, "/debug/pprof/profile?seconds=1").await.status == 200).then_some(())
        })
        .await;
    });
}

/// The index lists what there is. Missing profiles say why.
#[test]
fn other_profiles_are_refused_with_the_reason() {
    run_alone(async {
        let member = profiled(Target::Binary).await;
        let index = ask(&member, "/debug/pprof/").await;
        assert_eq!(index.status, 200);
        assert!(index.body().await.starts_with("/debug/pprof/profile?seconds=30"));
        for (path, status, why) in [
            ("heap", 501, "the memory allocator does not record who allocates\n"),
            ("profile?seconds=x", 400, "seconds must be a number from 1 to 600\n"),
            ("nothing", 404, "404 page not found\n"),
        ] {
            let answer = ask(&member, &format!("/debug/pprof/{path}")).await;
            assert_eq!((answer.status, &*answer.body().await), (status, why), "{path}");
        }
        let without = Member::start(Target::Binary).await;
        assert_eq!(ask(&without, "/debug/pprof/profile?seconds=1").await.status, 404);
    });
}
