//! Short example programs, one per feature. The programs are in `examples/`.

#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
