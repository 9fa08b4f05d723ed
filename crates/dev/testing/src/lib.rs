//! Helpers for the tests of all crates.

pub mod golden;
pub mod races;
pub mod smoke;
