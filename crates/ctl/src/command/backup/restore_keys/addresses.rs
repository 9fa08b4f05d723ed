//! Finds the old Services whose IP or node port another Service has now, and keeps.

use std::collections::{BTreeMap, BTreeSet};

use api::mvccpb::KeyValue;
use prost::bytes::Bytes;

use super::meanwhile::Meanwhile;
use super::selection::Selection;
use super::source::Source;
use crate::failure::Result;
use crate::go::quote;
use crate::kubernetes::{Address, Object};
use crate::output::err_line;

/// An address that an old Service needs, and that a live one holds.
pub(super) struct Clash {
    address: Address,
    old: Bytes,
    holder: Bytes,
    holder_uid: String,
    holder_revision: i64,
}

impl Clash {
    /// `needed` has the key of the old Service for each address.
    pub(super) fn list(needed: &BTreeMap<Address, Bytes>, live: &KeyValue) -> Vec<Self> {
        let object = (!needed.is_empty()).then(|| Object::read(&live.value)).flatten();
        let Object { uid, addresses, .. } = object.unwrap_or_default();
        let clash = |address| {
            let old = needed.get(&address).filter(|old| **old != live.key)?.clone();
            Some(Self {
                address,
                old,
                holder: live.key.to_vec().into(),
                holder_uid: uid.clone(),
                holder_revision: live.mod_revision,
            })
        };
        addresses.into_iter().filter_map(clash).collect()
    }
}

/// Names and returns the Services that must be left out. A holder is no obstacle if this run replaces or deletes it.
pub(super) fn displaced(
    clashes: Vec<Clash>,
    selection: &Selection,
    source: &Source,
    meanwhile: &Meanwhile,
) -> Result<BTreeSet<Bytes>> {
    let mut lasting = Vec::new();
    let mut by_moving_holder = BTreeMap::<Bytes, Vec<Clash>>::new();
    for clash in clashes {
        let is_replacement =
            |old: Object| !old.is_terminating && !selection.keeps(&clash.holder, &old, &clash.holder_uid);
        let moves = selection.contains(&clash.holder)
            && !meanwhile.has_changed(&clash.holder, Some(clash.holder_revision))
            && source
                .get(&clash.holder)?
                .map_or(selection.deletes_newer, |old| Object::read(&old.value).is_none_or(is_replacement));
        match moves {
            true => by_moving_holder.entry(clash.holder.clone()).or_default().push(clash),
            false => lasting.push(clash),
        }
    }
    let mut displaced = BTreeSet::new();
    while let Some(Clash { address, old, holder, .. }) = lasting.pop() {
        err_line(format!("Warning: {} now has {address} of {}", quote(&holder), quote(&old)));
        // A Service that is left out keeps the addresses that it has now.
        lasting.extend(by_moving_holder.remove(&old).unwrap_or_default());
        displaced.insert(old);
    }
    Ok(displaced)
}
