//! Tests whether a user can read or change anything without permission.
//!
//! Two members have the same history except for keys that the user must not read: those have different
//! values, or do not exist. The user makes the same requests to both. The responses must be identical, a
//! simple model of the permissions predicts whether a request is rejected, and keys without write permission
//! must not change.

mod attempts;
mod callers;
mod model;
mod reasons;
mod world;

use api::authpb::permission::Type;
use api::etcdserverpb as pb;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use e2e::random::Source;
use e2e::{Member, Target, Watcher, each_target};
use tonic::Code;

use attempts::Attempt;
use etcd_rs_e2e as e2e;
use model::{KEYS, Leased, Rights, contains};
use world::{LEASES, World};

const DENIED: &str = "etcdserver: permission denied";

/// The keys of both worlds.
type States = [Vec<KeyValue>; 2];

/// The keys of each lease.
fn leased(kvs: &[KeyValue]) -> Leased {
    let keys = |id| kvs.iter().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect();
    LEASES.into_iter().map(|id| (id, keys(id))).collect()
}

/// Makes the same attempt in both worlds, and returns their states after it.
async fn try_both(worlds: &[World; 2], before: &States, rights: &Rights, attempt: &Attempt) -> States {
    let leased = &leased(&before[0]);
    let outcomes = [worlds[0].attempt(attempt).await, worlds[1].attempt(attempt).await];
    let after = [worlds[0].all().await, worlds[1].all().await];
    let story = || format!("{attempt:?}\nwith {rights:?}\nleased {leased:?}");

    assert_eq!(outcomes[0], outcomes[1], "the response depends on keys that Ann must not read: {}", story());
    let permitted = rights.lacks(attempt, leased).is_empty();
    let refused = outcomes[0] == Err((Code::PermissionDenied, DENIED.to_owned()));
    assert_eq!(refused, !permitted, "{:?}: {}", outcomes[0], story());
    for (before, after) in before.iter().zip(&after) {
        let changed = changed(before, after);
        assert!(
            changed.iter().all(|key| permitted && rights.writes(key)),
            "changed {changed:?}: {}",
            story()
        );
    }
    after
}

/// The keys that differ between the two states.
fn changed(before: &[KeyValue], after: &[KeyValue]) -> Vec<Bytes> {
    let all = before.iter().chain(after);
    let differs = |key: &Bytes| {
        let find = |kvs: &[KeyValue]| kvs.iter().find(|kv| kv.key == key).cloned();
        find(before) != find(after)
    };
    all.map(|kv| kv.key.clone()).filter(differs).collect()
}

/// Ann's watches must return exactly the requested events of root's writes for which she has read permission.
async fn watch_both(worlds: &[World; 2], rights: &Rights, source: &mut Source) {
    let mut ranges = (0..20).map(|_| model::any_range(source));
    let Some((key, range_end)) = ranges.find(|(key, end)| rights.covers(Type::Read, key, end)) else {
        return;
    };
    let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    let mut seen = Vec::new();
    for world in worlds {
        let (mut watcher, created) = Watcher::open_by(&world.ann, create.clone()).await;
        assert!(created.created && !created.canceled);
        world.put_all(rights, false).await;
        let watched = KEYS.iter().filter(|one| contains(&create.key, &create.range_end, one.as_bytes()));
        let expected: Vec<Bytes> = watched.map(|one| Bytes::from(*one)).collect();
        let events = watcher.events(expected.len()).await;
        let keys: Vec<Bytes> = events.iter().map(|event| event.kv.as_ref().unwrap().key.clone()).collect();
        assert_eq!(keys, expected, "{create:?} with {rights:?}");
        // The progress response follows all earlier events.
        watcher.progress().await;
        let progress = watcher.next().await;
        assert!(progress.events.is_empty(), "{progress:?}");
        seen.push(events);
    }
    assert_eq!(seen[0], seen[1], "{create:?} with {rights:?}");
}

/// Tests Ann with random permissions in each round.
async fn tries_everything(target: Target, seed: u64) {
    let worlds = [
        World::begin(Member::start(target).await, "here").await,
        World::begin(Member::start(target).await, "there").await,
    ];
    let mut source = Source::new(seed);
    for _ in 0..8 {
        let rights = Rights::any(&mut source);
        let gone = source.below(1024);
        let mut since = 0;
        for (world, flip) in worlds.iter().zip([0, u64::MAX]) {
            world.permit(&rights).await;
            since = world.write_history(&rights, |number| (gone ^ flip) >> number & 1 == 1).await;
        }
        assert_eq!(worlds[0].revision().await, worlds[1].revision().await, "the worlds have equal histories");
        let mut states = [worlds[0].all().await, worlds[1].all().await];
        for _ in 0..30 {
            let leased = leased(&states[0]);
            let attempt = Attempt::any(&mut source, since, |attempt| rights.lacks(attempt, &leased));
            states = try_both(&worlds, &states, &rights, &attempt).await;
        }
        watch_both(&worlds, &rights, &mut source).await;
    }
}

each_target! {
    since "3.7";

    /// Makes random requests with random permissions; `ETCD_RS_SEED=N` runs an additional seed.
    /// `rights/reasons.rs` has separate tests for known vulnerabilities of etcd.
    async fn users_cannot_read_or_change_keys_without_permission(member) {
        for seed in (1..=6).chain(crate::extra_seed()) {
            tries_everything(member.target(), seed).await;
        }
    }
}
