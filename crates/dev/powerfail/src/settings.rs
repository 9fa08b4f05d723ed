//! The settings, read from environment variables:
//!
//! - `POWERFAIL_DIRECTORY`: the simulated directory, an absolute path without symbolic links. If it is not
//!   set, no disk is simulated.
//! - `POWERFAIL_IMAGE`: the directory of the image. If it does not exist, it is created, and the simulated
//!   directory starts empty.
//! - `POWERFAIL_EARLY`: the percentage of writes that reach the image before a sync, in part or completely.
//!   Default: 0.
//! - `POWERFAIL_SEED`: the seed for random numbers.
//! - `POWERFAIL_LIES`: if set, syncs succeed without making anything durable. Use it to check that a test
//!   detects lost data.

use std::env;
use std::path::PathBuf;

/// The settings; the module describes each of them.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) directory: PathBuf,
    pub(crate) image: PathBuf,
    pub(crate) early: u64,
    pub(crate) seed: u64,
    pub(crate) lies: bool,
}

/// Reads the environment; `None` if no disk is to be simulated.
pub(crate) fn from_environment() -> Option<Settings> {
    let path = |name: &str| env::var_os(name).map(PathBuf::from);
    let number = |name: &str| env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    Some(Settings {
        directory: path("POWERFAIL_DIRECTORY")?,
        image: path("POWERFAIL_IMAGE")?,
        early: number("POWERFAIL_EARLY"),
        seed: number("POWERFAIL_SEED"),
        lies: path("POWERFAIL_LIES").is_some(),
    })
}
