//! The steps of a switch on one host. Each step can be repeated.

use std::path::{Path, PathBuf};
use std::thread;

use super::check::{LogFacts, MemberFacts, Report, UnitFacts, WITH_COMMAND};
use super::record::{RECORD_FILE, Store, SwitchRecord};
use crate::deployment::hosts::{ETC, Host, Waits, report, shell_word};
use crate::failure::{Failure, Outcome};
use crate::flags::Parsed;

/// Selects the binary of etcd-rs. `prelude.sh` has these names, too.
pub(super) const DROP_IN: &str = "zz-etcd-rs.conf";
/// Keeps the operator's edits of that drop-in for etcd.
pub(super) const FLAGS_DROP_IN: &str = "zz-etcd-flags.conf";
/// Keeps the unit from starting.
pub(super) const BLOCK_DROP_IN: &str = "zz-etcd-rs-block.conf";

#[derive(Debug)]
pub(super) struct MemberHost<'a> {
    pub(super) host: &'a Host,
    pub(super) facts: MemberFacts,
    pub(super) unit: UnitFacts,
}

/// Runs a step for all items at once, because the cluster is down meanwhile.
pub(super) fn on_each<I: Sync, T: Send>(
    items: &[I],
    step: impl Fn(&I) -> Outcome<T> + Sync,
) -> Outcome<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            items.iter().map(|item| thread::Builder::new().spawn_scoped(scope, || step(item))).collect();
        let join = |thread: std::io::Result<thread::ScopedJoinHandle<'_, _>>| {
            thread?.join().unwrap_or_else(|_| Err(Failure::error("a step has panicked")))
        };
        threads.into_iter().map(join).collect::<Vec<_>>().into_iter().collect()
    })
}

/// Runs `migrate-from-etcd --check` on a host. The inner error says why there is no report.
pub(super) fn check(
    host: &Host,
    parsed: &Parsed,
    known: Option<&MemberFacts>,
) -> Outcome<Result<Report, String>> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let (cert, key) =
        known.and_then(|facts| facts.certificate.as_ref()).map(|(cert, key)| (text(cert), text(key))).unzip();
    let flags = [("cert", cert), ("key", key)].into_iter().filter_map(|(flag, recorded)| {
        Some(format!("--{flag}={}", parsed.get(flag).or(recorded.as_deref())?))
    });
    let words = flags.chain(known.map(|facts| text(&facts.data_dir)));
    let words: String = words.flat_map(|word| [" ".to_owned(), shell_word(&word)]).collect();
    let response = host.try_run(&format!(
        "etcd-rs-utl switch-to-etcd --help >/dev/null 2>&1 || {{ echo 'install this release of etcd-rs first' >&2; exit 1; }}
        {WITH_COMMAND}=1 etcd-rs-utl migrate-from-etcd --check --write-out=json{words}"
    ))?;
    Ok(serde_json::from_str(&response.stdout)
        .map_err(|_| response.stderr.trim().trim_start_matches("Error: ").to_owned()))
}

/// The units of a host that have this drop-in.
pub(super) fn units_with(host: &Host, drop_in: &str) -> Outcome<Vec<String>> {
    let script = format!(
        r#"for file in /etc/systemd/system/*.d/{drop_in}; do [ ! -e "$file" ] || basename "${{file%/*}}" .d; done"#
    );
    Ok(host.run(&script)?.lines().map(str::to_owned).collect())
}

impl MemberHost<'_> {
    /// The script can use these variables, `$unit`, `$data`, `$wal`, and what `prelude.sh` defines.
    pub(super) fn script(&self, variables: &[(&str, &str)], script: &str) -> String {
        let data = self.facts.data_dir.to_string_lossy();
        let wal = self.facts.wal_dir.as_deref().map(Path::to_string_lossy).unwrap_or_default();
        let own = [("unit", &*self.unit.name), ("data", &*data), ("wal", &*wal)];
        let assign = |(name, value): &(&str, &str)| format!("{name}={}\n", shell_word(value));
        let assignments: String = own.iter().chain(variables).map(assign).collect();
        [&assignments, include_str!("member_host/prelude.sh"), script].concat()
    }

    pub(super) fn run(&self, script: &str) -> Outcome<String> {
        self.run_with(&[], script)
    }

    pub(super) fn run_with(&self, variables: &[(&str, &str)], script: &str) -> Outcome<String> {
        self.host.run(&self.script(variables, script))
    }

    /// Whether a script succeeds.
    pub(super) fn test(&self, variables: &[(&str, &str)], script: &str) -> Outcome<bool> {
        Ok(self.host.try_run(&self.script(variables, script))?.is_success)
    }

    /// A file in `$scratch`.
    pub(super) fn scratch(&self, file: &str) -> String {
        format!("{}/switch.tmp/{file}", self.facts.data_dir.display())
    }

    /// Where a switch keeps the data of the store that it replaces.
    pub(super) fn aside(&self, store: Store, stamp: &str) -> String {
        format!("{}/member.{store}-{stamp}", self.facts.data_dir.display())
    }

    pub(super) fn store(&self, record: &SwitchRecord) -> Outcome {
        let json = serde_json::to_string(record).map_err(Failure::error)?;
        self.host
            .run(&format!("mkdir -p -m 755 {ETC}\n{}", Host::replacement(RECORD_FILE, &(json + "\n"))))
            .map(drop)
    }

    /// The directory on which the unit's process runs, if that is not the member's.
    pub(super) fn other_data_dir(&self) -> Outcome<Option<PathBuf>> {
        Ok(self.run(include_str!("member_host/other_data.sh"))?.lines().next().map(PathBuf::from))
    }

    /// Reads the data of the stopped member, through a copy in `temporary`. The inner error says why that has failed.
    pub(super) fn log_facts(&self, temporary: &str) -> Outcome<Result<LogFacts, String>> {
        let script = r#"[ -n "$(ls -A "$data/member" 2>/dev/null)" ] || { echo "$data has no data" >&2; exit 1; }
            export TMPDIR; with_log etcd-rs-utl migrate-from-etcd --check --whole-log "$data" --write-out=json"#;
        let response = self.host.try_run(&self.script(&[("TMPDIR", temporary)], script))?;
        Ok(serde_json::from_str(&response.stdout)
            .map_err(|_| response.stderr.trim_start_matches("Error: ").to_owned()))
    }

    /// Whether the switch of this record still keeps the member from serving.
    pub(super) fn is_held(&self, record: &SwitchRecord) -> Outcome<bool> {
        let aside = self.aside(record.target.other(), &record.stamp);
        self.test(
            &[("aside", &aside)],
            r#"[ -e "$block" ] || { [ -e "$aside" ] && [ "$(show MainPID)" = 0 ]; }"#,
        )
    }

    /// Whether the unit runs, or an earlier run has blocked it.
    pub(super) fn is_meant_to_run(&self) -> Outcome<bool> {
        self.test(&[], r#"[ -e "$block" ] || ! show ActiveState | grep -qx -e inactive -e failed"#)
    }

    pub(super) fn block(&self) -> Outcome {
        self.run(include_str!("member_host/block.sh")).map(drop)
    }

    pub(super) fn stop(&self) -> Outcome {
        self.run(include_str!("member_host/stop.sh")).map(drop)
    }

    pub(super) fn swap(&self, record: &SwitchRecord) -> Outcome {
        let aside = self.aside(record.target.other(), &record.stamp);
        self.run_with(&[("aside", &aside)], include_str!("member_host/swap.sh")).map(drop)
    }

    pub(super) fn unswap(&self, record: &SwitchRecord) -> Outcome {
        let aside = self.aside(record.target.other(), &record.stamp);
        let old_file = if record.target == Store::EtcdRs { "snap/db" } else { "state" };
        self.run_with(&[("aside", &aside), ("old_file", old_file)], include_str!("member_host/unswap.sh"))
            .map(drop)
    }

    /// Our drop-in as a switch writes it. Its text tells later whether the operator has edited it.
    fn original_drop_in(&self) -> String {
        format!(
            "# The binary of etcd-rs runs in place of etcd's. This command overrides that of the unit, so change flags here.\n\
             # etcd cannot read the data, so go back with `etcd-rs-utl switch-to-etcd` instead of removing this file.\n\
             [Service]\nExecStart=\nExecStart={}",
            self.unit.command
        )
    }

    /// The text of [`FLAGS_DROP_IN`] for this text of [`DROP_IN`], if the operator has edited that.
    pub(super) fn flags_for_etcd(&self, ours: &str) -> Option<String> {
        let [etcd, etcd_rs] = &self.unit.binaries;
        (!ours.is_empty() && ours != self.original_drop_in()).then(|| with_other_binary(ours, etcd_rs, etcd))
    }

    /// Selects the binary of a store, and lets the unit start. The operator's edits of the drop-in go to either store.
    pub(super) fn unblock(&self, store: Store, record: &SwitchRecord) -> Outcome {
        let read = |file| {
            self.run(&format!(r#"[ ! -e "${file}" ] || cat "${file}""#))
                .map(|text| text.trim_end().to_owned())
        };
        let (ours, edited, [etcd, etcd_rs]) = (read("binary")?, read("edited")?, &self.unit.binaries);
        let write = r#"write "$binary" "$text""#;
        let (selection, text) = match (store, self.flags_for_etcd(&ours)) {
            (Store::EtcdRs, _) if !ours.is_empty() => ("", String::new()),
            (Store::EtcdRs, _) if edited.is_empty() => (write, self.original_drop_in()),
            (Store::EtcdRs, _) => (write, with_other_binary(&edited, etcd, etcd_rs)),
            (Store::Etcd, None) => (r#"rm -f "$binary""#, String::new()),
            (Store::Etcd, Some(flags)) => {
                report(format!(
                    "{}: your flags are now in {FLAGS_DROP_IN}, beside the unit",
                    self.host.name()
                ));
                (r#"write "$edited" "$text"; rm "$binary""#, flags)
            }
        };
        let old = self.aside(Store::Etcd, &record.etcd_stamp);
        let script = [selection, include_str!("member_host/unblock.sh")].join("\n");
        self.run_with(&[("old", &old), ("text", &text)], &script).map(drop)
    }

    /// Starts the unit unless it runs.
    pub(super) fn start(&self) -> Outcome {
        self.run(r#"systemctl reset-failed "$unit" 2>/dev/null || true; systemctl start --no-block "$unit""#)
            .map(drop)
    }

    /// The member needs a majority, so the wait also ends if one of `all` has ended.
    pub(super) fn wait_until_healthy(
        &self,
        waits: Waits<'_>,
        parsed: &Parsed,
        store: Store,
        all: &[Self],
    ) -> Outcome {
        let healthy = waits.poll(self.host.name(), || {
            for member in all {
                let state = member.run(r#"echo "$(show SubState) $(show MainPID) $(show Job)""#)?;
                if matches!(state.split_whitespace().collect::<Vec<_>>()[..], ["auto-restart", ..] | [_, "0"])
                {
                    return Err(member
                        .host
                        .failure_with_log(&member.unit.name, &format!("{store} has ended")));
                }
            }
            Ok(check(self.host, parsed, Some(&self.facts))?.and_then(|found| {
                let is_store = found.is_etcd_rs == (store == Store::EtcdRs);
                let first = found.findings.first().map(|finding| finding.lines()).unwrap_or_default();
                if found.is_healthy && is_store { Ok(()) } else { Err(first) }
            }))
        })?;
        healthy.map_err(|reason| {
            self.host.failure_with_log(&self.unit.name, &format!("{store} does not serve: {reason}"))
        })
    }

    pub(super) fn running_dependents(&self) -> Outcome<Vec<String>> {
        let names = self.run(
            r#"for name in $(show RequiredBy) $(show ConsistsOf) $(show BoundBy); do
                case $name in *.service) ! systemctl is-active --quiet "$name" || printf '%s\n' "$name" ;; esac
            done"#,
        )?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    pub(super) fn start_dependents(&self) -> Outcome {
        let start = |unit: &String| {
            self.host.run(&format!("systemctl start --no-block {} || true", shell_word(unit)))
        };
        self.unit.dependents.iter().try_for_each(|unit| start(unit).map(drop))
    }
}

/// A drop-in without its comments, and with another binary in its command.
fn with_other_binary(drop_in: &str, old: &str, new: &str) -> String {
    let lines = drop_in.lines().filter(|line| !line.starts_with('#'));
    let replaced = |line: &str| {
        if line.starts_with("ExecStart=") { line.replacen(old, new, 1) } else { line.to_owned() }
    };
    lines.map(replaced).collect::<Vec<_>>().join("\n")
}
