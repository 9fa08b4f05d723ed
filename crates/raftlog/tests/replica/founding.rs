//! The initial states of the first voters.

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::time::Duration;

use futures_util::future::try_join_all;
use raftlog::{Config, Machine, Replica, ReplicaError};

use crate::replica::Sites;
use crate::replica::counter::{Counter, count};

/// Regression: each first voter kept its own initial state.
#[tokio::test]
async fn first_voters_with_different_states_take_one_even_if_they_start_late() {
    let run = async |late: u64| {
        let sites = Sites::new();
        let open = |id| sites.member(id).open(Counter::<2>(100 * id));
        let mut all = try_join_all((1..=3).filter(|id| *id != late).map(open)).await.unwrap();
        let first = count(&all[1]).await;
        assert_eq!(all[0].propose("double").await, Ok(Some(2 * first)));
        if late > 0 {
            all.push(open(late).await.unwrap());
        }
        all.push(open(4).await.unwrap());
        all[0].add_voter(4, sites.url(4)).await.unwrap();
        for replica in &all {
            assert_eq!(count(replica).await, 2 * first, "member {late} was late");
        }
    };
    for late in [0, 1, 3] {
        run(late).await;
    }
}

/// Saves equal states as different bytes.
struct Words(HashSet<String>);

impl Machine for Words {
    type Output = usize;

    fn apply(&mut self, command: &[u8]) -> usize {
        self.0.insert(String::from_utf8_lossy(command).into_owned());
        self.0.len()
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        self.0.iter().try_for_each(|word| writeln!(to, "{word}"))
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        Ok(Self(io::read_to_string(from)?.lines().map(str::to_owned).collect()))
    }
}

#[tokio::test]
async fn equal_states_with_different_bytes_stop_no_member() {
    let sites = Sites::new();
    let mut length = 2500;
    for _start in 0..2 {
        // The state has several pieces.
        let all = sites.three(|_| Words((0..2500).map(|number| format!("{number:01000}")).collect())).await;
        for replica in &all {
            length += 1;
            assert_eq!(replica.propose(length.to_string()).await, Ok(length));
        }
        try_join_all(all.iter().map(Replica::shutdown)).await.unwrap();
    }
}

#[tokio::test]
async fn a_command_that_has_waited_in_vain_is_never_applied() {
    let sites = Sites::new();
    let config =
        Config { proposal_timeout: Duration::from_secs(2), pending_bytes_max: 4000, ..sites.config(3) };
    let builder = Replica::builder(config).bootstrap((1..=3).map(|id| (id, sites.url(id))));
    let alone = builder.listen(sites.port(3).listener()).open(Counter::<1>(7)).await.unwrap();
    assert_eq!(alone.propose([0; 4000]).await, Err(ReplicaError::Overloaded));
    // Only a pause of this process gives the second error.
    assert!(matches!(alone.propose("add").await, Err(ReplicaError::NoLeader | ReplicaError::TimedOut)));
    assert_eq!(alone.read_local(|counter| counter.0).await, Ok(7));

    let others = try_join_all([1, 2].map(|id| sites.member(id).open(Counter::<1>(7)))).await.unwrap();
    crate::replica::soon("a command", async { while alone.propose("other").await.is_err() {} }).await;
    assert_eq!(count(&others[0]).await, 7);
}
