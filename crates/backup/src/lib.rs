//! Continuous backup of an etcd to a directory or an object store.
