//! Short example programs, one per feature. The programs are in `examples/`.

/// Compiles and runs the program in `docs/embedding.md`.
#[cfg(doctest)]
#[doc = include_str!("../../docs/embedding.md")]
struct Embedding;

#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
