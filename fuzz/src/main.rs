//! Runs the target that the variable `FUZZ_TARGET` names under libFuzzer.

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> =
    LazyLock::new(|| target(&std::env::var("FUZZ_TARGET").unwrap_or_default()));

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| TARGET(bytes));

fn target(name: &str) -> fn(&[u8]) {
    match name {
        "auth_jwt" => auth::fuzzing::jwt,
        "auth_options" => auth::fuzzing::options,
        "auth_permissions" => auth::fuzzing::permissions,
        "auth_record" => auth::fuzzing::record,
        "auth_token" => auth::fuzzing::token,
        "backend_checkpoint" => backend::fuzzing::checkpoint,
        "backend_manifest" => backend::fuzzing::manifest,
        "backup_listing" => backup::fuzzing::listing,
        "backup_object" => backup::fuzzing::object,
        "backup_response" => backup::fuzzing::response,
        "backup_segment" => backup::fuzzing::segment,
        "backup_text" => backup::fuzzing::text,
        "boltdb_database" => boltdb::fuzzing::database,
        "changes_records" => changes::fuzzing::records,
        "changes_snapshot" => changes::fuzzing::snapshot,
        "client_endpoint" => client::fuzzing::endpoint,
        "config_file" => config::fuzzing::file,
        "config_flags" => config::fuzzing::flags,
        "ctl_go" => ctl::fuzzing::go,
        "ctl_import" => ctl::fuzzing::import,
        "ctl_kubernetes" => ctl::fuzzing::kubernetes,
        "ctl_line" => ctl::fuzzing::line,
        "db_journal" => db::fuzzing::journal,
        "diagnosis_facts" => diagnosis::fuzzing::facts,
        "lease_record" => lease::fuzzing::record,
        "datadir_etcd_entry" => datadir::fuzzing::etcd_entry,
        "datadir_etcd_snapshot" => datadir::fuzzing::etcd_snapshot,
        "datadir_takeover_entries" => datadir::fuzzing::takeover_entries,
        "datadir_takeover_record" => datadir::fuzzing::takeover_record,
        "mvcc_index_entry" => mvcc::fuzzing::index_entry,
        "mvcc_key_value" => mvcc::fuzzing::key_value,
        "mvcc_meta" => mvcc::fuzzing::meta,
        "mvcc_record" => mvcc::fuzzing::record,
        "mvcc_store" => mvcc::fuzzing::store,
        "proxy_messages" => proxy::fuzzing::messages,
        "proxy_namespace" => proxy::fuzzing::namespace,
        "raftlog_headers" => raftlog::fuzzing::headers,
        "raftlog_message" => raftlog::fuzzing::message,
        "raftlog_record" => raftlog::fuzzing::record,
        "raftlog_replica" => raftlog::fuzzing::replica,
        "raftlog_synced" => raftlog::fuzzing::synced,
        "raftlog_wal" => raftlog::fuzzing::wal,
        "serve_filter" => serve::fuzzing::filter,
        "server_frame" => server::fuzzing::frame,
        "server_gateway" => server::fuzzing::gateway,
        "server_join_call" => server::fuzzing::join_call,
        "server_request" => server::fuzzing::request,
        "server_takeover_status" => server::fuzzing::takeover_status,
        "server_timeout" => server::fuzzing::timeout,
        "server_websocket" => server::fuzzing::websocket,
        "state_applied" => state::fuzzing::applied,
        "state_members" => state::fuzzing::members,
        "utl_flags" => utl::fuzzing::flags,
        "utl_init" => utl::fuzzing::init,
        "v2_replay" => v2::fuzzing::replay,
        "v2_request" => v2::fuzzing::request,
        "v2_stored" => v2::fuzzing::stored,
        "wal_log" => wal::fuzzing::log,
        _ => panic!("FUZZ_TARGET={name} names no folder of fuzz/corpus"),
    }
}
