//! Simulated power failures: a disk that loses all unsynced writes when its member ends.

use std::path::Path;
use std::process::Command;

use crate::programs::powerfail_library;

/// The behaviour of the disk. Every end of the member counts as a power failure, even a regular one.
#[derive(Debug, Clone, Default)]
pub struct PowerFailures {
    /// The percentage of writes that are kept, at least in part, before they are synced.
    pub early: u64,
    /// The seed of all random choices.
    pub seed: u64,
    /// Whether the disk ignores syncs, but reports success. Acknowledged writes are then lost, which a test
    /// must detect.
    pub lies: bool,
}

impl PowerFailures {
    /// Makes a program end by SIGKILL before its file operation with this number, from 1. The disk loses nothing.
    ///
    /// # Panics
    /// If the preloaded library cannot be built.
    pub fn kill_at(command: &mut Command, operation: u32) -> &mut Command {
        command.env("LD_PRELOAD", powerfail_library()).env("POWERFAIL_KILL_AT", operation.to_string())
    }

    /// The same with a different seed for each member of a cluster.
    pub(crate) fn of_member(&self, number: usize) -> Self {
        let number = u64::try_from(number).expect("a small number");
        Self { seed: self.seed.wrapping_add(number.wrapping_mul(1 << 32)), ..self.clone() }
    }

    /// The command prefix that runs a program on such a disk. It simulates the disk for `directory`, with the
    /// synced data in `image`. Child processes of the program must not use the directory.
    ///
    /// # Panics
    /// If the preloaded library cannot be built.
    pub fn inside(&self, directory: &Path, image: &Path) -> Vec<String> {
        let mut words = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", powerfail_library().display()),
            format!("POWERFAIL_DIRECTORY={}", directory.display()),
            format!("POWERFAIL_IMAGE={}", image.display()),
            format!("POWERFAIL_EARLY={}", self.early),
            format!("POWERFAIL_SEED={}", self.seed),
        ];
        if self.lies {
            words.push("POWERFAIL_LIES=yes".to_owned());
        }
        words
    }
}
