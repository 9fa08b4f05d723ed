//! Finds a member's unit on its host, and the directory that has its data now.

use crate::deployment::hosts::{Host, shell_word};
use crate::deployment::switch::check::{MemberFacts, UnitFacts};
use crate::deployment::switch::member_host::{DROP_IN, MemberHost, units_with};
use crate::deployment::switch::record::SwitchRecord;
use crate::deployment::switch::unit_command::{UnitCommand, UnitContext};
use crate::deployment::switch::unit_text::UnitText;
use crate::deployment::switch::warn;
use crate::failure::Outcome;

#[derive(Debug)]
pub(super) struct SwitchedHost<'a> {
    pub(super) member: MemberHost<'a>,
    pub(super) text: UnitText,
    /// The command that the unit has now.
    pub(super) command: UnitCommand,
    /// Whether the unit has the binary or the data of etcd-rs.
    pub(super) is_switched: bool,
}

impl<'a> SwitchedHost<'a> {
    /// `None` if the host has no such unit. A host that has joined since the switch is not in the record.
    pub(super) fn find(
        host: &'a Host,
        last: Option<&SwitchRecord>,
        is_dry_run: bool,
    ) -> Outcome<Option<Self>> {
        let recorded = last.map(|last| last.facts(host)).transpose()?.flatten();
        let name = |facts: &MemberFacts| facts.unit.as_ref().map(|unit| unit.name.clone());
        let others = last.into_iter().flat_map(|last| last.members.values()).filter_map(name);
        for name in recorded.and_then(name).into_iter().chain(units_with(host, DROP_IN)?).chain(others) {
            // systemd lists a new drop-in only after a reload, which the switch would cause anyway.
            let reload = r#"[ "$(systemctl show --value --property=NeedDaemonReload "$unit")" != yes ] || systemctl daemon-reload"#;
            let reload = if is_dry_run { "" } else { reload };
            let text =
                host.try_run(&format!("unit={}\n{reload}\nsystemctl cat \"$unit\"", shell_word(&name)))?;
            if text.is_success {
                let facts = recorded.cloned().unwrap_or_default();
                let unit = UnitFacts { name, ..facts.unit.clone().unwrap_or_default() };
                return Self::read(MemberHost { host, facts, unit }, UnitText::parse(&text.stdout)).map(Some);
            }
        }
        Ok(None)
    }

    fn read(mut member: MemberHost<'a>, text: UnitText) -> Outcome<Self> {
        let command = read_command(&member, &text)?;
        let recorded = std::mem::replace(&mut member.facts.data_dir, command.data_dir());
        let recorded_wal_dir = std::mem::replace(&mut member.facts.wal_dir, command.wal_dir());
        if !command.is_exact {
            let is_empty = !member.test(&[], r#"[ -e "$data/member" ]"#)? && !recorded.as_os_str().is_empty();
            if let Some(data_dir) = member.other_data_dir()?.or_else(|| is_empty.then(|| recorded.clone())) {
                warn(
                    member.host.name(),
                    &format!(
                        "{} does not show the data directory, so {} is used",
                        command.file,
                        data_dir.display()
                    ),
                );
                member.facts.data_dir = data_dir;
            }
            if member.facts.data_dir == recorded {
                member.facts.wal_dir = command.wal_dir().or(recorded_wal_dir);
            }
        }
        let is_switched = command.is_etcd_rs()
            || text.drop_in(DROP_IN).is_some()
            || member.test(&[], r#"[ -e "$data/member/FORMAT" ]"#)?;
        Ok(Self { member, text, command, is_switched })
    }

    /// Fails unless the running member, its next start and its log have one data directory.
    pub(super) fn expect_one_directory(&self) -> Outcome {
        let MemberHost { host, facts, unit } = &self.member;
        if let Some(running) = self.member.other_data_dir()? {
            let (running, named) = (running.display(), facts.data_dir.display());
            return Err(host.failure(&format!("the member runs on {running}, but its next start gets {named}")).with_hint(format!(
                "Correct the settings of {0}. If {named} has the right data, run `systemctl stop {0}` instead. Then repeat the command.",
                unit.name
            )));
        } else if !facts.has_log_inside() {
            return Err(host
                .failure("the --wal-dir is outside the data directory")
                .with_hint("Follow \"Roll back to etcd\" in migration.md."));
        }
        Ok(())
    }
}

/// The command of a member's unit if that had these files.
pub(super) fn read_command(member: &MemberHost<'_>, text: &UnitText) -> Outcome<UnitCommand> {
    let read = |pattern: &str| {
        let script = format!(
            r#"IFS= pattern={}; for file in $pattern; do cat "$file"; echo; done"#,
            shell_word(pattern)
        );
        member.host.try_run(&script).map(|response| response.is_success.then_some(response.stdout))
    };
    let host_name = member.host.run("uname -n")?;
    let UnitFacts { name, binaries, .. } = &member.unit;
    UnitCommand::read(text, &UnitContext { unit: name, host_name: host_name.trim(), binaries, read: &read })
}
