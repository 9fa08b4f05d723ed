//! Leases keep their TTL when the role moves.

use api::etcdserverpb as pb;
use e2e::{Member, Shell, Target};
use etcd_rs_e2e as e2e;

use super::{each_source, metric, standby_of, succeeds};

each_source!(an_id_that_is_granted_again_gets_its_new_ttl);

/// Regression: the lease kept the longer of both TTLs.
async fn an_id_that_is_granted_again_gets_its_new_ttl(target: Target) {
    let source = Member::start(target).await;
    let standby = standby_of(&source, &[]).await;
    let grants = [(1, &standby, 200), (2, &standby, 900), (3, &source, 200), (4, &source, 900)];
    for (id, member, ttl) in grants {
        standby.grant(id, 500).await;
        member.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
        member.grant(id, ttl).await;
    }
    let ctl = Shell::ours(&standby);
    succeeds(&ctl, "standby promote").await;
    for (id, _, ttl) in grants {
        let said = succeeds(&ctl, &format!("lease timetolive {id}")).await;
        assert!(said.contains(&format!("granted with TTL({ttl}s)")), "{said}");
    }
}

/// The source must make up for the renewals that the fenced cluster serves after its check of the leases.
#[test]
fn the_way_back_renews_each_lease_before_and_after_the_change_of_the_role() {
    e2e::run_alone(async {
        let source = Member::start(Target::Real).await;
        futures_util::future::join_all((1..=100).map(|id| source.grant(id, 900))).await;
        let standby = standby_of(&source, &[]).await;
        for line in ["standby promote", "standby fence", &format!("standby follow {}", source.client_url())] {
            succeeds(&Shell::ours(&standby), line).await;
        }
        let renewed = metric(&source, "etcd_debugging_lease_renewed_total").await.unwrap();
        assert!(renewed.parse::<u32>().unwrap() >= 200, "{renewed}");
        standby.put("k", "1").await;
    });
}
