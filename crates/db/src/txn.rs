//! A transaction over keys and leases.

use std::time::Duration;

use bytes::Bytes;
use host::Host;
use lease::{LeaseTxn, Lessor};
use mvcc::{KeyValue, LeaseId, RangeOptions, WriteTxn};

use crate::storage::{Purpose, Storage};
use crate::{Error, Listing, Result};

/// The argument of [`Db::transact`](crate::Db::transact). Its reads see its own changes. A call that fails changes nothing.
#[derive(Debug)]
pub struct Txn<'a, 'store> {
    keys: &'a mut WriteTxn<'store>,
    leases: LeaseTxn<'a>,
    now: Duration,
    /// `None` while the transaction has changed nothing.
    purpose: Option<Purpose>,
}

impl Txn<'_, '_> {
    /// Runs `work` as one request of a batch, and undoes it if it fails.
    pub(crate) fn run<T, E>(
        batch: &mut WriteTxn<'_>,
        lessor: &mut Lessor,
        now: Duration,
        work: impl FnOnce(&mut Txn<'_, '_>) -> Result<T, E>,
    ) -> Result<T, E> {
        batch.try_request(|keys| {
            let mut txn = Txn { keys, leases: lessor.begin(), now, purpose: None };
            work(&mut txn).inspect(|_| txn.leases.commit())
        })
    }

    /// Gets the space for the changes. This is the last step that can fail.
    pub(crate) fn admit(&mut self, storage: &mut dyn Storage) -> Result<()> {
        self.purpose.map_or(Ok(()), |purpose| storage.admit(purpose, self.keys.tx()))
    }

    /// The revision of the database if the transaction ends now.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.keys.open_revision()
    }

    /// Reads a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        Ok(self.keys.previous(key.as_ref())?)
    }

    /// As [`Db::range`](crate::Db::range).
    pub fn range(&self, options: RangeOptions) -> Result<Listing> {
        Listing::new(&self.keys.range(&options)?)
    }

    /// Sets a key, and detaches it from its lease.
    ///
    /// # Errors
    /// The key is empty or longer than 60 MiB, or the value is longer than 2 GiB.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<()> {
        self.put_leased(key, value, LeaseId::NONE)
    }

    /// Sets a key that is deleted when the lease ends.
    ///
    /// # Errors
    /// As [`put`](Self::put), or [`Error::LeaseNotFound`].
    pub fn put_leased(
        &mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: LeaseId,
    ) -> Result<()> {
        let key: Bytes = key.into();
        let value: Bytes = value.into();
        if key.is_empty() {
            return Err(Error::Invalid("a key must not be empty".to_owned()));
        }
        mvcc::check_size(key.len(), value.len())?;
        self.leases.move_key(&key, self.keys.lookup(&key).map_or(LeaseId::NONE, |old| old.lease), lease)?;
        self.keys.put(key, value, lease)?;
        self.purpose = Some(Purpose::Put);
        Ok(())
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&mut self, key: impl Into<Bytes>) -> Result<bool> {
        Ok(self.delete_range(RangeOptions::new(key, ""))? > 0)
    }

    /// Deletes all keys with a prefix, and returns their number.
    pub fn delete_prefix(&mut self, prefix: impl Into<Bytes>) -> Result<usize> {
        self.delete_range(RangeOptions::prefix(prefix))
    }

    /// Deletes the keys that [`range`](Self::range) returns for these options, and returns their number. So the limit, the
    /// sort order and the filters apply.
    ///
    /// # Errors
    /// [`Error::Invalid`] for options that have a revision or only count.
    pub fn delete_range(&mut self, options: RangeOptions) -> Result<usize> {
        if options.revision > 0 || options.count_only {
            let why = "a delete removes current keys; use `range` to read at a revision or to count";
            return Err(Error::Invalid(why.to_owned()));
        }
        if options.limit <= 0 && !options.looks_at_all() {
            return self.delete_all(&options.key, &options.range_end);
        }
        let selected = self.range(options.keys_only())?.kvs;
        selected.iter().map(|kv| self.delete_all(&kv.key, &Bytes::new())).sum()
    }

    fn delete_all(&mut self, key: &Bytes, range_end: &Bytes) -> Result<usize> {
        let deleted = self.keys.delete_range(key, range_end)?;
        for gone in &deleted {
            self.purpose.get_or_insert(Purpose::Delete);
            self.leases.move_key(&gone.key, gone.previous.lease, LeaseId::NONE)?;
        }
        Ok(deleted.len())
    }

    /// Creates a lease that ends unless it is [renewed](crate::Db::renew) in time. `ttl` is rounded up to whole seconds.
    ///
    /// # Errors
    /// `ttl` is longer than 285 years.
    pub fn grant(&mut self, ttl: Duration) -> Result<LeaseId> {
        let seconds = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        let id = LeaseId::new((Host::REAL.random() >> 1).max(1).cast_signed());
        self.leases.grant(self.keys.tx(), id, seconds, self.now)?;
        self.purpose = Some(Purpose::Put);
        Ok(id)
    }

    /// Ends a lease and deletes its keys.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub fn revoke(&mut self, lease: LeaseId) -> Result<()> {
        for key in self.leases.revoke(self.keys.tx(), lease)? {
            self.keys.delete_range(&key, &Bytes::new())?;
        }
        self.purpose.get_or_insert(Purpose::Delete);
        Ok(())
    }

    pub(crate) fn compact(&mut self, revision: i64) -> Result<()> {
        self.purpose = Some(Purpose::Compaction);
        Ok(self.keys.compact(revision).map(drop)?)
    }
}
