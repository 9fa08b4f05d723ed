//! The RPM package, in the format that RHEL 8 reads.

use ::rpm::{BuildConfig, CompressionWithLevel, Dependency, FileOptions, PackageBuilder, Scriptlet};

use super::{DESCRIPTION, Input, SUMMARY, VERSION, system_files};

pub(super) const RELEASE: &str = "1";

/// The directories that belong to this package alone.
const DIRECTORIES: [&str; 7] = [
    "/etc/etcd-rs",
    "/usr/share/doc/etcd-rs",
    "/usr/share/doc/etcd-rs/docs",
    "/usr/share/doc/etcd-rs/docs/reference",
    "/usr/share/etcd-rs",
    "/usr/share/etcd-rs/grafana",
    "/usr/share/etcd-rs/prometheus",
];

pub(super) fn package(input: &Input) -> Result<Vec<u8>, String> {
    let failed = |error: ::rpm::Error| format!("RPM: {error}");
    let time = u32::try_from(input.time).map_err(|_| format!("RPM cannot store the time {}", input.time))?;
    let script = |name: &str| {
        let text = input.contrib(&format!("rpm/{name}"))?;
        Ok::<_, String>(Scriptlet::new(String::from_utf8_lossy(&text)).prog(vec!["/bin/sh"]))
    };
    let mut builder = PackageBuilder::new("etcd-rs", VERSION, "Apache-2.0", input.program.arch, SUMMARY);
    builder
        .using_config(BuildConfig::v4().compression(CompressionWithLevel::Gzip(6)).source_date(time))
        .release(RELEASE)
        .description(DESCRIPTION.join("\n"))
        .requires(Dependency::script_pre("/usr/sbin/useradd"))
        .requires(Dependency::any("ca-certificates"))
        .pre_install_script(script("pre")?)
        .post_install_script(script("post")?)
        .pre_uninstall_script(script("preun")?);

    let tree = system_files(input, "site-functions")?;
    for (path, mode, content) in tree.files() {
        let file = FileOptions::new(format!("/{path}")).permissions(mode);
        let file = match path {
            _ if path.starts_with("etc/") => file.config().noreplace(),
            _ if path.contains("LICENSE") => file.license(),
            _ if path.starts_with("usr/share/doc/") || path.starts_with("usr/share/man/") => file.doc(),
            _ => file,
        };
        builder.with_file_contents(content, file).map_err(failed)?;
    }
    for (path, target) in tree.links() {
        builder.with_symlink(FileOptions::symlink(format!("/{path}"), target)).map_err(failed)?;
    }
    for directory in DIRECTORIES {
        builder.with_dir_entry(FileOptions::dir(directory).permissions(0o755)).map_err(failed)?;
    }
    let mut bytes = Vec::new();
    builder.build().and_then(|package| package.write(&mut bytes)).map_err(failed)?;
    Ok(bytes)
}
