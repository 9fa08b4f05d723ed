//! The part of a snapshot that a restore by prefix keeps: the records of some keys, and the leases that they use.

use std::collections::HashMap;

use api::LeaseId;

use crate::error::{Error, Result};

pub(crate) struct Selection<'a> {
    /// Each prefix, and whether a record has it. Without any, everything is kept.
    prefixes: Vec<(&'a [u8], bool)>,
    /// The key of each lease in the snapshot, and whether a kept record uses it. Ended leases take no memory.
    leases: HashMap<Vec<u8>, bool>,
}

impl<'a> Selection<'a> {
    pub(crate) fn new(prefixes: &'a [Vec<u8>]) -> Self {
        Self {
            prefixes: prefixes.iter().map(|prefix| (&prefix[..], false)).collect(),
            leases: HashMap::new(),
        }
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Must be called for all leases before the first record.
    pub(crate) fn add_lease(&mut self, key: &[u8]) {
        self.leases.insert(key.to_vec(), false);
    }

    pub(crate) fn keeps_record(&mut self, key: &[u8], lease: LeaseId) -> bool {
        let mut keeps = self.is_everything();
        for (_, is_found) in self.prefixes.iter_mut().filter(|(prefix, _)| key.starts_with(prefix)) {
            keeps = true;
            *is_found = true;
        }
        if keeps && let Some(is_used) = self.leases.get_mut(&lease.get().to_be_bytes()[..]) {
            *is_used = true;
        }
        keeps
    }

    pub(crate) fn keeps_lease(&self, key: &[u8]) -> bool {
        self.leases.get(key).is_none_or(|is_used| *is_used)
    }

    /// A prefix without a record is probably mistyped.
    pub(crate) fn check_found(&self) -> Result<()> {
        match self.prefixes.iter().find(|(_, is_found)| !is_found) {
            Some((prefix, _)) => Err(Error::DataDir(format!(
                "the snapshot has no key with the prefix {:?}",
                String::from_utf8_lossy(prefix)
            ))),
            None => Ok(()),
        }
    }
}
