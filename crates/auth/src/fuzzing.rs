//! Fuzz targets for the decoders of stored records and client input. Each takes bytes and panics if an
//! invariant is broken.

use api::authpb::{Permission, Role, User};
use backend::{Backend as _, MemBackend, Table};
use bytes::Bytes;
use prost::Message as _;

pub use crate::token::fuzzing::{jwt, options, token};

use crate::permission::{Grants, is_valid_range};
use crate::{Access, AuthStore, Identity, record};

/// Decodes a user or role record, and opens a store that contains it. Input: key, zero byte, value.
pub fn record(bytes: &[u8]) {
    let Some(at) = bytes.iter().position(|byte| *byte == 0) else { return };
    let key = &bytes[..at];
    let value = &bytes[at + 1..];
    if let Ok(user) = record::parse(key, value, |user: &User| &user.name) {
        let again = record::parse(key, &user.encode_to_vec(), |user: &User| &user.name);
        assert_eq!(again.expect("an encoded record decodes"), user);
    }
    if let Ok(role) = record::parse(key, value, |role: &Role| &role.name) {
        let again = record::parse(key, &role.encode_to_vec(), |role: &Role| &role.name);
        assert_eq!(again.expect("an encoded record decodes"), role);
    }
    for table in [Table::AuthUsers, Table::AuthRoles] {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        tx.put(table, key, value);
        tx.put(Table::Auth, b"authEnabled", &[1]);
        backend.commit(tx).expect("the memory backend accepts every commit");
        let Ok(store) = AuthStore::open(&backend) else { continue };
        let rules = store.rules();
        let name = str::from_utf8(key).expect("a name is UTF-8");
        assert!(rules.user(name).is_some() || rules.role(name).is_some());
        let identity = Identity { username: name.into(), revision: rules.revision() };
        let may = rules.check(Some(&identity), Access::Read, key, &[0]).is_ok();
        assert_eq!(may, rules.user(name).is_some_and(crate::User::is_root), "a missing role permits nothing");
    }
}

/// Checks that a range is permitted exactly if each key in it is, for the keys at which a permission can
/// begin or end.
///
/// Input: permissions, each as type, length of key, key, length of range end, range end. The last one is the
/// requested range; the others are granted.
pub fn permissions(bytes: &[u8]) {
    let mut rest = bytes;
    let mut all = Vec::new();
    while let Some(one) = take(&mut rest) {
        all.push(one);
    }
    let Some((asked, granted)) = all.split_last() else { return };
    let grants = Grants::new(granted.iter());
    let shuffled = Grants::new(granted.iter().rev());
    assert_eq!(grants, shuffled, "the order of permissions does not matter");
    for access in [Access::Read, Access::Write] {
        let covered = grants.cover(access, &asked.key, &asked.range_end);
        // The answer can only change at a key where some range begins or ends.
        let edges = all.iter().flat_map(|one| {
            [one.key.clone(), one.range_end.clone(), [&one.key[..], &[0]].concat().into(), Bytes::new()]
        });
        let mut inside = edges.filter(|key| contains(asked, key)).peekable();
        if !is_valid_range(&asked.key, &asked.range_end) || inside.peek().is_none() {
            continue;
        }
        let each = inside.all(|key| granted.iter().any(|one| permits(one, access) && contains(one, &key)));
        let endless = granted.iter().any(|one| permits(one, access) && one.range_end[..] == [0]);
        assert_eq!(
            covered,
            each && (endless || asked.range_end[..] != [0]),
            "{access:?} {asked:?} of {granted:?}"
        );
    }
}

fn permits(one: &Permission, access: Access) -> bool {
    one.perm_type == 2 || one.perm_type == i32::from(access == Access::Write)
}

fn contains(one: &Permission, key: &[u8]) -> bool {
    match &one.range_end[..] {
        [] => key == one.key,
        [0] => key >= &one.key[..],
        end => key >= &one.key[..] && key < end,
    }
}

/// Decodes the next permission; `None` if bytes are missing.
fn take(rest: &mut &[u8]) -> Option<Permission> {
    let (kind, behind) = rest.split_first()?;
    *rest = behind;
    let mut part = || {
        let (length, behind) = rest.split_first()?;
        let (part, behind) = behind.split_at_checked(usize::from(*length % 8))?;
        *rest = behind;
        Some(Bytes::copy_from_slice(part))
    };
    Some(Permission { perm_type: i32::from(kind % 3), key: part()?, range_end: part()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_do_not_panic() {
        testing::smoke::run("auth_record", record);
        testing::smoke::run("auth_permissions", permissions);
        testing::smoke::run("auth_token", token);
        testing::smoke::run("auth_jwt", jwt);
        testing::smoke::run("auth_options", options);
    }
}
