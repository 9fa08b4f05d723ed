//! The data of a `Db` moves into a cluster and back.

use std::time::Duration;

use db::{Db, RangeOptions};
use etcd_rs_e2e::random::Source;
use etcd_rs_e2e::{Member, Session, Target, programs, range, run_alone};

use crate::history::{admin, seen, write_with_users};
use crate::{migrate, restore, restored, save, status, succeeded};

/// Compares the keys at each revision, and the number of leases.
async fn assert_same(db: &Db, member: &Member) {
    let status = db.status().await.unwrap();
    let session = admin(member).await;
    for revision in (status.compact_revision - 1).max(1)..=status.revision + 1 {
        let mut request = range("\0", "\0");
        request.revision = revision;
        let theirs = session.kv().range(request).await.ok().map(|response| response.into_inner().kvs);
        let ours =
            db.range(RangeOptions::prefix("").revision(revision)).await.ok().map(|listing| listing.kvs);
        assert_eq!(ours, theirs, "revision {revision}");
    }
    let leases = session.lease().lease_leases(api::etcdserverpb::LeaseLeasesRequest {}).await.unwrap();
    assert_eq!(status.leases, leases.into_inner().leases.len());
}

#[test]
fn the_data_of_a_db_moves_into_a_cluster_and_back() {
    run_alone(async {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::open(dir.path().join("db")).await.unwrap();
        let file = dir.path().join("snapshot");
        let lease = db.grant(Duration::from_secs(3600)).await.unwrap();
        for number in 0..20 {
            let write = db.transact(move |txn| {
                txn.put_leased(format!("job/{}", number % 7), "x".repeat(500 * number), lease)?;
                txn.delete(format!("job/{}", (number + 3) % 7))
            });
            write.await.unwrap();
        }
        db.compact(9).await.unwrap();
        assert_eq!(db.snapshot(&file).await.unwrap(), 21);
        let ours = succeeded(&programs().utl().args(["snapshot", "status"]).arg(&file).output().unwrap());
        assert_eq!(ours, status(Target::Real, &file));

        for target in [Target::Real, Target::Binary] {
            let member = restore(target, &file, &[]).await;
            assert_same(&db, &member).await;
            let anonymous = Session::anonymous(&member);
            if target == Target::Real {
                let cluster = restored(&file).await;
                migrate::is_one_cluster(&cluster, &seen(&anonymous).await).await;
                let back =
                    Db::restore(save(Target::Binary, &cluster[1], "back"), dir.path().join("three")).await;
                assert_same(&back.unwrap(), &cluster[1]).await;
            }
            anonymous.enable("root").await;
            write_with_users(&admin(&member).await, &mut Source::new(3)).await;
            let back = Db::restore(save(target, &member, "back"), dir.path().join(format!("{target:?}")))
                .await
                .unwrap();
            assert_same(&back, &member).await;

            // The users and the alarm are left out, so the next cluster accepts an anonymous put.
            back.revoke(lease).await.unwrap();
            let again = dir.path().join("again");
            back.snapshot(&again).await.unwrap();
            let member = restore(target, &again, &[]).await;
            assert_same(&back, &member).await;
            member.put("anonymous", "").await;
        }
    });
}
