//! Backups and restores.

use std::fs;

use futures_util::future::try_join_all;
use raftlog::{Error, Replica, ReplicaError};

use crate::replica::counter::{Counter, count};
use crate::replica::{Sites, under_load, until};

#[tokio::test]
async fn a_backup_under_load_becomes_a_cluster_that_an_old_member_does_not_disturb() {
    let sites = Sites::new();
    let old = sites.three(|_| Counter::<2>(0)).await;
    let backup = sites.path("backup");
    let mut range = 0..=0;
    under_load(&old[0], async {
        let before = old[2].propose("add").await.unwrap().unwrap();
        old[1].backup(&backup).await.unwrap();
        range = before..=count(&old[2]).await;
    })
    .await;
    try_join_all(old.iter().map(Replica::shutdown)).await.unwrap();

    // Ids and URLs stay, and member 3 first returns with its old directory.
    let restore = |id: u64| {
        fs::rename(sites.path(&id.to_string()), sites.path(&format!("old {id}"))).unwrap();
        sites.member::<Counter<2>>(id).restore(&backup)
    };
    let stray = sites.member(3).open(Counter::<2>(0)).await.unwrap();
    let new = try_join_all([1, 2].map(restore)).await.unwrap();
    let restored = count(&new[0]).await;
    assert!(range.contains(&restored), "{restored} is outside {range:?}");
    assert_eq!(new[1].propose("double").await, Ok(Some(2 * restored)));
    until("a refusal", || stray.metrics().peers[&1].failures > 0).await;
    assert_eq!(stray.status().leader, None);
    stray.shutdown().await.unwrap();
    assert_eq!(count(&restore(3).await.unwrap()).await, 2 * restored);
}

#[tokio::test]
async fn a_restore_can_be_repeated_and_refuses_other_data_and_unusable_files() {
    let sites = Sites::new();
    let source = sites.single(1).open(Counter::<2>(20)).await.unwrap();
    let backup = sites.path("backup");
    source.backup(&backup).await.unwrap();
    for wrong in ["1", "1/../1/raftlog-machine", "missing/backup"] {
        assert!(matches!(source.backup(sites.path(wrong)).await, Err(ReplicaError::Backup(_))), "{wrong}");
    }
    source.propose("double").await.unwrap();
    source.shutdown().await.unwrap();

    let bytes = fs::read(&backup).unwrap();
    fs::write(sites.path("cut"), &bytes[..bytes.len() - 1]).unwrap();
    fs::write(sites.path("empty"), "").unwrap();
    let files =
        [("cut", "damaged"), ("empty", "unknown format"), ("none", "No such file"), ("backup", "version 2")];
    for (name, reason) in files {
        let refused = sites.single::<Counter<1>>(2).restore(sites.path(name)).await.unwrap_err().to_string();
        assert!(refused.contains(reason), "{refused}");
    }
    let refused = sites.single(2).open(Counter::<1>(0)).await.unwrap_err().to_string();
    assert!(refused.contains("is incomplete"), "{refused}");
    for expected in [21, 22] {
        let restored = sites.single::<Counter<3>>(2).restore(&backup).await.unwrap();
        assert_eq!(restored.propose("add").await, Ok(Some(expected)));
        restored.shutdown().await.unwrap();
    }

    let stopped = sites.path("1/raftlog-machine");
    for (builder, file) in
        [(sites.single::<Counter<3>>(1), &backup), (sites.single(2), &stopped), (sites.member(4), &backup)]
    {
        assert!(matches!(builder.restore(file).await, Err(Error::Config(_))));
    }
    assert_eq!(count::<2>(&sites.single(3).restore(stopped).await.unwrap()).await, 40);
}
