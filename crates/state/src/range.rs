//! Range requests in the terms of the keyspace.

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use mvcc::{Order, RangeOptions, Target};

/// Converts a validated request to the options of the store.
pub fn range_options(request: &RangeRequest) -> RangeOptions {
    let mut options = RangeOptions::new(request.key.clone(), request.range_end.clone());
    options.limit = request.limit;
    options.revision = request.revision;
    options.order = match request.sort_order() {
        SortOrder::None => Order::None,
        SortOrder::Ascend => Order::Ascend,
        SortOrder::Descend => Order::Descend,
    };
    options.target = match request.sort_target() {
        SortTarget::Key => Target::Key,
        SortTarget::Version => Target::Version,
        SortTarget::Create => Target::Create,
        SortTarget::Mod => Target::Mod,
        SortTarget::Value => Target::Value,
    };
    options.keys_only = request.keys_only;
    options.count_only = request.count_only;
    options.min_mod_revision = request.min_mod_revision;
    options.max_mod_revision = request.max_mod_revision;
    options.min_create_revision = request.min_create_revision;
    options.max_create_revision = request.max_create_revision;
    options
}
