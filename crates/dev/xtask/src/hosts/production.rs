//! The life of a cluster from `etcd-rs-utl init`, by the steps of docs/production.md. It begins with the last release.
//!
//! The members have an IPv4 address, an IPv6 address and a host name. A client writes all the time, and only a restore may
//! discard its writes.

use super::bucket;
use super::commands::{contains, equal, eventually, run, step};
use super::host::Host;
use super::units::{install, property};
use super::workstation::Workstation;

const BACKUP: &str = "s3://backups/production";
const MEMBERS: &str = "node1=10.0.0.1,fd00::1 node2=fd00::2,10.0.0.2 node3=db3.example.com,fd00::3";
const DEPLOY: &str = "deploy prod";
const WITH_PACKAGE: &str = "deploy prod --package /srv/new/etcd-rs.deb";
const KILL: &str = "kill -KILL $run || true";

/// The workstation, and the hosts of the members.
struct Site {
    workstation: Workstation,
    hosts: Vec<Host>,
}

type Step = fn(&mut Site) -> Result<(), String>;

pub(super) fn test() -> Result<(), String> {
    let mut site = step("init: boot four hosts", || {
        let workstation = Workstation::create()?;
        let hosts = (1..=3).map(|number| workstation.boot(number)).collect::<Result<_, _>>()?;
        Ok(Site { workstation, hosts })
    })?;
    let steps: [(&str, Step); 14] = [
        ("bootstrap with the last release", Site::bootstrap),
        ("change a setting before the upgrade", Site::convert),
        ("upgrade, interrupted at each step", Site::upgrade),
        ("change a setting, interrupted at each step", Site::interrupt_deploys),
        ("restore, interrupted at each step", Site::interrupt_restores),
        ("cancel a restore", Site::cancel_restore),
        ("stop at a bad setting, and at a stale copy", Site::refuse),
        ("lose a connection", Site::lose_connection),
        ("replace a leaked key, and renew the certificates", Site::renew),
        ("boot the host of the backup", Site::reboot),
        ("replace a lost host", Site::replace_host),
        ("add and remove a member", Site::add_member),
        ("rebuild a lost directory", Site::lose_directory),
        ("restore on new hosts", Site::lose_all_hosts),
    ];
    for (name, body) in steps {
        step(&format!("init: {name}"), || {
            body(&mut site).and_then(|()| site.workstation.expect_all_writes())
        })?;
    }
    step("init: bootstrap on bare hosts", || site.begin_anew())?;
    site.hosts.into_iter().chain([site.workstation.host]).try_for_each(Host::remove)
}

impl Site {
    /// Uses the script `install`, with edits and with the request of a rehearsal.
    fn bootstrap(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        self.hosts.iter().chain([&workstation.host]).try_for_each(|host| install(host, "old"))?;
        workstation.shell("systemctl disable --now etcd-rs")?;
        self.generate(BACKUP)?;
        workstation.shell(
            "echo ETCD_QUOTA_BACKEND_BYTES=3000000000 | tee -a prod/node?/etcd-rs.env
            echo ETCD_LOG_LEVEL=info >>prod/node1/etcd-rs.env
            sed -i s/7d/30d/ prod/node1/etcd-rs-backup.env",
        )?;
        self.install_by_hand()?;
        self.save("blue")?;
        workstation.shell("echo ETCD_RESTORE_REQUEST=1 | tee -a prod/node?/etcd-rs.env")?;
        self.install_by_hand()?;
        self.hosts.iter().try_for_each(|host| host.run("systemctl restart --no-block etcd-rs").map(drop))?;
        self.hosts.iter().try_for_each(|host| host.run("systemctl start etcd-rs").map(drop))?;
        workstation.start_writer()
    }

    fn generate(&self, backup: &str) -> Result<(), String> {
        self.workstation.utl(&format!("init prod {MEMBERS} --backup {backup}"))?;
        self.workstation.host.write("/root/prod/root/bucket.env", bucket::variables())
    }

    fn install_by_hand(&self) -> Result<(), String> {
        for host in &self.hosts {
            let name = host.name.replace("host", "node");
            let prod = self.workstation.host.path("/root/prod");
            run(&format!("cp --recursive --dereference {prod}/{name} {}", host.path("/root")))?;
            host.run(&format!("{name}/install"))?;
        }
        Ok(())
    }

    fn convert(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        install(&workstation.host, "new")?;
        workstation.shell("systemctl stop etcd-rs")?;
        let before = self.processes()?;
        workstation.utl(DEPLOY)?;
        equal("the list of processes", &self.processes()?, &before)?;
        workstation.shell(
            "grep 3000000000 prod/cluster.env; grep 30d prod/backup.env; sed -i /_REQUEST/d prod/cluster.env",
        )?;
        self.set_limit(100)?;
        workstation.utl(DEPLOY)?;
        self.expect_limit(100)
    }

    /// Each round changes between the two releases, and the last one upgrades.
    fn upgrade(&mut self) -> Result<(), String> {
        for (number, release) in (1..).zip(["new", "old"].iter().cycle()) {
            let command = format!("deploy prod --package /srv/{release}/etcd-rs.deb");
            let is_interrupted = self.workstation.interrupt(&command, number, KILL)?;
            self.workstation.utl(&command)?;
            for host in &self.hosts {
                let pid = property(host, "etcd-rs", "MainPID")?;
                host.run(&format!("test /proc/{pid}/exe -ef /usr/bin/etcd-rs"))?;
                let version = host.run(&format!("dpkg-deb --field /srv/{release}/etcd-rs.deb Version"))?;
                contains(&host.run("dpkg-query --show etcd-rs")?, &version)?;
            }
            if !is_interrupted {
                break;
            }
        }
        self.workstation.utl(WITH_PACKAGE)?;
        self.expect_limit(100).and_then(|()| self.expect_no_finding())
    }

    fn interrupt_deploys(&mut self) -> Result<(), String> {
        for number in 1.. {
            self.set_limit(100 + number)?;
            let is_interrupted = self.workstation.interrupt(DEPLOY, number, KILL)?;
            self.workstation.utl(DEPLOY)?;
            self.expect_limit(100 + number)?;
            if !is_interrupted {
                break;
            }
        }
        Ok(())
    }

    fn interrupt_restores(&mut self) -> Result<(), String> {
        for number in 1.. {
            let good = format!("good{number}");
            let written = self.workstation.written()?;
            self.save(&good)?;
            let command = format!("restore prod --yes --to-time {}", run("date --utc +%FT%T.%NZ")?);
            self.save("wrong")?;
            let is_interrupted = self.workstation.interrupt(&command, number, KILL)?;
            self.workstation.utl(&command)?;
            self.workstation.allow_loss(written)?;
            self.expect_color(&good)?;
            self.save("later")?;
            contains(&self.workstation.utl(&command)?, "Nothing to restore")?;
            self.expect_color("later")?;
            if !is_interrupted {
                break;
            }
        }
        Ok(())
    }

    fn cancel_restore(&mut self) -> Result<(), String> {
        let revision = self.save("wrong")?;
        self.save("kept")?;
        self.workstation.interrupt(&format!("restore prod --yes --to-revision {revision}"), 1, KILL)?;
        self.workstation.expect_failure(DEPLOY, "is pending")?;
        self.workstation.utl("restore prod --cancel")?;
        self.expect_color("kept")
    }

    fn refuse(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        workstation.shell("cp -r prod stale; echo ETCD_MAX_TXN_OPS=many >>prod/cluster.env")?;
        workstation.expect_failure(DEPLOY, "many")?;
        let armed = self.hosts.iter().filter(|host| host.run("grep many /etc/etcd-rs/etcd-rs.env").is_ok());
        equal("the number of hosts with the setting", &armed.count().to_string(), "1")?;
        self.set_limit(200)?;
        workstation.utl(DEPLOY)?;
        workstation.expect_failure("deploy stale --yes", "would undo them")?;
        let said = workstation.shell("echo wrong | etcd-rs-utl deploy prod 2>&1 || true")?;
        contains(&said, "sudo rejects the password")?;
        self.expect_limit(200)
    }

    /// The hosts see no end of the connections, so only their silence frees the locks.
    fn lose_connection(&mut self) -> Result<(), String> {
        self.set_limit(300)?;
        self.workstation.interrupt(
            DEPLOY,
            2,
            "kill -STOP $(cat /proc/$run/task/*/children); kill -KILL $run",
        )?;
        self.workstation.utl(DEPLOY)?;
        for host in &self.hosts {
            eventually(|| {
                equal("the rest of a run", &host.run("find /run/etcd-rs-deploy -name run.*")?, "")
            })?;
        }
        self.expect_limit(300)
    }

    fn renew(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        workstation.utl("init prod --client shop,shop2")?;
        workstation.shell("prod/root/grant shop shop/; prod/root/grant shop2 shop/")?;
        workstation.as_client("shop", "etcd-rs-ctl put shop/tea 4")?;
        workstation.ctl("user delete shop")?;
        contains(
            &workstation.as_client("shop", "etcd-rs-ctl get shop/tea 2>&1 || true")?,
            "permission denied",
        )?;
        let before = self.processes()?;
        workstation.utl("init prod --renew")?;
        workstation.utl(DEPLOY)?;
        self.hosts
            .iter()
            .try_for_each(|host| contains(&host.run("journalctl --unit=etcd-rs")?, "reloaded TLS files"))?;
        workstation.as_client("shop2", "etcd-rs-ctl get shop/tea")?;
        equal("the list of processes", &self.processes()?, &before)
    }

    fn reboot(&mut self) -> Result<(), String> {
        self.hosts[0].reboot()?;
        self.save("red").map(drop)
    }

    fn replace_host(&mut self) -> Result<(), String> {
        let before = self.workstation.ctl("member list")?;
        self.hosts.remove(1).remove()?;
        self.workstation.expect_failure("restore prod --yes", "A restore needs all hosts")?;
        self.hosts.insert(1, self.workstation.boot(2)?);
        self.workstation.expect_failure(DEPLOY, "lacks the etcd-rs package")?;
        self.workstation.utl(WITH_PACKAGE)?;
        let after = self.workstation.ctl("member list")?;
        let kept = after.lines().filter(|member| before.contains(member)).count();
        equal("the number of members, and of old ones", &format!("{} {kept}", after.lines().count()), "3 2")?;
        self.expect_no_finding()
    }

    fn add_member(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        let before = self.processes()?;
        let host = workstation.boot(4)?;
        workstation.utl("init prod node4=10.0.0.4,fd00::4")?;
        workstation.utl(WITH_PACKAGE)?;
        host.run("grep -x ETCD_QUOTA_BACKEND_BYTES=3000000000 /etc/etcd-rs/etcd-rs.env")?;
        workstation.ctl("member remove $(etcd-rs-ctl member list | grep ', node4,' | cut -d, -f1)")?;
        host.remove()?;
        workstation.shell("mv prod/node4 .")?;
        workstation.utl(DEPLOY)?;
        equal("the list of processes", &self.processes()?, &before)
    }

    fn lose_directory(&mut self) -> Result<(), String> {
        let workstation = &self.workstation;
        workstation.shell("mv prod lost; mkdir prod")?;
        for host in &self.hosts {
            let name = host.name.replace("host", "node");
            let prod = workstation.host.path("/root/prod");
            run(&format!("cp --recursive {} {prod}/{name}", host.path("/etc/etcd-rs")))?;
        }
        workstation.shell(
            "rm prod/node[23]/etcd-rs-backup.env
            etcd-rs-utl init new placeholder=localhost
            for file in prod/*/*ca.crt; do cat new/authorities/${file##*/} >>$file; done
            cp -r new/authorities prod/",
        )?;
        workstation.utl(&format!("init prod --backup {BACKUP}"))?;
        workstation.host.write("/root/prod/root/bucket.env", bucket::variables())?;
        workstation.utl(DEPLOY)?;
        self.expect_no_finding()
    }

    fn lose_all_hosts(&mut self) -> Result<(), String> {
        let written = self.workstation.written()?;
        self.save("last")?;
        self.replace_all_hosts()?;
        self.workstation.expect_failure(WITH_PACKAGE, "no member has data, but the backup has")?;
        self.workstation.utl("restore prod --yes")?;
        self.workstation.allow_loss(written)?;
        self.expect_color("last")
    }

    /// The five commands of the page.
    fn begin_anew(&mut self) -> Result<(), String> {
        self.workstation.shell("systemctl stop writer; mv prod earlier")?;
        self.replace_all_hosts()?;
        self.generate("s3://backups/second")?;
        self.workstation.utl(WITH_PACKAGE)?;
        self.expect_no_finding()
    }

    fn replace_all_hosts(&mut self) -> Result<(), String> {
        self.hosts.drain(..).try_for_each(Host::remove)?;
        self.hosts = (1..=3).map(|number| self.workstation.boot(number)).collect::<Result<_, _>>()?;
        Ok(())
    }

    fn set_limit(&self, limit: usize) -> Result<(), String> {
        let script = format!(
            "sed -i /MAX_TXN_OPS/d prod/cluster.env; echo ETCD_MAX_TXN_OPS={limit} >>prod/cluster.env"
        );
        self.workstation.shell(&script).map(drop)
    }

    fn expect_limit(&self, limit: usize) -> Result<(), String> {
        self.hosts.iter().try_for_each(|host| {
            let pid = property(host, "etcd-rs", "MainPID")?;
            host.run(&format!("grep -zx ETCD_MAX_TXN_OPS={limit} /proc/{pid}/environ")).map(drop)
        })
    }

    /// Identifies the running members.
    fn processes(&self) -> Result<String, String> {
        self.hosts.iter().map(|host| property(host, "etcd-rs", "InvocationID")).collect()
    }

    fn expect_color(&self, color: &str) -> Result<(), String> {
        equal("the value", &self.workstation.ctl("get color --print-value-only")?, color)
    }

    /// Writes the key, waits until the backup has it, and returns its revision.
    fn save(&self, color: &str) -> Result<u64, String> {
        let response = self.workstation.ctl(&format!("put color {color} --write-out=json"))?;
        bucket::wait_until_saved(&self.workstation.host, BACKUP, &response)
    }

    /// A busy machine and the test's restarts cause findings that pass, but advice would stay.
    fn expect_no_finding(&self) -> Result<(), String> {
        eventually(|| {
            let report =
                self.workstation.as_client("root", "etcd-rs-ctl check cluster --write-out=json || true")?;
            let json: serde_json::Value = serde_json::from_str(&report).map_err(|_| report.clone())?;
            let is_passing = |finding: &serde_json::Value| {
                ["elections", "reachability", "cpu"].iter().any(|check| finding["check"] == *check)
            };
            let is_fine = json["findings"].as_array().is_some_and(|findings| findings.iter().all(is_passing));
            if is_fine { contains(&json["passed"].to_string(), "backup") } else { Err(report) }
        })
    }
}
