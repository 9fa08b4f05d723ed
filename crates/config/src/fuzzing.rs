//! Entry points for the fuzz targets. They panic if an invariant is violated.

pub use crate::flags::fuzzing::{file, flags};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("config_flags", flags);
        testing::smoke::run("config_file", file);
    }
}
