//! `watch` from old revisions, for which both clients receive the same events.

use super::{Line, Nothing, Old, Stderr, Stdout, same_everywhere};

const REASON: &str = "newer ones say why a watch was cancelled";

const CAPITAL: &str = "3.4 begins the text with a capital";

const LINES: &[Line] = &[
    ("put a 1", Nothing),
    ("put a 2", Nothing),
    ("put b 3", Nothing),
    ("del a", Nothing),
    ("[9] watch a --rev=2", Nothing),
    ("[13] watch a --rev=2 --prev-kv", Nothing),
    ("[12] watch a z --rev=2", Nothing),
    ("[12] watch --prefix '' --rev=2", Nothing),
    ("[9] watch a --rev=2 --hex", Nothing),
    ("[1] watch a --rev=2 --prev-kv -w json", Old(&Stdout(REASON))),
    ("[9] watch a surplus arguments --rev=2", Nothing),
    ("[11] watch b --rev=2 -w fields", Nothing),
    ("[4] watch b --rev=2 -- echo exec", Nothing),
    (
        "[4] watch b --rev=2 -- sh -c 'echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE'",
        Nothing,
    ),
    ("watch b --rev=2 -- false", Nothing),
    ("watch b --rev=2 -- sh -c 'kill -9 $$'", Nothing),
    ("watch b --rev=2 -- no-such-program", Nothing),
    ("watch b --rev=2 -- ./no-such-program", Nothing),
    ("watch b --rev=2 -w table", Nothing),
    ("watch -i <<< ", Old(&Stderr(CAPITAL))),
    ("watch -i <<< \\n", Old(&Stderr(CAPITAL))),
    ("watch -i <<< watch\\nnonsense\\nwatch a b --prefix\\n", Old(&Stderr(CAPITAL))),
    ("watch -i <<< watch a --bad\\n", Nothing),
    ("[3] watch -i <<< watch b --rev=2\\n", Old(&Stderr(CAPITAL))),
    // One watch has no events, because the order between two watches is random.
    ("[3] watch -i <<< watch nothing --rev=2\\nwatch --rev=3 b --prev-kv\\n", Old(&Stderr(CAPITAL))),
    ("watch", Nothing),
    ("watch --", Nothing),
    ("watch a b --prefix", Nothing),
    ("watch a --", Nothing),
    ("compaction 4", Nothing),
    ("watch a --rev=2", Nothing),
    ("watch a --rev=2 -w json", Old(&Stdout(REASON))),
    ("watch a --rev=2 -w fields", Old(&Stdout("newer ones leave a revision of zero out"))),
    ("watch a --rev=2 -w protobuf", Nothing),
];

same_everywhere!(LINES);
