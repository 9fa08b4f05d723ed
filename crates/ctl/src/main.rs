//! The program `etcd-rs-ctl`. Its code is in the library, so that the fuzz targets can use it.
//!
//! Under a name like `etcd-rs` or `etcd`, it is the server. So packages and `make build` need one file for all
//! programs, which takes half the space and is linked once.

mod container;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod static_glibc;

use std::path::Path;
use std::process::ExitCode;

use etcd_rs_ctl::{NamedProgram, Program};

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_glibc::resolve_without_modules();
    let started_as = std::env::args_os().next().unwrap_or_default();
    if Path::new(&started_as).ends_with("container-entrypoint") {
        return container::run(Path::new(&started_as));
    }
    if NamedProgram::of_process() == Some(NamedProgram::Server) {
        if let Some(commit) = option_env!("ETCD_RS_GIT_SHA") {
            config::flags::set_commit(commit);
        }
        allocator::release_free_memory(server::process_memory_limit);
        return server::main();
    }
    etcd_rs_ctl::main(Program::Ctl)
}
