//! Fuzz targets for command lines and for the input of `init`. They panic if an invariant is violated.

use std::sync::LazyLock;

use ctl::command::{Command, find, flags_of};
use ctl::flags;

pub use crate::deployment::fuzzing::init;

static CTL_ROOT: LazyLock<&Command> = LazyLock::new(|| ctl::root_with(&crate::OFFLINE_SNAPSHOT));

/// Parses a command line with one argument per line.
pub fn flags(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    for root in [*CTL_ROOT, &crate::ROOT] {
        let Ok((path, rest)) = find(root, words.clone()) else { continue };
        let Ok(parsed) = flags::parse(&flags_of(&path), &rest) else { continue };
        assert!(parsed.positionals.len() <= rest.len());
        assert!(parsed.before_dashes.is_none_or(|before| before <= parsed.positionals.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("utl_flags", flags);
        testing::smoke::run("utl_init", init);
    }
}
