//! Fuzz targets for etcd's files.

pub use crate::etcd_entry::fuzzing::etcd_entry;
pub use crate::etcd_members::fuzzing::etcd_snapshot;
pub use crate::takeover::entry_file::takeover_entries;
pub use crate::takeover::record::takeover_record;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("datadir_etcd_entry", etcd_entry);
        testing::smoke::run("datadir_etcd_snapshot", etcd_snapshot);
        testing::smoke::run("datadir_takeover_entries", takeover_entries);
        testing::smoke::run("datadir_takeover_record", takeover_record);
    }
}
