//! Changes of leases that are undone if their transaction fails.

use std::time::Duration;

use api::LeaseId;
use backend::WriteTx;
use bytes::Bytes;

use super::Lessor;
use crate::Result;
use crate::lease::{Keys, Lease};

/// Changes of a [`Lessor`]. Dropping this without [`commit`](Self::commit) undoes them; the caller then drops the
/// records in its [`WriteTx`].
#[derive(Debug)]
pub struct LeaseTxn<'a> {
    lessor: &'a mut Lessor,
    undo: Vec<Undo>,
}

#[derive(Debug)]
enum Undo {
    Grant(LeaseId),
    Revoke(LeaseId, Lease, Vec<Bytes>),
    Move { key: Bytes, from: LeaseId, to: LeaseId },
}

impl Lessor {
    /// Begins changes that can be undone.
    pub fn begin(&mut self) -> LeaseTxn<'_> {
        LeaseTxn { lessor: self, undo: Vec::new() }
    }
}

impl LeaseTxn<'_> {
    /// As [`Lessor::grant`].
    ///
    /// # Errors
    /// As [`Lessor::grant`].
    pub fn grant(&mut self, tx: &mut WriteTx, id: LeaseId, ttl_seconds: i64, now: Duration) -> Result<i64> {
        self.lessor.grant(tx, id, ttl_seconds, now).inspect(|_| self.undo.push(Undo::Grant(id)))
    }

    /// As [`Lessor::revoke`].
    ///
    /// # Errors
    /// As [`Lessor::revoke`].
    pub fn revoke(&mut self, tx: &mut WriteTx, id: LeaseId) -> Result<Vec<Bytes>> {
        let lease = self.lessor.lock().leases.get(&id).map(|lease| Lease { keys: Keys::new(), ..*lease });
        let keys = self.lessor.revoke(tx, id)?;
        self.undo.extend(lease.map(|lease| Undo::Revoke(id, lease, keys.clone())));
        Ok(keys)
    }

    /// Moves a key from its previous lease to another one. Call this for each put and delete; both may be
    /// [`LeaseId::NONE`].
    ///
    /// # Errors
    /// [`NotFound`](crate::Error::NotFound) for `to`. Nothing has changed then.
    pub fn move_key(&mut self, key: &Bytes, from: LeaseId, to: LeaseId) -> Result<()> {
        if !to.is_none() {
            self.lessor.attach(to, key)?;
        }
        if from != to {
            self.lessor.detach(from, key);
            self.undo.push(Undo::Move { key: key.clone(), from, to });
        }
        Ok(())
    }

    /// Keeps the changes.
    pub fn commit(mut self) {
        self.undo.clear();
    }
}

impl Drop for LeaseTxn<'_> {
    fn drop(&mut self) {
        while let Some(undo) = self.undo.pop() {
            match undo {
                Undo::Grant(id) => drop(self.lessor.revoke(&mut WriteTx::new(), id)),
                Undo::Revoke(id, mut lease, keys) => {
                    let inner = &mut *self.lessor.lock();
                    if let Some(at) = lease.wake.take() {
                        inner.expiries.place(&mut lease.wake, at, id);
                    }
                    if let Some(at) = lease.checkpoint_due.take() {
                        inner.checkpoints.place(&mut lease.checkpoint_due, at, id);
                    }
                    inner.leases.insert(id, lease);
                    inner.attach(keys.iter().map(|key| (id, key)));
                }
                Undo::Move { key, from, to } => {
                    self.lessor.detach(to, &key);
                    self.lessor.attach_many([(from, key)]);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use backend::{Backend as _, MemBackend};

    use super::*;
    use crate::Options;

    #[test]
    fn a_dropped_transaction_restores_leases_keys_and_expiries() {
        let old = LeaseId::new(1);
        let new = LeaseId::new(2);
        let key = Bytes::from("a");
        let at = Duration::from_secs;
        let backend = MemBackend::new();
        let mut tx = WriteTx::new();
        Lessor::open(&backend, Options::default()).unwrap().grant(&mut tx, old, 1000, at(0)).unwrap();
        backend.commit(tx).unwrap();
        for steps in 0..=5 {
            let keys = [(old, "a"), (old, "b")];
            let mut lessor = Lessor::open_primary(&backend, Options::default(), keys, at(0)).unwrap();
            let mut txn = lessor.begin();
            let tx = &mut WriteTx::new();
            for step in 0..steps {
                let done = match step {
                    0 => txn.grant(tx, new, 5, at(1)).map(drop),
                    1 => txn.move_key(&key, old, new),
                    2 => txn.revoke(tx, old).map(drop),
                    3 => txn.grant(tx, old, 5, at(1)).map(drop),
                    _ => txn.revoke(tx, new).map(drop),
                };
                done.unwrap();
            }
            drop(txn);
            assert_eq!(lessor.keys(old).unwrap(), ["a", "b"]);
            assert_eq!(lessor.checkpoints_due(at(300), 9).len(), 1);
            assert_eq!((lessor.expired(at(999), 9), lessor.expired(at(1000), 9)), (vec![], vec![old]));
        }
    }
}
