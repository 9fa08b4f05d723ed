//! The program `etcd-rs-ctl`. Its code is in the library, so that the fuzz targets can use it.
//!
//! Under a name like `etcd-rs` or `etcd`, it is the server. So packages and `make build` need one file for all
//! programs, which takes half the space and is linked once.

mod container;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod static_glibc;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    static_glibc::resolve_without_modules();
    let started_as = std::env::args_os().next().unwrap_or_default();
    if Path::new(&started_as).ends_with("container-entrypoint") {
        return container::run(Path::new(&started_as));
    }
    if Path::new(&started_as).file_name().is_some_and(|name| names_the_server(&name.to_string_lossy())) {
        if let Some(commit) = option_env!("ETCD_RS_GIT_SHA") {
            server::flags::set_commit(commit);
        }
        allocator::release_free_memory();
        return server::main();
    }
    etcd_rs_ctl::main(etcd_rs_ctl::Program::Ctl)
}

/// Copies such as `etcd-rs.old` and `etcd-rs-0.1.0` are the server, too.
fn names_the_server(file_name: &str) -> bool {
    file_name.starts_with("etcd") && !file_name.contains("ctl") && !file_name.contains("utl")
}
