//! Users, roles and tokens.
//!
//! Users and roles are stored. Tokens are only in memory, but log entries assign and drop them, so that every
//! member knows them.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use api::internal::StandbyUsers;
use auth::{AuthStore, Rules, Tokens};
use backend::{Backend, MemBackend, Table, WriteTx};

/// The rules of authentication, and the valid tokens.
pub struct Users {
    pub(crate) store: AuthStore,
    /// Issues and verifies tokens.
    pub tokens: Tokens,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("enabled", &self.enabled()).finish_non_exhaustive()
    }
}

impl Users {
    /// Whether authentication is enabled. Cheaper than calling `rules().enabled()`.
    pub fn enabled(&self) -> bool {
        self.store.enabled()
    }

    /// The current rules.
    pub fn rules(&self) -> impl Deref<Target = Arc<Rules>> + use<> {
        self.store.rules()
    }

    /// Loads the rules from the backend. If they changed, all tokens are dropped: passwords may have
    /// changed, and users may have been deleted, in entries that this member did not apply.
    ///
    /// # Errors
    /// Fails if the records are invalid. Then nothing changes.
    pub(crate) fn reload(&self, backend: &dyn Backend) -> auth::Result<()> {
        let before = self.rules().revision();
        self.store.reset(backend)?;
        if self.rules().revision() != before {
            self.tokens.drop_all();
        }
        Ok(())
    }

    /// Replaces all users, roles and settings by copies from the standby's source. As at the source, a user keeps its
    /// tokens unless it was deleted, its password has changed, or authentication is disabled.
    ///
    /// # Errors
    /// As [`reload`](Self::reload).
    pub(crate) fn replace(&self, tx: &mut WriteTx, source: &StandbyUsers) -> auth::Result<()> {
        let write = |tx: &mut WriteTx| {
            let tables = [Table::Auth, Table::AuthUsers, Table::AuthRoles];
            for (table, records) in tables.into_iter().zip([&source.settings, &source.users, &source.roles]) {
                // Names are UTF-8, which has no byte 0xff.
                tx.delete_range(table, &[], &[0xff]);
                records.iter().for_each(|record| tx.put(table, &record.key, &record.value));
            }
        };
        let loaded = MemBackend::new();
        let mut copy = loaded.begin();
        write(&mut copy);
        loaded.commit(copy)?;
        let before = Arc::clone(&self.rules());
        self.store.reset(&loaded)?;
        let after = self.rules();
        for name in before.users() {
            let [old, new] = [&before, &*after].map(|rules| Some(rules.user(name)?.password_hash()));
            // Each member of etcd 3.4 has its own hash of a password.
            let has_changed = new.is_none() || old != new && before.revision() != after.revision();
            if has_changed || !after.enabled() {
                self.tokens.drop_user(name);
            }
        }
        write(tx);
        Ok(())
    }
}
