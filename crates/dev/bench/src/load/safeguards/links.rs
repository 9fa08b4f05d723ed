//! The part `links`: which member can call which × which member restarts or moves.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

use super::GridCell;
use super::outcome::UPDATE;
use super::trial::Trial;
use crate::load::faults::members::PEER_PORT;
use crate::load::faults::network::{HOSTS, address};

/// Lets a member take part that no other can call. Products without this setting ignore it.
const SKIP_VERIFICATION: &str = "ETCD_PEER_SKIP_URL_VERIFICATION=true";
/// The host to which a member moves.
const NEW_HOST: u8 = HOSTS - 1;
/// The time for the members to open their connections, or to notice a cut.
const NOTICE: Duration = Duration::from_secs(2);
/// A time in which idle connections and cached checks expire.
const LINGER: Duration = Duration::from_secs(15);

const CUTS: [(&str, Role, Cut); 9] = [
    ("pair", Role::Follower, Cut::Pair),
    ("pair-one-way", Role::Follower, Cut::FromLeader),
    ("follower-no-new", Role::Follower, Cut::NewOutbound),
    ("follower-no-out", Role::Follower, Cut::Outbound),
    ("follower-no-in", Role::Follower, Cut::Inbound),
    ("leader-no-new", Role::Leader, Cut::NewOutbound),
    ("leader-no-out", Role::Leader, Cut::Outbound),
    ("leader-no-in", Role::Leader, Cut::Inbound),
    ("open", Role::Follower, Cut::Nothing),
];
const CHANGES: [(&str, Change); 7] = [
    ("none", Change::Nothing),
    ("itself", Change::Itself),
    ("others", Change::Others),
    ("each", Change::Each),
    ("move", Change::Move),
    ("update-move", Change::UpdateThenMove),
    ("move-update", Change::MoveThenUpdate),
];

/// The role of the member with the cut, at the time of the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
}

/// The calls between members whose packets are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    Nothing,
    /// The member cannot open connections, but keeps those that it has opened.
    NewOutbound,
    /// It loses those, too.
    Outbound,
    /// The member cannot be called.
    Inbound,
    /// The leader cannot call the member.
    FromLeader,
    /// The leader and the member cannot call each other.
    Pair,
}

/// What the operator does during the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Nothing,
    /// The member with the cut restarts.
    Itself,
    /// The others restart in turn, the leader last.
    Others,
    /// Both. After its restart, the member has no connection from before the cut, as behind NAT.
    Each,
    /// Another member gets a new address, without `member update`.
    Move,
    /// The same after `member update`.
    UpdateThenMove,
    /// The moved member takes the `member update` itself.
    MoveThenUpdate,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    let mut cells: Vec<Box<dyn GridCell>> = Vec::new();
    for (size, members) in [("three", 3), ("two", 2)] {
        for (cut_name, role, cut) in CUTS {
            for (change_name, change) in CHANGES {
                let name = format!("links.{size}.{cut_name}.{change_name}");
                let cell = LinkCell { name, members, role, cut, change };
                if cell.is_in_grid() {
                    cells.push(Box::new(cell));
                }
            }
        }
    }
    cells
}

struct LinkCell {
    name: String,
    members: u8,
    role: Role,
    cut: Cut,
    change: Change,
}

impl GridCell for LinkCell {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            trial.variables.extend(self.has_uncalled_member().then_some(SKIP_VERIFICATION));
            trial.found(self.members).await?;
            sleep(NOTICE).await;
            // In a cluster of two, `third` is the leader.
            let [leader, follower, third] = trial.roles().await?;
            let (member, last) =
                if self.role == Role::Leader { (leader, follower) } else { (follower, leader) };
            let selectors = self.selectors(trial, member, leader).await?;
            for selector in &selectors {
                trial.note(&format!("the cut of m{member} drops {selector}"))?;
                trial.network.drop_packets(selector).await?;
            }
            sleep(NOTICE).await;
            trial.observe("cut").await?;
            let lacks_update = self.make_change(trial, member, [third, last]).await?;
            for selector in &selectors {
                trial.network.pass_packets(selector).await?;
            }
            trial.note("the cut ends")?;
            if lacks_update {
                trial.update(third, NEW_HOST, &[last, member]).await?;
            }
            Ok(())
        })
    }
}

impl LinkCell {
    /// Leaves out the combinations that show nothing new.
    fn is_in_grid(&self) -> bool {
        match (self.members, self.cut, self.change) {
            (members, cut, Change::Each) => (members, self.role, cut) == (3, Role::Follower, Cut::Inbound),
            (_, Cut::Nothing, Change::Nothing | Change::Itself) => false,
            (_, Cut::Nothing, _) => true,
            (_, _, Change::MoveThenUpdate) => false,
            (2, Cut::NewOutbound | Cut::Inbound, Change::Itself | Change::Others) => {
                self.role == Role::Follower
            }
            (members, ..) => members == 3,
        }
    }

    /// Whether there is a member that no other can call, even when all run.
    fn has_uncalled_member(&self) -> bool {
        self.cut == Cut::Inbound
            || matches!(self.change, Change::Move | Change::MoveThenUpdate)
            || (self.members == 2 && self.cut != Cut::Nothing)
    }

    async fn selectors(&self, trial: &Trial<'_>, member: u8, leader: u8) -> Result<Vec<String>> {
        let own = address(member);
        let leader = address(leader);
        let calls = match self.cut {
            Cut::Nothing => vec![],
            Cut::NewOutbound => vec![trial.network.new_connections(member).await?],
            Cut::Outbound => vec![format!("from {own}")],
            Cut::Inbound => vec![format!("to {own}")],
            Cut::FromLeader => vec![format!("from {leader} to {own}")],
            Cut::Pair => vec![format!("from {leader} to {own}"), format!("from {own} to {leader}")],
        };
        Ok(calls.iter().map(|calls| format!("{calls} dport {PEER_PORT}")).collect())
    }

    /// Returns whether `first` has moved and still has its old URL.
    async fn make_change(&self, trial: &mut Trial<'_>, member: u8, [first, last]: [u8; 2]) -> Result<bool> {
        match self.change {
            Change::Nothing => {
                sleep(LINGER).await;
                trial.observe("later").await?;
            }
            Change::Itself => trial.restart(member, "itself").await?,
            Change::Others | Change::Each => {
                if self.change == Change::Each {
                    trial.restart(member, "itself").await?;
                }
                trial.restart(first, "first").await?;
                if last != first {
                    trial.restart(last, "second").await?;
                }
            }
            Change::Move | Change::UpdateThenMove | Change::MoveThenUpdate => {
                let mut is_updated = false;
                if self.change == Change::UpdateThenMove {
                    is_updated = trial.update(first, NEW_HOST, &[last, member]).await?;
                    trial.record(UPDATE, is_updated)?;
                    sleep(NOTICE).await;
                }
                trial.stop(first).await?;
                trial.network.silence(first).await?;
                trial.start_on(first, NEW_HOST)?;
                trial.observe("moved").await?;
                if self.change == Change::MoveThenUpdate {
                    is_updated = trial.update(first, NEW_HOST, &[first]).await?;
                    trial.record(UPDATE, is_updated)?;
                }
                return Ok(!is_updated);
            }
        }
        Ok(false)
    }
}
