//! The package of `--package`, on the workstation and on a host.

use std::fs;

use ctl::failure::{Failure, Result};

use crate::deployment::hosts::Host;
use crate::deployment::init::failed;

/// One kind of package. On a host, the package is in the file `package`.
#[derive(Debug)]
struct PackageFormat {
    magic: &'static [u8],
    /// Does what the variable `action` says:
    /// - `compare` fails if the package does not fit the host. Unless the package is installed, it prints the installed
    ///   version or `none`, the new version, and for a downgrade a third word.
    /// - `install` keeps the edited settings without a prompt.
    script: &'static str,
}

static FORMATS: [PackageFormat; 2] = [
    PackageFormat { magic: b"!<arch>\ndebian-binary", script: include_str!("deb.sh") },
    PackageFormat { magic: b"\xed\xab\xee\xdb", script: include_str!("rpm.sh") },
];

#[derive(Debug)]
pub(super) struct Package {
    bytes: Vec<u8>,
    format: &'static PackageFormat,
}

/// A package that a host has received, and has not installed yet.
#[derive(Debug)]
pub(super) struct PackageChange {
    /// `None` for a first installation.
    pub(super) from: Option<String>,
    pub(super) to: String,
    pub(super) is_downgrade: bool,
    format: &'static PackageFormat,
}

impl PackageFormat {
    fn run(&self, host: &Host, action: &str) -> Result<String> {
        let response = host.try_run_long(&format!("action={action}\n{}", self.script))?;
        if response.is_success { Ok(response.stdout) } else { Err(host.failure(&response.stderr)) }
    }
}

impl Package {
    pub(super) fn read(path: &str) -> Result<Self> {
        let bytes = fs::read(path).map_err(failed(path.as_ref()))?;
        let format = FORMATS.iter().find(|format| bytes.starts_with(format.magic));
        let format = format
            .ok_or_else(|| Failure::bad_args(format!("{path} is neither a Debian nor an RPM package")))?;
        Ok(Self { bytes, format })
    }

    /// Uploads the package. `None` if the host has installed it already.
    pub(super) fn offer(&self, host: &Host) -> Result<Option<PackageChange>> {
        host.upload("package", &self.bytes)?;
        let versions = self.format.run(host, "compare")?;
        let mut words = versions.split_whitespace();
        let (Some(from), Some(to)) = (words.next(), words.next()) else { return Ok(None) };
        Ok(Some(PackageChange {
            from: (from != "none").then(|| from.to_owned()),
            to: to.to_owned(),
            is_downgrade: words.next().is_some(),
            format: self.format,
        }))
    }
}

impl PackageChange {
    /// An upgrade restarts the services, and succeeds even if they fail.
    pub(super) fn install(&self, host: &Host) -> Result {
        self.format.run(host, "install").map(drop)
    }
}
