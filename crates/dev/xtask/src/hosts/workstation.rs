//! The administrator's host in docs/production.md, with its SSH access to the others, and a client that keeps writing.
//!
//! The hosts are as ordinary ones are: sudo needs a password, /tmp is `noexec`, the login prints banners, host 2 has fish as
//! its shell, and host 3 is behind a jump host.

use std::collections::BTreeSet;
use std::ops::Range;

use super::commands::{contains, eventually};
use super::host::Host;

const PASSWORD: &str = "pass word$'";
const SSH_CONFIG: &str = "Host db3.example.com\n  ProxyJump 10.0.0.5\n\
                          Host *\n  User admin\n  StrictHostKeyChecking accept-new\n";
/// Appends the number of each acknowledged put to a file, and its time to another.
const WRITER: &str = "cd /root
number=$(date +%s%N)
while sleep 0.2; do
    number=$((number + 1))
    (. writer/env && etcd-rs-ctl put w/$number '' --command-timeout=2s) && echo $number >>acknowledged && date +%s.%N >>times
done";

pub(super) struct Workstation {
    pub(super) host: Host,
    /// The places in the writer's file that a restore may have discarded.
    discarded: Vec<Range<usize>>,
}

impl Workstation {
    pub(super) fn create() -> Result<Self, String> {
        let workstation = Self { host: Host::create(5)?, discarded: Vec::new() };
        workstation.host.write("/root/password", format!("{PASSWORD}\n"))?;
        workstation.shell("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")?;
        workstation.host.write("/root/.ssh/config", SSH_CONFIG)?;
        workstation.admit(&workstation.host, 5).map(|()| workstation)
    }

    /// Boots a host that has no package yet.
    pub(super) fn boot(&self, number: u8) -> Result<Host, String> {
        let host = Host::create(number)?;
        self.admit(&host, number).map(|()| host)
    }

    fn admit(&self, host: &Host, number: u8) -> Result<(), String> {
        host.write("/etc/hosts", format!("127.0.0.1 localhost {}\n10.0.0.3 db3.example.com\n", host.name))?;
        host.write("/root/key", self.shell("cat .ssh/id_ed25519.pub")?)?;
        host.write("/root/login", format!("admin:{PASSWORD}\n"))?;
        let shell = if number == 2 { "fish" } else { "bash" };
        host.write(
            "/root/setup",
            format!(
                "ip address add fd00::{number}/64 dev eth0 nodad
                mount -t tmpfs -o noexec tmpfs /tmp
                useradd --create-home --groups sudo --shell /usr/bin/{shell} admin
                chpasswd <login
                install -D -m 644 key /home/admin/.ssh/authorized_keys
                echo 'printf Welcome' | tee /home/admin/.bashrc >/etc/fish/conf.d/welcome.fish
                echo 'Banner /etc/issue' >/etc/ssh/sshd_config.d/banner.conf
                [ {number} != 4 ] || echo 'admin ALL=NOPASSWD: ALL' >/etc/sudoers.d/admin
                systemctl restart ssh"
            ),
        )?;
        host.run("sh -e setup").map(drop)
    }

    pub(super) fn shell(&self, script: &str) -> Result<String, String> {
        self.host.write("/root/script", script)?;
        self.host.run("bash -eo pipefail script").map_err(|error| format!("{script}\n{error}"))
    }

    /// Runs a script that has sourced the file `env` of a client.
    pub(super) fn as_client(&self, client: &str, script: &str) -> Result<String, String> {
        self.shell(&format!(". prod/{client}/env\n{script}"))
    }

    /// An election may fail a call, so the call is repeated.
    pub(super) fn ctl(&self, arguments: &str) -> Result<String, String> {
        eventually(|| self.as_client("root", &format!("etcd-rs-ctl {arguments}")))
    }

    pub(super) fn utl(&self, arguments: &str) -> Result<String, String> {
        self.shell(&format!("etcd-rs-utl {arguments} <password"))
    }

    pub(super) fn expect_failure(&self, arguments: &str, reason: &str) -> Result<(), String> {
        match self.utl(arguments) {
            Ok(output) => Err(format!("`{arguments}` has succeeded:\n{output}")),
            Err(error) => contains(&error, reason),
        }
    }

    /// Runs `action` when a command has announced its Nth step on a host. `$run` is the command's process. Returns whether
    /// the command had that many steps.
    pub(super) fn interrupt(&self, arguments: &str, step: usize, action: &str) -> Result<bool, String> {
        let said = self.shell(&format!(
            "rm -f steps && mkfifo steps
            etcd-rs-utl {arguments} <password >steps &
            run=$! count=0
            while read -r line; do
                [[ $line =~ ^node.:\\ [a-z]+ing|^node.:\\ the|^Restored|^[A-Z][a-z]+ing\\ the\\ [udm]|:\\ restarting ]] || continue
                [ $((count += 1)) != {step} ] || {{ sleep 0.05; {action}; echo interrupted; exit; }}
            done <steps
            wait $run"
        ))?;
        Ok(said.ends_with("interrupted"))
    }

    /// Gives the writer a copy of root's directory, and starts it.
    pub(super) fn start_writer(&self) -> Result<(), String> {
        self.host.write("/root/write", WRITER)?;
        self.shell("touch acknowledged; cp -rT prod/root writer; systemd-run --unit=writer bash /root/write")
            .map(drop)
    }

    /// The number of acknowledged writes.
    pub(super) fn written(&self) -> Result<usize, String> {
        Ok(self.shell("cat acknowledged")?.lines().count())
    }

    /// Excuses the writes since this number, and the one in flight.
    pub(super) fn allow_loss(&mut self, since: usize) -> Result<(), String> {
        self.discarded.push(since..self.written()? + 1);
        Ok(())
    }

    /// Checks that the writer makes progress, and that the cluster has each write that no restore has discarded.
    pub(super) fn expect_all_writes(&self) -> Result<(), String> {
        let before = self.written()?;
        eventually(|| {
            (self.written()? > before + 1).then_some(()).ok_or_else(|| "the writer is stuck".to_owned())
        })?;
        let acknowledged = self.shell("cat acknowledged")?;
        let keys = self.ctl("get w/ --prefix --keys-only")?;
        let keys: BTreeSet<&str> = keys.lines().filter_map(|key| key.strip_prefix("w/")).collect();
        let is_excused = |place: &usize| self.discarded.iter().any(|range| range.contains(place));
        match acknowledged
            .lines()
            .enumerate()
            .find(|(place, number)| !keys.contains(number) && !is_excused(place))
        {
            Some((place, number)) => Err(format!("write {place} is lost: w/{number}")),
            None => Ok(()),
        }
    }
}
