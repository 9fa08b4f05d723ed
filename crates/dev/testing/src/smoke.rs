//! Runs fuzz targets briefly in ordinary tests.
//!
//! A target is a function that takes bytes and panics if an invariant is broken. The program in `fuzz/` runs
//! targets under libFuzzer for as long as you like. This module runs the same functions in every `cargo test`,
//! on the committed seeds and on mutations of them, always the same ones. It finds simple bugs at once, needs
//! nothing installed, and checks that each target has its seeds and its test.
//!
//! ```
//! fn number(bytes: &[u8]) {
//!     if let Some(number) = bytes.first_chunk() {
//!         assert_eq!(u64::from_be_bytes(*number).to_be_bytes(), *number);
//!     }
//! }
//!
//! etcd_rs_testing::smoke::damage(&[b"12345678".to_vec()], "number", number);
//! ```

mod damage;

use std::fs;
use std::path::Path;

pub use damage::damage;

/// A fuzz target: panics if the bytes break an invariant.
pub type Target = fn(&[u8]);

/// Runs the target on its seeds in `fuzz/corpus/NAME`, and on mutations of them.
///
/// # Panics
///
/// If the target panics, has no seeds, or is missing in `fuzz/src/main.rs`.
pub fn run(name: &str, target: Target) {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz");
    let program = fs::read_to_string(fuzz.join("src/main.rs")).expect("the program is readable");
    assert!(program.contains(&format!("\"{name}\" =>")), "fuzz/src/main.rs lacks {name}");
    let corpus = fuzz.join("corpus").join(name);
    let mut seeds: Vec<Vec<u8>> = fs::read_dir(&corpus)
        .unwrap_or_else(|error| panic!("{}: {error}", corpus.display()))
        .map(|entry| {
            fs::read(entry.expect("the directory is readable").path()).expect("the seed is readable")
        })
        .collect();
    assert!(!seeds.is_empty(), "{} contains no seeds", corpus.display());
    // The order of directory entries is not defined.
    seeds.sort_unstable();
    damage(&seeds, name, target);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No test compiles the program in `fuzz/`. So each of its targets must be the function that an ordinary test of the
    /// crate runs under the same name.
    #[test]
    fn every_fuzz_target_is_a_function_that_a_test_runs() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let read = |file: &str| fs::read_to_string(root.join(file)).unwrap();
        let corpora: Vec<_> = fs::read_dir(root.join("fuzz/corpus")).unwrap().collect();
        assert_eq!(read("fuzz/src/main.rs").matches("::fuzzing::").count(), corpora.len());
        for corpus in corpora {
            let name = corpus.unwrap().file_name().into_string().unwrap();
            let (owner, function) = name.split_once('_').unwrap();
            let tests = ["crates", "crates/compat", "crates/support"]
                .map(|group| format!("{group}/{owner}/src/fuzzing.rs"));
            let tests = tests.into_iter().find(|file| root.join(file).exists()).expect(owner);
            for (file, line) in [
                ("fuzz/src/main.rs", format!("\"{name}\" => {owner}::fuzzing::{function},")),
                ("fuzz/Cargo.toml", format!("\n{owner} = {{ package = \"etcd-rs-{owner}\", ")),
                (tests.as_str(), format!("smoke::run(\"{name}\", {function});")),
            ] {
                assert!(read(file).contains(&line), "{file} lacks {line:?}");
            }
        }
    }
}
