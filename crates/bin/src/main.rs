//! The binary `etcd-rs`. It is the server or one of the command lines, depending on the name of its file.
//!
//! So packages need one file and two links, which takes half the space of three binaries and is linked once.

mod container;
mod program;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod static_glibc;

use std::path::PathBuf;
use std::process::ExitCode;

use crate::program::Program;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_glibc::resolve_without_modules();
    let started_as = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if started_as.ends_with("container-entrypoint") {
        return container::run(&started_as);
    }
    match Program::of(&started_as.file_name().unwrap_or_default().to_string_lossy()) {
        Program::Ctl => ctl::main(ctl::root_with(&utl::OFFLINE_SNAPSHOT)),
        Program::Utl => ctl::main(&utl::ROOT),
        Program::Server => {
            if let Some(commit) = option_env!("ETCD_RS_GIT_SHA") {
                server::flags::set_commit(commit);
            }
            allocator::release_free_memory(server::process_memory_limit);
            server::main()
        }
    }
}
