//! Imitates NFS, many cores and a task limit.

use crate::programs::powerfail_library;

/// The command prefix that runs a program with these settings of the preloaded library, such as `CORES=64`.
pub fn inside(settings: &[&str]) -> Vec<String> {
    let library = format!("LD_PRELOAD={}", powerfail_library().display());
    let variables = settings.iter().map(|setting| format!("POWERFAIL_{setting}"));
    ["env".to_owned(), library].into_iter().chain(variables).collect()
}
