//! The program that is packaged. Its file name selects the server or a tool.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{read, text};

pub(super) struct Program {
    path: PathBuf,
    /// The name of its architecture in Rust and RPM.
    pub(super) arch: &'static str,
    /// The name of its architecture in Debian and in images.
    pub(super) debian_arch: &'static str,
    /// The file without debug information. It keeps the names of functions for profiles and backtraces.
    pub(super) stripped: Vec<u8>,
}

impl Program {
    /// Reads the program. The directory `scratch` holds a file for a moment.
    pub(super) fn read(path: &Path, scratch: &Path) -> Result<Self, String> {
        let failed = |error| format!("{}: {error}", path.display());
        let mut header = [0; 20];
        File::open(path).and_then(|mut file| file.read_exact(&mut header)).map_err(failed)?;
        let (arch, debian_arch) = match header {
            [0x7f, b'E', b'L', b'F', .., 62, 0] => ("x86_64", "amd64"),
            [0x7f, b'E', b'L', b'F', .., 183, 0] => ("aarch64", "arm64"),
            _ => return Err(format!("{} is no program for x86-64 or arm64", path.display())),
        };
        let strip = if is_native(arch) { "strip".to_owned() } else { format!("{arch}-linux-gnu-strip") };
        let copy = scratch.join("stripped");
        text(Command::new(strip).arg("--strip-debug").arg("-o").arg(&copy).arg(path))?;
        let stripped = read(&copy)?;
        fs::remove_file(&copy).map_err(|error| format!("{}: {error}", copy.display()))?;
        Ok(Self { path: path.canonicalize().map_err(failed)?, arch, debian_arch, stripped })
    }

    /// Returns a command that runs the program under this name, in an emulator if need be.
    pub(super) fn command(&self, name: &str) -> Command {
        if is_native(self.arch) {
            let mut command = Command::new(&self.path);
            command.arg0(name);
            return command;
        }
        let mut emulator = Command::new(format!("qemu-{}", self.arch));
        emulator.args(["-0", name]).arg(&self.path);
        emulator
    }
}

pub(super) fn is_native(arch: &str) -> bool {
    arch == std::env::consts::ARCH
}
