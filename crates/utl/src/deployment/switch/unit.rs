//! etcd's unit on this host. A switch keeps that unit, with its user, its sandbox and its settings, and adds a drop-in.
//!
//! systemd cannot replace only the binary of a command, so the drop-in has a copy of the unit's command. A unit of ours
//! refreshes that copy before each start. It is no `ExecStartPre`, which would run as root with variables that etcd's user
//! may control. The member also starts if the refresh fails.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ctl::command::say;
use ctl::failure::{Failure, Result};
use datadir::takeover::Store;

use super::check::MemberProcess;
use super::unit_command::{UnitCommand, UnitContext, split};
use super::unit_text::UnitText;
use crate::deployment::init::failed;

const UNITS: &str = "/etc/systemd/system";
/// Selects the binary of etcd-rs, and the target of its takeover. The name sorts after the site's drop-ins, so this
/// drop-in overrides them.
pub(super) const DROP_IN: &str = "zz-etcd-rs.conf";
/// Keeps the operator's edits of that drop-in for etcd.
pub(super) const FLAGS_DROP_IN: &str = "zz-etcd-flags.conf";
/// Runs [`Unit::refresh`] before each start of etcd's unit.
const REFRESH_UNIT: &str = "etcd-rs-refresh.service";
/// Installed units pass this `--step`, so later releases must accept it.
pub(super) const REFRESH_STEP: &str = "refresh";
const HEADER: &str = "# The binary of etcd-rs runs in place of etcd's. Each start copies the unit's command here, until you edit this copy.\n\
                      # etcd cannot read the data, so go back with `etcd-rs-utl switch-to-etcd` instead of removing this file.";
/// The delay of the takeover. It outlasts the time from one member's return to the restart of the next.
const DELAY: &str = "5s";
/// systemd kills a process after 90 s by default.
const STOP_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Unit {
    pub(super) name: String,
    text: UnitText,
    /// The output of `systemctl show`.
    properties: String,
    /// The variables that systemd gives all units, as the lines of a file.
    shared_variables: String,
}

/// The names of the units that have [`DROP_IN`].
pub(super) fn switched() -> Vec<String> {
    let entries = fs::read_dir(UNITS).into_iter().flatten().flatten();
    let found = entries.filter(|entry| entry.path().join(DROP_IN).exists());
    found.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".d")?.to_owned())).collect()
}

pub(super) fn systemctl(args: &[&str]) -> Result<String> {
    let output = Command::new("systemctl").args(args).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(Failure::error(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

pub(super) fn reload() -> Result {
    systemctl(&["daemon-reload"]).map(drop)
}

impl Unit {
    pub(super) fn read(name: &str) -> Option<Self> {
        let [text, properties] = ["cat", "show"].map(|verb| systemctl(&[verb, "--", name]).ok());
        let text = UnitText::parse(&text?);
        let shared_variables = systemctl(&["show-environment"]).unwrap_or_default();
        Some(Self { name: name.to_owned(), text, properties: properties?, shared_variables })
    }

    /// The unit whose main process is this member, or is our parent of it.
    pub(super) fn of(process: &MemberProcess) -> Option<Self> {
        let groups = fs::read_to_string(process.path("cgroup")).ok()?;
        let unit = Self::read(groups.split(['/', '\n']).rfind(|part| part.ends_with(".service"))?)?;
        unit.runs(process).then_some(unit)
    }

    fn runs(&self, process: &MemberProcess) -> bool {
        let main = self.property("MainPID");
        process.pid.to_string() == main
            || (process.status("PPid") == [main] && self.main_process().is_some_and(|main| main.is_ours))
    }

    pub(super) fn member_process(&self) -> Option<MemberProcess> {
        MemberProcess::all().into_iter().find(|process| self.runs(process))
    }

    pub(super) fn main_process(&self) -> Option<MainProcess> {
        let dir = PathBuf::from(format!(
            "/proc/{}",
            self.property("MainPID").parse::<u32>().ok().filter(|pid| *pid > 0)?
        ));
        let binary = fs::read_link(dir.join("exe")).unwrap_or_default();
        let variables = fs::read(dir.join("environ")).unwrap_or_default();
        Some(MainProcess {
            is_ours: binary.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"etcd-rs")),
            rolls_back: variables
                .split(|byte| *byte == 0)
                .any(|variable| variable == b"ETCD_TAKEOVER_TO=etcd"),
        })
    }

    pub(super) fn property(&self, name: &str) -> &str {
        self.properties
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
    }

    /// Why the next start would not get the data directory of the running member.
    pub(super) fn other_data_dir(&self, process: &MemberProcess) -> Option<String> {
        let command = self.command();
        let running = process.data_dir();
        let file = |path: &Path| {
            fs::metadata(process.in_root(path)).map(|metadata| (metadata.dev(), metadata.ino())).ok()
        };
        (command.is_exact && file(&command.data_dir()) != file(running)).then(|| {
            format!(
                "the member runs on {}, but its next start gets {}",
                running.display(),
                command.data_dir().display()
            )
        })
    }

    /// The command of the next start, unless a [refresh](Self::refresh) changes it.
    pub(super) fn command(&self) -> UnitCommand {
        self.command_with(&self.text)
    }

    /// The command after a rollback has removed our drop-in.
    pub(super) fn etcd_command(&self) -> UnitCommand {
        let without = self.text.clone().without(DROP_IN);
        self.command_with(&match self.kept_flags() {
            Some(text) => without.with(FLAGS_DROP_IN, self.path(DROP_IN).display().to_string(), text),
            None => without,
        })
    }

    fn command_with(&self, text: &UnitText) -> UnitCommand {
        // A pattern needs a shell.
        let read = |pattern: &str| {
            let script = r#"IFS=; for file in $0; do cat "$file"; echo; done"#;
            let output = Command::new("sh").args(["-ec", script, pattern]).output().ok()?;
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        };
        let host_name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        UnitCommand::read(
            text,
            &UnitContext {
                unit: &self.name,
                host_name: host_name.trim(),
                variables: &self.shared_variables,
                read: &read,
            },
        )
    }

    /// The text of [`DROP_IN`] for a target, with the operator's edits. `None` if the unit itself names our binary.
    ///
    /// # Errors
    /// The unit would not run our binary with this target and the present flags.
    pub(super) fn selecting(&self, target: Store) -> Result<Option<String>, String> {
        let now = self.command();
        let etcd = self.etcd_command();
        if etcd.is_etcd_rs() && target == Store::EtcdRs && now.takeover_target() != Some(Store::Etcd) {
            return Ok(None);
        }
        let ours = std::env::current_exe().unwrap_or_default().with_file_name("etcd-rs");
        let line = etcd.line.replacen(&etcd.binary, &ours.to_string_lossy(), 1);
        let new = format!("{HEADER}\n{}\n[Service]\nExecStart=\nExecStart={line}", seal(&line));
        let from = etcd.path().display().to_string().replace('%', "%%");
        let variables = [("FROM", &*from), ("DELAY", DELAY), ("TO", &target.to_string())]
            .map(|(name, value)| format!("\nEnvironment=\"ETCD_TAKEOVER_{name}={value}\""));
        let text = without_variables(self.text.drop_in(DROP_IN).unwrap_or(&new)).join("\n");
        let text = text.replacen("[Service]", &format!("[Service]{}", variables.concat()), 1);
        let next = self.command_with(&self.text.clone().with(DROP_IN, DROP_IN.to_owned(), text.clone()));
        if !next.is_etcd_rs() || next.args != now.args {
            return Err(format!("{DROP_IN} cannot replace the binary of the command in {}", now.file));
        } else if next.takeover_target() != Some(target) {
            return Err(format!("{} has ETCD_TAKEOVER_ variables of its own; remove them", self.name));
        }
        Ok(Some(text))
    }

    /// The text of [`DROP_IN`] with the unit's present command. `None` if the drop-in already has that command, or
    /// a command that the operator has edited.
    ///
    /// # Errors
    /// The result would not run our binary with the unit's flags.
    fn refreshed(&self) -> Result<Option<String>, String> {
        let Some(ours) = self.text.drop_in(DROP_IN) else { return Ok(None) };
        let [copy, own] =
            [UnitText::parse(ours), self.text.clone().without(DROP_IN)].map(|text| self.command_with(&text));
        let line = own.line.replacen(&own.binary, &copy.binary, 1);
        let old_seal = seal(&copy.line);
        if line == copy.line || ours.lines().all(|own_line| own_line != old_seal) {
            return Ok(None);
        }
        let [old, new] = [&copy.line, &line].map(|line| format!("\nExecStart={line}"));
        let text = ours.replacen(&old_seal, &seal(&line), 1).replacen(&old, &new, 1);
        let next = self.command_with(&self.text.clone().with(DROP_IN, DROP_IN.to_owned(), text.clone()));
        match !own.binary.is_empty() && next.is_etcd_rs() && next.line == line {
            true => Ok(Some(text)),
            false => Err(format!("{DROP_IN} cannot replace the binary of the command in {}", own.file)),
        }
    }

    /// Lets an edit of the unit's own command count at the next start.
    pub(super) fn refresh(&self) -> Result {
        let Some(text) = self.refreshed().map_err(Failure::error)? else { return Ok(()) };
        self.write(DROP_IN, &text)?;
        reload()?;
        say(format!("{DROP_IN} now has the changed command of {}", self.name))
    }

    /// [`REFRESH_UNIT`], and the link by which this unit wants it.
    fn refresh_paths(&self) -> [PathBuf; 2] {
        let units = Path::new(UNITS);
        [units.join(REFRESH_UNIT), units.join(format!("{}.wants", self.name)).join(REFRESH_UNIT)]
    }

    fn add_refresh(&self) -> Result {
        let utl = std::env::current_exe()?.with_file_name("etcd-rs-utl");
        let text = format!(
            "[Unit]\nDescription=Copy the command of {name} into {DROP_IN}\nBefore={name}\nConditionPathExists={}\n\n\
             [Service]\nType=oneshot\nExecStart={} switch-from-etcd --step={REFRESH_STEP} -- {}\nTimeoutStartSec=30\n\
             # The start after a series of failed ones needs this unit most.\nStartLimitInterval=0",
            self.path(DROP_IN).display(),
            utl.display(),
            self.name.replace('\\', "\\\\"),
            name = self.name,
        );
        let [file, link] = self.refresh_paths();
        write_file(&file, &text, 0o644)?;
        let add_link = || {
            create_parent(&link)?;
            match symlink(&file, &link) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                created => created.and_then(|()| durable::sync_name(&link)),
            }
        };
        add_link().map_err(failed(&link))
    }

    fn remove_refresh(&self) -> Result {
        let [file, link] = self.refresh_paths();
        remove_file(&link)?;
        // The site may have links there, too.
        drop(fs::remove_dir(link.with_file_name("")));
        remove_file(&file)
    }

    /// The text of [`FLAGS_DROP_IN`], if the operator has edited [`DROP_IN`]. Otherwise the unit's own command counts again.
    pub(super) fn kept_flags(&self) -> Option<String> {
        let ours = self.text.drop_in(DROP_IN)?;
        let [our_command, own] =
            [UnitText::parse(ours), self.text.clone().without(DROP_IN)].map(|text| self.command_with(&text));
        let for_etcd = |line: &str| match line.trim_start().starts_with("ExecStart") {
            true => line.replacen(&our_command.binary, &own.binary, usize::from(our_command.is_etcd_rs())),
            false => line.to_owned(),
        };
        let lines = without_variables(ours).into_iter().filter(|line| !line.starts_with('#'));
        let text = Vec::from_iter(lines.map(for_etcd)).join("\n");
        let has_only = |line: &str| {
            text.split_whitespace().eq(format!("[Service] ExecStart= ExecStart={line}").split_whitespace())
        };
        let is_sealed = ours.lines().any(|line| line == seal(&our_command.line));
        if has_only(&own.line)
            || (is_sealed && has_only(&our_command.line.replacen(&our_command.binary, &own.binary, 1)))
        {
            return None;
        }
        let earlier = self.text.drop_in(FLAGS_DROP_IN).unwrap_or_default();
        Some(format!("{}\n{text}", earlier.trim_end_matches(&text).trim_end()).trim_start().to_owned())
    }

    fn path(&self, drop_in: &str) -> PathBuf {
        Path::new(UNITS).join(format!("{}.d", self.name)).join(drop_in)
    }

    pub(super) fn write(&self, drop_in: &str, text: &str) -> Result {
        // The flags may have a secret, which the operator has protected in the file that has them now.
        let [now, own] = [self.command(), self.etcd_command()].map(|command| {
            fs::metadata(command.file).map_or(0o644, |metadata| metadata.permissions().mode() & 0o666)
        });
        write_file(&self.path(drop_in), text, now & own)
    }

    pub(super) fn remove(&self, drop_in: &str) -> Result {
        remove_file(&self.path(drop_in))
    }

    /// Applies a change of [`DROP_IN`], with which [`REFRESH_UNIT`] comes and goes. Returns when the old process has ended.
    /// The new one may need the other members to become ready.
    pub(super) fn restart(&self) -> Result {
        match self.path(DROP_IN).exists() {
            true => self.add_refresh()?,
            false => self.remove_refresh()?,
        }
        reload()?;
        drop(systemctl(&["reset-failed", "--", &self.name]));
        let is_running = self.main_process().is_some();
        // `start` would wait for the end of `RestartSec`.
        if !is_running && self.property("SubState") != "auto-restart" {
            return systemctl(&["start", "--no-block", "--", &self.name]).map(drop);
        }
        // In the default mode, systemd would also restart the units that require this one, such as Patroni's.
        systemctl(&["restart", "--no-block", "--job-mode=ignore-requirements", "--", &self.name])?;
        let start = Instant::now();
        while is_running
            && Self::read(&self.name).is_some_and(|now| now.property("MainPID") == self.property("MainPID"))
        {
            if start.elapsed() > STOP_MAX {
                return Err(Failure::error(format!("{} does not stop", self.name)));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

/// The main process of a unit, which may be the parent of the member.
#[derive(Clone, Copy, Debug)]
pub(super) struct MainProcess {
    pub(super) is_ours: bool,
    pub(super) rolls_back: bool,
}

fn create_parent(path: &Path) -> io::Result<()> {
    let dir = path.with_file_name("");
    if !dir.exists() {
        durable::create_dirs(&dir, 0o755)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn write_file(path: &Path, text: &str, mode: u32) -> Result {
    let write = || {
        create_parent(path)?;
        let part = path.with_extension("part");
        let mut file = fs::File::create(&part)?;
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        writeln!(file, "{text}")?;
        durable::publish(&file, &part, path)
    };
    write().map_err(failed(path))
}

fn remove_file(path: &Path) -> Result {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| durable::sync_name(path)).map_err(failed(path)),
    }
}

/// This comment tells an edit of the drop-in's command from an edit of the unit's.
fn seal(command: &str) -> String {
    format!("# The checksum of the unedited command is {:08x}.", crc32c::crc32c(command.as_bytes()))
}

/// The lines of a drop-in, except those that only set a variable of the takeover.
fn without_variables(drop_in: &str) -> Vec<&str> {
    let is_ours = |line: &str| {
        let words = line.strip_prefix("Environment=").map(split).unwrap_or_default();
        !words.is_empty() && words.iter().all(|word| word.starts_with("ETCD_TAKEOVER_"))
    };
    drop_in.lines().filter(|line| !is_ours(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str =
        "# /u/etcd.service\n[Service]\nExecStart=-/opt/etcd \\\n  --name ${NAME} --data-dir=/opt/etcd\n";

    fn unit(own: &str, drop_ins: &[(&str, &str)]) -> Unit {
        let add = |text: UnitText, (name, content): &(&str, &str)| {
            text.with(name, format!("/u/etcd.service.d/{name}"), (*content).to_owned())
        };
        let text = drop_ins.iter().fold(UnitText::parse(own), add);
        Unit {
            name: "etcd.service".to_owned(),
            text,
            properties: String::new(),
            shared_variables: String::new(),
        }
    }

    fn selected(unit: &Unit, target: Store) -> String {
        unit.selecting(target).unwrap().unwrap()
    }

    #[test]
    fn the_drop_in_changes_only_the_binary_and_the_target() {
        let text = selected(&unit(OWN, &[]), Store::EtcdRs);
        assert!(text.ends_with("/etcd-rs  --name ${NAME} --data-dir=/opt/etcd"), "{text}");
        assert!(text.contains("\"ETCD_TAKEOVER_FROM=/opt/etcd\""), "{text}");
        let switched = unit(OWN, &[(DROP_IN, &text)]);
        assert_eq!(selected(&switched, Store::EtcdRs), text);
        assert_eq!(selected(&switched, Store::Etcd), text.replace("TO=etcd-rs", "TO=etcd"));
        assert_eq!(switched.kept_flags(), None);
        let wrapped = unit("ExecStart=/bin/sh -c \"N=$(nproc) exec /opt/etcd --a\"", &[]);
        assert!(selected(&wrapped, Store::EtcdRs).ends_with("/etcd-rs --a\""));
    }

    #[test]
    fn a_rollback_keeps_the_edits_of_each_round() {
        let edited = selected(&unit(OWN, &[]), Store::EtcdRs) + " --first\nLimitNOFILE=9";
        let first = unit(OWN, &[(DROP_IN, &edited)]).kept_flags().unwrap();
        assert!(first.contains("=-/opt/etcd ") && !first.contains("TAKEOVER"), "{first}");
        let interrupted = unit(OWN, &[(DROP_IN, &edited), (FLAGS_DROP_IN, &first)]);
        assert_eq!(interrupted.kept_flags().as_ref(), Some(&first));

        let again = selected(&unit(OWN, &[(FLAGS_DROP_IN, &first)]), Store::EtcdRs);
        assert_eq!(unit(OWN, &[(FLAGS_DROP_IN, &first), (DROP_IN, &again)]).kept_flags(), None);
        let second = unit(OWN, &[(FLAGS_DROP_IN, &first), (DROP_IN, &(again + " --second"))]);
        assert!(second.kept_flags().unwrap().contains("LimitNOFILE=9"));
        assert!(second.etcd_command().args.ends_with(&["--first", "--second"].map(str::to_owned)));
    }

    #[test]
    fn a_rollback_takes_the_edited_command_of_the_unit_unless_the_drop_in_has_edits_too() {
        let text = selected(&unit(OWN, &[]), Store::EtcdRs);
        let edited = OWN.replace("--name", "--cert-file=c --name");
        let first_flag = |drop_in: &str| unit(&edited, &[(DROP_IN, drop_in)]).etcd_command().args.remove(0);
        assert_eq!(first_flag(&text), "--cert-file=c");
        assert_eq!(first_flag(&text.replace("--name", "--ours --name")), "--ours");
    }

    /// Regression: the drop-in hid a flag that the site had added to the unit, such as `--client-cert-auth`.
    #[test]
    fn a_refresh_copies_each_edit_of_the_command_and_keeps_the_other_lines() {
        let mut text = selected(&unit(OWN, &[]), Store::EtcdRs) + "\nLimitNOFILE=9";
        for own in
            [OWN.replace("--name", "--client-cert-auth --name"), OWN.replace("-/opt/etcd", "/etcd-v3.7.5")]
        {
            text = unit(&own, &[(DROP_IN, &text)]).refreshed().unwrap().unwrap();
            let refreshed = unit(&own, &[(DROP_IN, &text)]);
            let command = refreshed.command();
            assert_eq!(command.args, unit(&own, &[]).command().args);
            assert!(command.is_etcd_rs() && command.takeover_target() == Some(Store::EtcdRs), "{text}");
            assert!(text.ends_with("\nLimitNOFILE=9"), "{text}");
            assert_eq!(refreshed.refreshed(), Ok(None));
        }
    }

    #[test]
    fn a_refresh_keeps_a_command_of_the_operator_and_never_selects_another_binary() {
        let text = selected(&unit(OWN, &[]), Store::EtcdRs);
        let refreshed = |own: &str, drop_in: &str| unit(own, &[(DROP_IN, drop_in)]).refreshed();
        assert_eq!(refreshed(&format!("{OWN}Restart=always"), &text), Ok(None));
        assert_eq!(refreshed(&OWN.replace("--name", "--site --name"), &format!("{text} --ours")), Ok(None));
        assert_eq!(unit(OWN, &[]).refreshed(), Ok(None));
        for own in ["ExecStart=/opt/start.sh --token=MARKER", ""] {
            assert!(!refreshed(own, &text).unwrap_err().contains("MARKER"));
        }
    }

    #[test]
    fn a_later_drop_in_may_set_anything_but_the_command_and_the_target() {
        let select = |later: &str| unit(OWN, &[("zzz.conf", later)]).selecting(Store::EtcdRs);
        select("Environment=ETCD_NAME=a").unwrap();
        assert!(select("ExecStart=\nExecStart=/opt/etcd").unwrap_err().contains("zzz.conf"));
        assert!(select("Environment=ETCD_TAKEOVER_TO=etcd").unwrap_err().contains("variables of its own"));
    }
}
