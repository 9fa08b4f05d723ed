//! The program `etcd-rs`. Its code is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory(etcd_rs_server::process_memory_limit);
    etcd_rs_server::main()
}
