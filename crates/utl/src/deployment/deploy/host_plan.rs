//! What a deploy changes on one host. The script `install` checks and copies the files.

use ctl::failure::Result;

use super::package::{Package, PackageChange};
use super::restart_reasons::{ServiceTarget, Variables, differing};
use crate::deployment::hosts::{
    BACKUP, ClusterHost, DATA_DIR, ETC, MEMBER, REQUEST, Service, is_member_empty, report, shell_word,
};
use crate::deployment::init::versions::{self, VERSIONS_FILE};
use crate::deployment::init::{INSTALL, MemberDirectory, env_file, is_backup_variable, is_member_variable};

#[derive(Debug)]
pub(super) struct HostPlan<'a> {
    pub(super) host: &'a ClusterHost,
    /// The host's index in the members of a census.
    pub(super) index: usize,
    /// Whether the host has never run this member.
    pub(super) is_first: bool,
    pub(super) files: Vec<String>,
    /// The files that someone has edited on the host. They stay.
    pub(super) edited_files: Vec<String>,
    /// The lines of the plan about what stays as it is.
    remarks: Vec<String>,
    pub(super) package: Option<PackageChange>,
    /// Whether the host has files that this copy of the directory does not know.
    pub(super) is_stale: bool,
    pub(super) member: ServicePlan,
    pub(super) backup: Option<ServicePlan>,
}

#[derive(Debug)]
pub(super) struct ServicePlan {
    pub(super) target: ServiceTarget,
    /// The variables in the host's file.
    pub(super) installed: Variables,
    is_started: bool,
    /// Whether copying the files makes the service's process outdated.
    is_outdated_by_copy: bool,
    /// Why the service's process must restart.
    reasons: Vec<String>,
}

pub(super) fn has_request(member: &MemberDirectory) -> bool {
    env_file::values(&member.text(MEMBER.file)).contains_key(REQUEST)
}

/// Prints the plans. Hosts with the same changes share their lines.
pub(super) fn report_all(plans: &[HostPlan<'_>]) {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for plan in plans {
        let heading = format!("{} ({})", plan.host.name(), plan.host.member.address);
        let lines = plan.lines();
        match groups.iter_mut().find(|(_, known)| !lines.is_empty() && *known == lines) {
            Some((headings, _)) => *headings += &format!(", {heading}"),
            None => groups.push((heading, lines)),
        }
    }
    for (heading, lines) in groups {
        match lines.is_empty() {
            true => report(format!("{heading}: no change")),
            false => report(format!("{heading}:\n  {}", lines.join("\n  "))),
        }
    }
}

impl<'a> HostPlan<'a> {
    /// Uploads the member's files to a private directory, and changes nothing else. A new host may already have
    /// data, if that data belongs to one of `cluster_ids`.
    pub(super) fn survey(
        host: &'a ClusterHost,
        index: usize,
        package: Option<&Package>,
        cluster_ids: &str,
    ) -> Result<Self> {
        let package = package.map(|package| package.offer(host)).transpose()?.flatten();
        if package.is_none() && !host.try_run("id etcd-rs && command -v etcd-rs-ctl")?.is_success {
            return Err(host.failure("the host lacks the etcd-rs package; add --package FILE"));
        }
        let mut files = host.member.files.clone();
        let settings = env_file::set(&host.member.text(MEMBER.file), REQUEST, "", None);
        files.extend([
            (MEMBER.file.to_owned(), settings.into_bytes()),
            ("install".to_owned(), INSTALL.into()),
        ]);
        host.upload_directory("member", &files)?;
        let checked = install(host, "", &format!("--check {}", shell_word(cluster_ids)))?;
        let is_first = checked.lines().any(|line| line == "first");
        let files = listed(&checked, "file");
        let edited_files = listed(&checked, "edited");
        let history = host.read(&format!("{ETC}/{VERSIONS_FILE}"))?;
        let is_stale =
            !is_first && !files.is_empty() && !versions::includes(&host.member.text(VERSIONS_FILE), &history);
        let plan = |service| ServicePlan::survey(host, service, &files, package.is_some(), is_first);
        let member = plan(MEMBER)?;
        let backup = host.member.files.contains_key(BACKUP.file).then(|| plan(BACKUP));
        let backup = backup.transpose()?;
        let remarks = remarks(host, &checked, &member)?;
        Ok(Self { host, index, is_first, files, edited_files, remarks, package, is_stale, member, backup })
    }

    fn lines(&self) -> Vec<String> {
        let mut lines =
            Vec::from_iter(self.package.as_ref().map(|PackageChange { from, to, .. }| match from {
                Some(from) if self.is_downgrade() => format!("downgrade the package from {from} to {to}"),
                Some(from) => format!("replace the package {from} by {to}"),
                None => format!("install the package {to}"),
            }));
        if !self.files.is_empty() {
            lines.push(format!("copy {}", self.files.join(", ")));
        }
        for plan in [&self.member].into_iter().chain(&self.backup) {
            let old = &plan.installed;
            let new = &plan.target.variables;
            let noun = plan.target.service.noun;
            lines.extend(differing(old, new).filter(|_| !self.is_first).map(|name| change(name, old, new)));
            if !plan.is_started {
                lines.push(format!("start {noun}"));
            } else if !plan.reasons.is_empty() {
                lines.push(format!("restart {noun} for {}", plan.reasons.join(", ")));
            }
        }
        lines.extend(self.remarks.iter().cloned());
        lines
    }

    pub(super) fn is_downgrade(&self) -> bool {
        self.package.as_ref().is_some_and(|package| package.is_downgrade)
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.files.is_empty() || self.package.is_some() || self.member.restarts()
    }

    /// Changes the host, and starts or restarts its member without waiting for it.
    pub(super) fn apply(&self) -> Result {
        let host = self.host;
        let name = self.host.name();
        let install_package = |is_upgrade: bool| {
            let Some(package) = self.package.as_ref().filter(|change| change.from.is_some() == is_upgrade)
            else {
                return Ok(());
            };
            report(format!("{name}: installing the package"));
            package.install(host)
        };
        // The files need the package's user. An upgrade comes after the files, so that its restart applies both.
        install_package(false)?;
        let services = [&self.member].into_iter().chain(&self.backup);
        let outdating =
            services.filter(|plan| plan.is_outdated_by_copy).map(|plan| plan.target.service.outdating());
        if !self.files.is_empty() {
            report(format!("{name}: copying the files"));
        }
        install(host, &outdating.collect::<String>(), "--copy")?;
        install_package(true)?;
        // A process that was current at the survey is not restarted, because the rollout has not checked that the
        // quorum survives its restart.
        if self.member.restarts() { self.member.renew_process(host) } else { Ok(()) }
    }
}

impl ServicePlan {
    fn survey(
        host: &ClusterHost,
        service: Service,
        files: &[String],
        has_package: bool,
        is_first: bool,
    ) -> Result<Self> {
        let process = service.process(host)?;
        let installed = service.settings(host)?;
        let variables = match files.iter().any(|file| file == service.file) {
            true => env_file::values(&host.read(&format!("member/.new/{}", service.file))?),
            false => installed.clone(),
        };
        let target = ServiceTarget { service, variables, other_settings: service.other_settings(host)? };
        let mut reasons = target.changes(&process, &installed, files);
        let is_outdated_by_copy = !reasons.is_empty();
        for reason in
            target.differences(&process).into_iter().chain(has_package.then(|| "the new binary".to_owned()))
        {
            if !reasons.contains(&reason) {
                reasons.push(reason);
            }
        }
        // On a new host, the running process is the package's default member, which the deploy replaces.
        let is_started = process.is_started() && !(is_first && service == MEMBER);
        Ok(Self { target, installed, is_started, is_outdated_by_copy, reasons })
    }

    pub(super) fn changed_variables(&self) -> impl Iterator<Item = &String> {
        differing(&self.installed, &self.target.variables)
    }

    pub(super) fn restarts(&self) -> bool {
        !self.is_started || !self.reasons.is_empty()
    }

    /// Starts the service, or restarts it unless a package has just done so.
    pub(super) fn renew_process(&self, host: &ClusterHost) -> Result {
        let service = self.target.service;
        let process = self.target.service.process(host)?;
        if process.is_started() && self.target.differences(&process).is_empty() {
            return Ok(());
        }
        let verb = if process.is_started() { "restarting" } else { "starting" };
        report(format!("{}: {verb} {}", host.name(), service.noun));
        host.run(&service.restarting()).map(drop)
    }
}

/// The items of one kind in the output of `install --check`.
fn listed(checked: &str, kind: &str) -> Vec<String> {
    checked.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')).map(str::to_owned).collect()
}

/// Where the host will still differ from the directory, and what its member lacks or leaves behind.
fn remarks(host: &ClusterHost, checked: &str, member: &ServicePlan) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for file in listed(checked, "edited") {
        let mut line = format!("keep the host's edit of {ETC}/{file}");
        if [MEMBER.file, BACKUP.file].contains(&&*file) {
            let [found, wanted] =
                [format!("{ETC}/{file}"), format!("member/.new/{file}")].map(|path| host.read(&path));
            let found = env_file::values(&found?);
            let wanted = env_file::values(&wanted?);
            line.extend(
                differing(&found, &wanted)
                    .enumerate()
                    .map(|(index, name)| format!("{} {name}", if index == 0 { ":" } else { "," })),
            );
        }
        lines.push(line);
    }
    for unit in listed(checked, "disabled") {
        lines.push(format!("keep the unit {unit} disabled, so it does not start at a boot"));
    }
    for file in listed(checked, "left") {
        lines.push(format!("leave {ETC}/{file}, which the directory no longer has"));
    }
    if !host.member.files.contains_key(BACKUP.file) && BACKUP.process(host)?.is_started() {
        lines.push(format!(
            "leave a backup running that the directory lacks; `systemctl disable --now {}` ends it",
            BACKUP.unit
        ));
    }
    if checked.lines().all(|line| line != "first") {
        let old =
            member.installed.get(DATA_DIR).filter(|old| Some(*old) != member.target.variables.get(DATA_DIR));
        match (is_member_empty(host)?, old) {
            (true, _) => lines.push("the member has no data".to_owned()),
            (false, Some(old)) => lines.push(format!("leave the member's data in {old}")),
            (false, None) => {}
        }
    }
    Ok(lines)
}

/// Runs `install` after the script lines in `before`, and returns its stdout. A `noexec` directory cannot run it
/// directly.
fn install(host: &ClusterHost, before: &str, arguments: &str) -> Result<String> {
    let response = host.try_run_long(&format!("{before}sh member/install {arguments}"))?;
    if !response.is_success {
        return Err(host.failure(response.stderr.trim_start_matches("install: ")));
    }
    if !response.stderr.is_empty() {
        report(format!("{}: {}", host.name(), response.stderr.trim_end()));
    }
    Ok(response.stdout)
}

/// The change of a variable, without a value that may be secret.
fn change(name: &str, old: &Variables, new: &Variables) -> String {
    let is_public = old.get(name).into_iter().chain(new.get(name)).all(|value| is_public(name, value));
    match (old.get(name), new.get(name)) {
        (_, None) => format!("unset {name}"),
        (Some(old), Some(new)) if is_public => format!("set {name}={new} (was {old})"),
        (None, Some(new)) if is_public => format!("set {name}={new}"),
        _ => format!("set {name}"),
    }
}

/// Whether a variable is known to hold no secret. A misspelt name, or lines that have run together, may hide one.
fn is_public(name: &str, value: &str) -> bool {
    let names_secret = |text: &str| {
        ["PASSWORD", "USER", "SECRET", "TOKEN", "_KEY"]
            .iter()
            .any(|word| text.to_ascii_uppercase().contains(word))
    };
    let is_known = is_member_variable(name) || is_backup_variable(name);
    let is_path = value.starts_with('/') && !value.contains(char::is_whitespace);
    let may_be_secret = value.contains(['@', '?', '\n']) || names_secret(name) || names_secret(value);
    is_known && (!may_be_secret || is_path && name.ends_with("_FILE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(line: &str) -> [String; 2] {
        let (name, value) = line.split_once('=').unwrap();
        let with = |value: &str| Variables::from([(name.to_owned(), value.to_owned())]);
        [change(name, &Variables::new(), &with(value)), change(name, &with(value), &with("1"))]
    }

    /// Regression: the plan showed tokens, the passwords in URLs, and the values of misspelt variables.
    #[test]
    fn a_plan_shows_no_secret() {
        for line in [
            "ETCD_STANDBY_USER=root:MARKER",
            "ETCD_STANDBY_USR=root:MARKER",
            "ETCD_STANDBY_OF=https://root:MARKER@a:2379",
            "ETCD_MAX_TXN_OPS=1\nAWS_OTHER=MARKER",
            "ETCD_MAX_TXN_OPS=1 AWS_SECRET_ACCESS_KEY=MARKER",
            "ETCD_AUTH_ROOT_PASSWORD_FILE=MARKER",
            "ETCDCTL_AUTH_JWT_TOKEN=MARKER",
            "ETCDCTL_PW=MARKER",
            "BACKUP_FLAGS=--auth-jwt-token MARKER",
            "BACKUP_LOCATION=https://a/b?sig=MARKER",
            "HTTPS_PROXY=me:MARKER@proxy",
        ] {
            assert!(!shown(line).concat().contains("MARKER"), "{line}");
        }
    }

    #[test]
    fn a_plan_shows_ordinary_values() {
        for line in [
            "ETCD_MAX_TXN_OPS=200",
            "ETCD_LOG_LEVEL=debug",
            "ETCD_AUTH_ROOT_PASSWORD_FILE=/etc/etcd-rs/root-password",
            "ETCDCTL_ENDPOINTS=https://a:2379",
            "BACKUP_FLAGS=--retention=7d",
        ] {
            assert_eq!(shown(line)[0], format!("set {line}"));
        }
    }
}
