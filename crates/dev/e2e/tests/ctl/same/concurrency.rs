//! `lock` and `elect`.

use super::{Everything, Line, Nothing, Old, Stdout, Usage, same_everywhere};

const IN_THE_KEY: &str = "the key holds the lease's id, not to be seen so";

const LINES: &[Line] = &[
    ("[2] lock name", Nothing),
    ("[2] lock name --hex", Stdout(IN_THE_KEY)),
    ("[1] lock name -w json", Stdout(IN_THE_KEY)),
    ("lock name -- echo held", Nothing),
    ("lock name -- true", Nothing),
    ("lock name -- sh -c 'exit 7'", Old(&Everything("newer ones exit as the command does"))),
    ("lock name -- no-such-program", Nothing),
    ("lock name -- ./no-such-program", Nothing),
    ("lock", Nothing),
    ("lock name --ttl=x", Usage),
    ("get --prefix name --keys-only --limit 0", Nothing),
    ("[2] elect election proposal", Nothing),
    ("[1] elect election proposal -w json", Stdout(IN_THE_KEY)),
    ("elect", Nothing),
    ("elect election", Nothing),
    ("elect election proposal -l", Nothing),
    ("elect election proposal surplus", Nothing),
];

same_everywhere!(LINES);
