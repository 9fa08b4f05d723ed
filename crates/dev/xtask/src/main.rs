//! Development tasks: `cargo xtask codegen [--check]`, `cargo xtask tidy`, `cargo xtask record-api CHECKOUT` and
//! `cargo xtask dist PROGRAM OUT`.

#![expect(clippy::print_stderr, reason = "a task reports errors to the terminal")]

mod codegen;
mod dist;
mod layers;
mod public_api;
mod tidy;
mod type_names;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let outcome =
        match args.as_slice() {
            ["codegen"] => codegen::run(&root, false),
            ["codegen", "--check"] => codegen::run(&root, true),
            ["tidy"] => tidy::run(),
            ["record-api", checkout] => public_api::record(&root, Path::new(checkout)),
            ["dist", program, out] => dist::run(&root, Path::new(program), Path::new(out)),
            _ => Err("usage: cargo xtask codegen [--check] | tidy | record-api CHECKOUT | dist PROGRAM OUT"
                .to_owned()),
        };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("xtask: {message}");
            ExitCode::FAILURE
        }
    }
}
