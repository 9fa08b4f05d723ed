//! Development tasks: `cargo xtask codegen [--check]`, `cargo xtask tidy`, `cargo xtask record-peers CHECKOUT`,
//! `cargo xtask kubernetes-fields`, `cargo xtask dist PROGRAM OUT` and `cargo xtask hosts OLD_CHECKOUT NEW_CHECKOUT`.

#![expect(clippy::print_stderr, reason = "a task reports errors to the terminal")]

mod codegen;
mod dist;
mod hosts;
mod kubernetes_fields;
mod layers;
mod links;
mod peer_protocol;
mod tidy;
mod weight;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let outcome = match args.as_slice() {
        ["codegen"] => codegen::run(&root, false),
        ["codegen", "--check"] => codegen::run(&root, true),
        ["kubernetes-fields"] => kubernetes_fields::run(&root).map_err(|error| error.to_string()),
        ["tidy"] => tidy::run(),
        ["record-peers", checkout] => peer_protocol::record(&root, Path::new(checkout)),
        ["dist", program, out] => dist::run(&root, Path::new(program), Path::new(out)),
        ["hosts", old, new] => hosts::run(&root, Path::new(old), Path::new(new)),
        ["hosts-sandbox", only, keep] => hosts::run_in_sandbox(only, !keep.is_empty()),
        ["hosts-init", root] => hosts::init(root),
        _ => Err("usage: cargo xtask codegen [--check] | tidy | record-peers CHECKOUT | dist PROGRAM OUT \
                  | kubernetes-fields | hosts OLD_CHECKOUT NEW_CHECKOUT"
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
