//! Members whose machines have different versions.

use std::fs;
use std::io::{self, Read, Write};

use futures_util::future::try_join_all;
use raftlog::{Machine, Replica, ReplicaError};

use crate::replica::counter::{Counter, count};
use crate::replica::{Sites, soon, under_load, until};

async fn restart<const VERSION: u32>(
    sites: &Sites,
    replica: &Replica<impl Machine>,
) -> Replica<Counter<VERSION>> {
    replica.shutdown().await.unwrap();
    let restarted = sites.member(replica.status().id).open(Counter(0)).await.unwrap();
    count(&restarted).await;
    restarted
}

/// Regression: an old member skipped a new command, and kept a different state.
#[tokio::test]
async fn a_rolling_upgrade_refuses_only_new_commands_and_keeps_the_states_equal() {
    let sites = Sites::new();
    let old = sites.three(|_| Counter::<1>(100)).await;
    let mut new = Vec::new();
    let last = old[2].status().id;
    let upgrade = async {
        let tried = restart::<2>(&sites, &old[0]).await;
        let rolled_back = restart::<1>(&sites, &tried).await;
        new = vec![restart::<2>(&sites, &rolled_back).await, restart::<2>(&sites, &old[1]).await];
    };
    let mut expected = 100 + under_load(&old[2], upgrade).await;
    for replica in &new {
        let refused = replica.propose("double").await.unwrap_err();
        assert!(
            matches!(&refused, ReplicaError::NeedsVersion { needed: 2, outdated, .. } if outdated.contains(&last))
        );
        assert!(!refused.may_be_applied());
    }
    assert_eq!(old[2].propose("double").await, Ok(None));
    assert_eq!((count(&new[0]).await, new[0].cluster_version()), (expected, 1));

    let first = new[0].clone();
    expected += under_load(&first, async { new.push(restart(&sites, &old[2]).await) }).await;
    for replica in &new {
        soon("version 2", replica.applied().wait_for(|_| replica.cluster_version() == 2)).await.unwrap();
        expected *= 2;
        assert_eq!(replica.propose("double").await, Ok(Some(expected)));
    }

    let outdated = sites.member(4).open(Counter::<1>(0)).await.unwrap();
    let refused = first.add_voter(4, sites.url(4)).await;
    assert!(
        matches!(&refused, Err(ReplicaError::Refused(why)) if why.contains("needs version 2")),
        "{refused:?}"
    );
    outdated.shutdown().await.unwrap();
    let newer = sites.member(4).open(Counter::<3>(0)).await.unwrap();
    first.add_voter(4, sites.url(4)).await.unwrap();
    assert_eq!((count(&newer).await, newer.cluster_version()), (expected, 2));
}

#[tokio::test]
async fn a_member_that_is_down_holds_the_version_back_until_it_is_removed() {
    let sites = Sites::new();
    let old = sites.three(|_| Counter::<1>(0)).await;
    old[0].propose("add").await.unwrap();
    try_join_all(old.iter().map(Replica::shutdown)).await.unwrap();
    let new = try_join_all([1, 2].map(|id| sites.member(id).open(Counter::<2>(0)))).await.unwrap();
    assert!(matches!(new[0].propose("double").await, Err(ReplicaError::NeedsVersion { .. })));
    new[0].remove(3).await.unwrap();
    until("version 2", || new[0].cluster_version() == 2).await;
    assert_eq!(new[0].propose("double").await, Ok(Some(2)));
}

/// Version 2 of the counter, without the optional methods.
struct PlainCounter(Counter<2>);

impl Machine for PlainCounter {
    type Output = Option<u64>;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: &[u8]) -> Option<u64> {
        self.0.apply(command)
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        self.0.save(to)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        Counter::load(from).map(Self)
    }
}

#[tokio::test]
async fn a_version_alone_keeps_all_commands_and_files_from_older_code() {
    let sites = Sites::new();
    let old = sites.three(|_| Counter::<1>(0)).await;
    let id = old[2].status().id;
    old[2].shutdown().await.unwrap();
    let new = sites.member(id).open(PlainCounter(Counter(0))).await.unwrap();
    assert!(matches!(new.propose("add").await, Err(ReplicaError::NeedsVersion { .. })));
    assert_eq!(old[0].propose("add").await, Ok(Some(1)));
    assert_eq!(new.read(|counter| counter.0.0).await, Ok(1));
    new.shutdown().await.unwrap();
    let refused = sites.member(id).open(Counter::<1>(0)).await.unwrap_err().to_string();
    assert!(refused.contains("the saved state needs version 2"), "{refused}");
}

#[tokio::test]
async fn older_code_stops_at_a_newer_file_or_entry_and_newer_code_continues() {
    let sites = Sites::new();
    let file = sites.path("1/raftlog-machine");
    let replica = sites.single(1).open(Counter::<1>(100)).await.unwrap();
    replica.propose("add").await.unwrap();
    replica.shutdown().await.unwrap();
    let before = fs::read(&file).unwrap();
    assert!(before.starts_with(b"machine2"), "the last release reads this format");

    // The first command waits for the new version, and the others stay behind it.
    let replica = sites.single(1).open(Counter::<2>(0)).await.unwrap();
    let outputs = try_join_all(["double", "add", "double"].map(|command| replica.propose(command))).await;
    assert_eq!(outputs.unwrap(), [202, 203, 406].map(Some));
    replica.shutdown().await.unwrap();

    // With the earlier file, as after a crash, only the log has the version.
    for (content, reason) in [(fs::read(&file).unwrap(), "the saved state"), (before, "the cluster")] {
        fs::write(&file, &content).unwrap();
        let refused = sites.single(1).open(Counter::<1>(0)).await.unwrap_err().to_string();
        assert!(refused.contains(&format!("{reason} needs version 2")), "{refused}");
        assert_eq!(fs::read(&file).unwrap(), content);
    }
    for _format in ["old", "new"] {
        let replica = sites.single(1).open(Counter::<3>(0)).await.unwrap();
        assert_eq!(count(&replica).await, 406);
        replica.shutdown().await.unwrap();
    }
}
