//! The package of `--package`, on the workstation and on a host.

use std::fs;

use crate::deployment::hosts::Host;
use crate::deployment::init::failed;
use crate::failure::{Failure, Outcome};

/// The scripts for one kind of package, which is in the file `package`.
#[derive(Debug)]
struct PackageFormat {
    magic: &'static [u8],
    /// Fails if the package does not fit the host. Prints the installed version and its own, unless it is installed.
    compare: &'static str,
    /// Keeps the edited settings without a prompt.
    install: &'static str,
}

static FORMATS: [PackageFormat; 2] = [
    PackageFormat {
        magic: b"!<arch>\ndebian-binary",
        compare: r#"
command -v dpkg >/dev/null || die "this host has no dpkg, so it needs another kind of package"
name=$(dpkg-deb --field package Package) && architecture=$(dpkg-deb --field package Architecture)
[ "$name $architecture" = "etcd-rs $(dpkg --print-architecture)" ] ||
    die "the package is $name for $architecture, but this host needs etcd-rs for $(dpkg --print-architecture)"
dpkg-deb --fsys-tarfile package >/dev/null
installed=$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' etcd-rs 2>/dev/null || true)
new=$(dpkg-deb --field package Version)
if [ "$installed" = "installed $new" ]; then
    dpkg-deb --fsys-tarfile package | tar -xO --wildcards '*usr/bin/etcd-rs' | cmp -s - /usr/bin/etcd-rs && exit
fi
case $installed in 'installed '*) echo "${installed#* } $new" ;; *) echo "none $new" ;; esac"#,
        // Unattended upgrades may hold dpkg's lock.
        install: r#"
for _ in $(seq 150); do
    said=$(DEBIAN_FRONTEND=noninteractive dpkg --force-confold --force-confmiss --install package 2>&1) && exit
    case $said in *'locked by another process'* | *'was locked by'*) sleep 2 ;; *) break ;; esac
done
die "$said""#,
    },
    PackageFormat {
        magic: b"\xed\xab\xee\xdb",
        compare: r#"
command -v rpm >/dev/null || die "this host has no rpm, so it needs another kind of package"
[ "$(rpm --query --queryformat '%{NAME}' --package package)" = etcd-rs ] || die "the package is not etcd-rs"
rpm --upgrade --oldpackage --replacepkgs --replacefiles --test package >&2
describe() { rpm --query --queryformat '%{VERSION} %{SHA256HEADER}' "$@"; }
new=$(describe --package package)
installed=$(describe etcd-rs) || installed=none
[ "$installed" = "$new" ] || echo "${installed% *} ${new% *}""#,
        install: r#"said=$(rpm --upgrade --oldpackage --replacepkgs --replacefiles package 2>&1) || die "$said""#,
    },
];

const PRELUDE: &str = "umask 022; die() { printf '%s\\n' \"$*\" >&2; exit 1; }\n";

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
    format: &'static PackageFormat,
}

impl Package {
    pub(super) fn read(path: &str) -> Outcome<Self> {
        let bytes = fs::read(path).map_err(failed(path.as_ref()))?;
        let format = FORMATS.iter().find(|format| bytes.starts_with(format.magic));
        let format = format
            .ok_or_else(|| Failure::bad_args(format!("{path} is neither a Debian nor an RPM package")))?;
        Ok(Self { bytes, format })
    }

    /// Uploads the package. `None` if the host has installed it already.
    pub(super) fn offer(&self, host: &Host) -> Outcome<Option<PackageChange>> {
        host.upload("package", &self.bytes)?;
        let versions = host.run(&[PRELUDE, self.format.compare].concat())?;
        Ok(versions.trim().split_once(' ').map(|(from, to)| PackageChange {
            from: (from != "none").then(|| from.to_owned()),
            to: to.to_owned(),
            format: self.format,
        }))
    }
}

impl PackageChange {
    /// An upgrade restarts the services, and succeeds even if they fail.
    pub(super) fn install(&self, host: &Host) -> Outcome {
        host.run(&[PRELUDE, self.format.install].concat()).map(drop)
    }
}
