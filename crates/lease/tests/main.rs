//! The quick tests of the public interface. The slow model is a program of its own.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bugs;
mod scripts;
