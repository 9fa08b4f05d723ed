//! Follows the changes of an etcd through its API, and applies them to a copy.
