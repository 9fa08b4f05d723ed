//! The flags of the `backup` commands. Each command takes the location of the backup as its first argument.

use crate::flags::Flag;

const KEY_FILE: Flag = Flag::string("key-file", "", "file with the encryption keys, from `backup new-key`");
const TEMP_DIR: Flag =
    Flag::string("temp-dir", "", "directory for temporary files (default: $TMPDIR or /tmp)");
const CHAIN: Flag = Flag::string("chain", "", "use only this chain of `backup list`");
const SKIP_HASH_CHECK: Flag =
    Flag::bool("skip-hash-check", "continue if the replayed data does not match the recorded hash");
const TO_REVISION: Flag = Flag::int("to-revision", "use the state at this revision");
const TO_TIME: Flag = Flag::string(
    "to-time",
    "",
    "use the state at this time: 2026-12-24T10:15:00+01:00, \"2026-12-24 09:15\" in UTC, 10m for ten minutes ago, or now for the newest point",
);

pub(super) static RUN: [Flag; 7] = [
    Flag::string("interval", "5s", "how often changes are saved"),
    KEY_FILE,
    Flag::string("listen-metrics", "", "serve /metrics over HTTP at this address, such as 127.0.0.1:2382"),
    Flag::string(
        "retention",
        "7d",
        "how far back a restore must be possible (0: delete nothing); without this flag, an existing backup keeps its retention",
    ),
    Flag::string("snapshot-interval", "24h", "longest time between two snapshots"),
    Flag::string("spool-size", "1GiB", "temporary space for changes that are not uploaded yet"),
    TEMP_DIR,
];

pub(super) static LIST: [Flag; 1] =
    [Flag::string("key-file", "", "ignored, because names are not encrypted")];

pub(super) static VERIFY: [Flag; 3] = [CHAIN, KEY_FILE, TEMP_DIR];

pub(super) static EXPORT: [Flag; 6] = [
    CHAIN,
    KEY_FILE,
    SKIP_HASH_CHECK,
    Flag::string("temp-dir", "", "directory for temporary files (default: the output file's directory)"),
    TO_REVISION,
    TO_TIME,
];

pub(super) static RESTORE_KEYS: [Flag; 14] = [
    CHAIN,
    Flag::bool("delete-newer", "also delete the selected keys that did not exist then"),
    Flag::bool("diff", "also show how the values change, including those of Secrets"),
    Flag::string("etcd-prefix", "/registry", "the --etcd-prefix of the Kubernetes API server"),
    // `--key` is the global flag for the client's TLS key.
    Flag::string("exact-key", "", "restore this key; may be repeated"),
    KEY_FILE,
    Flag::string("namespace", "", "restore this Kubernetes namespace and its objects; may be repeated")
        .short('n'),
    Flag::string("prefix", "", "restore the keys with this prefix; may be repeated"),
    SKIP_HASH_CHECK,
    TEMP_DIR,
    TO_REVISION,
    TO_TIME,
    Flag::int("unchanged-since", "leave out the keys that were changed after this revision of the cluster"),
    Flag::bool("yes", "write the changes; without this flag they are only shown"),
];
