//! The interface of a state in memory.

use std::io::{self, Read, Write};

/// A state in memory that a [`Replica`](crate::Replica) replicates.
///
/// The methods with a state run on threads of the replica, so they may block. A panic stops the member.
///
/// Commands are bytes, so choose an encoding. This machine uses JSON:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io::{self, Read, Write};
///
/// use raftlog::{Config, Machine, Replica};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// enum Command {
///     Book { seat: u32, guest: String },
///     Cancel { seat: u32 },
/// }
///
/// struct Seats(BTreeMap<u32, String>);
///
/// impl Machine for Seats {
///     type Output = Result<(), &'static str>;
///
///     fn apply(&mut self, command: &[u8]) -> Self::Output {
///         match serde_json::from_slice(command).map_err(|_| "invalid command")? {
///             Command::Book { seat, .. } if self.0.contains_key(&seat) => return Err("taken"),
///             Command::Book { seat, guest } => self.0.insert(seat, guest),
///             Command::Cancel { seat } => self.0.remove(&seat),
///         };
///         Ok(())
///     }
///
///     fn save(&self, to: &mut dyn Write) -> io::Result<()> {
///         Ok(serde_json::to_writer(to, &self.0)?)
///     }
///
///     fn load(from: &mut dyn Read) -> io::Result<Self> {
///         Ok(Self(serde_json::from_reader(from)?))
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let dir = tempfile::tempdir()?;
/// let replica = Replica::builder(Config::single(1, 7, dir.path())).open(Seats(BTreeMap::new())).await?;
/// let book = serde_json::to_vec(&Command::Book { seat: 12, guest: "Ada".to_owned() })?;
/// assert_eq!(replica.propose(&book).await?, Ok(()));
/// assert_eq!(replica.propose(&book).await?, Err("taken"));
/// # Ok(replica.shutdown().await?)
/// # }
/// ```
///
/// # Upgrades
///
/// Raise [`VERSION`](Self::VERSION) with each change of `apply` or `save`. The *cluster version* is part of the replicated
/// state. It rises when all members run a newer version, and never falls. A member with older code stops before that entry.
///
/// **With only `VERSION` raised, upgraded members refuse all commands until then.** [`rolling_upgrade`](crate::rolling_upgrade)
/// has a complete example that refuses none.
///
/// | the new version | implement |
/// |---|---|
/// | still takes old commands during the upgrade | [`command_version`](Self::command_version) |
/// | applies the same bytes differently | [`apply_as`](Self::apply_as) |
/// | saves the old format | [`state_version`](Self::state_version) |
/// | saves a new format | [`load_as`](Self::load_as) |
pub trait Machine: Sized + Send + Sync + 'static {
    /// The result of a command.
    type Output: Send + 'static;

    /// The version of this code, from 1 on.
    const VERSION: u32 = 1;

    /// Applies a command. The new state must depend only on the old state and the command: not on clocks, random numbers
    /// or the order of a hash map. Report an invalid command in the result, because a panic would stop all members.
    fn apply(&mut self, command: &[u8]) -> Self::Output;

    /// Writes the whole state. Equal states may give different bytes. Without [`snapshot`](Self::snapshot), the commands and
    /// linearizable reads of this member wait meanwhile.
    ///
    /// # Errors
    ///
    /// An error stops the member, unless the disk is full or the call is for a backup.
    fn save(&self, to: &mut dyn Write) -> io::Result<()>;

    /// Reads what [`save`](Self::save) has written on this member or another one. The replica has verified a checksum.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn load(from: &mut dyn Read) -> io::Result<Self>;

    /// Returns a copy of the state, which the replica saves while commands go on. Later commands must not change the copy.
    /// Commands wait for this call, so share large parts, for example with `Arc::make_mut`.
    fn snapshot(&self) -> Option<Self> {
        None
    }

    /// The oldest version that knows a command. [`Replica::propose`](crate::Replica::propose) refuses the command until the
    /// cluster has that version. By default an upgraded member refuses all commands until the others are upgraded.
    /// A number above `VERSION` refuses a command that this code does not know.
    fn command_version(command: &[u8]) -> u32 {
        let _ = command;
        Self::VERSION
    }

    /// Applies a command as the code of `cluster_version` does. The replica calls only this method, and all members pass
    /// the same version for an entry.
    ///
    /// Implement it if a command gets another effect, or if an old member may propose a new command that it takes for
    /// invalid. That happens if a service passes on the bytes of its clients unchecked.
    fn apply_as(&mut self, cluster_version: u32, command: &[u8]) -> Self::Output {
        let _ = cluster_version;
        self.apply(command)
    }

    /// The oldest version that loads what [`save`](Self::save) writes now. Older code refuses the file: it cannot be rolled
    /// back to, and an old member stops if it needs a snapshot from this one. The default is `VERSION`.
    ///
    /// If you add this method late, propose a command before the rollback, because a member saves only a changed state.
    fn state_version(&self) -> u32 {
        Self::VERSION
    }

    /// Reads a state that was saved with this [`state_version`](Self::state_version). The replica calls only this method.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn load_as(state_version: u32, from: &mut dyn Read) -> io::Result<Self> {
        let _ = state_version;
        Self::load(from)
    }
}

/// Refuses data that needs newer code.
pub(super) fn check_version<M: Machine>(what: &str, needed: u32) -> io::Result<()> {
    if needed <= M::VERSION {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{what} needs version {needed} of the machine, but this program has version {}: upgrade the program. A rollback \
         needs the old cluster version and `Machine::state_version`, or a backup; see `raftlog::rolling_upgrade`",
        M::VERSION
    )))
}
