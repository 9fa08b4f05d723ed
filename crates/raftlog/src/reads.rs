//! Linearizable reads. A read may use the commit position of a leader only if no newer leader was elected before
//! the read began. There are four ways to know that, and none rests on time:
//!
//! | way | why it is safe |
//! |---|---|
//! | the leader is the [only member](crate::log_store::sole_voter) | Only an entry in its own log can add a voter. |
//! | a quorum accepts [heartbeats](crate::network::confirmations) sent after the read began | A member that has voted for a newer leader refuses them. Each response belongs to one heartbeat. |
//! | a quorum responds to such [pings] with its vote for the leader | A member stores a newer vote before it acts on it. |
//! | a follower [asks with that vote](read_index::confirmed), and the two are a quorum | The follower reads its vote after the read began, and the leader its own after that. |

mod pings;
pub(crate) mod read_index;
