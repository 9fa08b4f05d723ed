//! Runs fuzz targets briefly in ordinary tests.
//!
//! A target is a function that takes bytes and panics if an invariant is broken. The programs in `fuzz/` run
//! targets under libFuzzer for as long as you like. This crate runs the same functions in every `cargo test`,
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
//! etcd_rs_smoke::damage(&[b"12345678".to_vec()], "number", number);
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
/// If the target panics, has no seeds, or has no program `fuzz/fuzz_targets/NAME.rs`.
pub fn run(name: &str, target: Target) {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz");
    let program = fuzz.join("fuzz_targets").join(name).with_extension("rs");
    assert!(program.exists(), "{} is missing", program.display());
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

    /// No test compiles the programs in `fuzz/`. So they must all have the same text: a call of the function
    /// that an ordinary test of the crate runs under the same name.
    #[test]
    fn every_fuzz_program_calls_a_function_that_a_test_runs() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        for program in fs::read_dir(root.join("fuzz/fuzz_targets")).unwrap() {
            let program = program.unwrap().path();
            let name = program.file_stem().unwrap().to_str().unwrap();
            let (owner, function) = name.split_once('_').unwrap();
            let call = format!("fuzz_target!(|bytes: &[u8]| {owner}::fuzzing::{function}(bytes));");
            let text = fs::read_to_string(&program).unwrap();
            assert_eq!(text, format!("#![no_main]\n\nlibfuzzer_sys::{call}\n"));
            let tests = ["crates", "crates/compat", "crates/support"]
                .map(|group| ["", "-core"].map(|suffix| format!("{group}/{owner}{suffix}/src/fuzzing.rs")));
            let tests = tests.into_iter().flatten().find(|file| root.join(file).exists()).expect(owner);
            for (file, line) in [
                ("fuzz/Cargo.toml", format!("name = \"{name}\"\npath = \"fuzz_targets/{name}.rs\"\n")),
                ("fuzz/Cargo.toml", format!("\n{owner} = {{ package = \"etcd-rs-{owner}\", ")),
                (tests.as_str(), format!("smoke::run(\"{name}\", {function});")),
            ] {
                let text = fs::read_to_string(root.join(file)).unwrap();
                assert!(text.contains(&line), "{file} lacks {line:?}");
            }
        }
    }
}
