//! The random numbers that tell the [lives](state::Life) of a cluster apart.

/// A number for a new incarnation or a forced start. 0 means none.
pub(crate) fn random(host: host::Host) -> u64 {
    host.random().max(1)
}
