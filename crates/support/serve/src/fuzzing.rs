//! The entry point for the fuzz target of the filter.

pub use crate::guard::filter::fuzz as filter;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("serve_filter", filter);
    }
}
