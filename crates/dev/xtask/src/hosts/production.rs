//! The life of a cluster from `etcd-rs-utl init`, by the steps of docs/production.md.
//!
//! The members have an IPv4 address, an IPv6 address and a host name. The fourth host is the workstation, too.

use super::bucket;
use super::commands::{contains, equal, eventually, run, step};
use super::host::Host;
use super::units::{expect_property, install, property};

const BACKUP: &str = "s3://backups/production";

pub(super) fn test() -> Result<(), String> {
    let hosts =
        step("init: boot four hosts with the package", || Ok([boot(1)?, boot(2)?, boot(3)?, boot(4)?]))?;
    let [first, second, third, workstation] = hosts;
    let mut members = [first, second, third];
    step("init: replace the package's members by a cluster", || bootstrap(&workstation, &members))?;
    step("init: give an application a prefix", || add_application(&workstation))?;
    step("init: renew the certificates", || renew(&workstation, &members))?;
    step("init: restore an earlier point", || restore(&workstation, &members))?;
    step("init: boot the host of the backup", || {
        members[0].reboot().and_then(|()| save(&workstation, "red"))
    })?;
    let [first, second, third] = members;
    let second = step("init: replace a lost host", || replace(&workstation, second))?;
    step("init: add a member", || add_member(&workstation))?;
    [first, second, third, workstation].into_iter().try_for_each(Host::remove)
}

fn boot(number: u8) -> Result<Host, String> {
    let host = Host::create(number)?;
    host.run(&format!("ip address add fd00::{number}/64 dev eth0 nodad"))?;
    host.write("/etc/hosts", "127.0.0.1 localhost\n10.0.0.3 db3.example.com\nfd00::3 db3.example.com\n")?;
    install(&host, "new")?;
    // `init` must not need it.
    host.run("rm /usr/bin/openssl")?;
    eventually(|| host.run("etcd-rs-ctl endpoint health"))?;
    Ok(host)
}

fn bootstrap(workstation: &Host, members: &[Host; 3]) -> Result<(), String> {
    let addresses = "node1=10.0.0.1,fd00::1 node2=fd00::2,10.0.0.2 node3=db3.example.com";
    workstation.run(&format!("etcd-rs-utl init prod {addresses} --backup {BACKUP}"))?;
    workstation.write("/root/prod/root/bucket.env", bucket::variables())?;
    members.iter().try_for_each(|host| deploy(workstation, host))?;
    contains(&ctl(workstation, "auth status")?, "true")?;
    members[0].run("test -d /var/lib/etcd-rs/node1/member")?;
    workstation.run("busybox wget -O - http://db3.example.com:2381/readyz")?;
    save(workstation, "blue")?;
    expect_no_finding(workstation)
}

fn add_application(workstation: &Host) -> Result<(), String> {
    workstation.run("etcd-rs-utl init prod --client shop")?;
    workstation.run("prod/root/grant shop shop/")?;
    shell(workstation, "shop", "etcd-rs-ctl put shop/tea 4")?;
    let (Ok(response) | Err(response)) = shell(workstation, "shop", "etcd-rs-ctl get color");
    contains(&response, "permission denied")
}

fn renew(workstation: &Host, members: &[Host; 3]) -> Result<(), String> {
    let processes = || {
        let units = members.iter().map(|host| (host, "etcd-rs")).chain([(&members[0], "etcd-rs-backup")]);
        units.map(|(host, unit)| property(host, unit, "InvocationID")).collect::<Result<String, _>>()
    };
    let before = processes()?;
    workstation.run("etcd-rs-utl init prod --renew")?;
    for host in members {
        deploy(workstation, host)?;
        eventually(|| {
            ctl(workstation, "endpoint health")?;
            contains(&host.run("journalctl --unit=etcd-rs")?, "reloaded TLS files")
        })?;
    }
    save(workstation, "green")?;
    equal("the list of processes", &processes()?, &before)
}

fn restore(workstation: &Host, members: &[Host; 3]) -> Result<(), String> {
    let time = run("date --utc +%FT%T.%NZ")?;
    save(workstation, "wrong")?;
    shell(workstation, "root", &format!("echo ETCD_RESTORE_REQUEST=1@{time} | tee -a prod/*/etcd-rs.env"))?;
    members.iter().try_for_each(|host| deploy(workstation, host))?;
    members.iter().try_for_each(|host| host.run("systemctl start etcd-rs").map(drop))?;
    equal("the restored value", &ctl(workstation, "get color --print-value-only")?, "green")
}

fn replace(workstation: &Host, lost: Host) -> Result<Host, String> {
    let before = ctl(workstation, "member list")?;
    lost.remove()?;
    let host = boot(2)?;
    deploy(workstation, &host)?;
    eventually(|| expect_property(&host, "ActiveState", "active"))?;
    let after = ctl(workstation, "member list")?;
    let kept = after.lines().filter(|member| before.contains(member)).count();
    equal("the number of members, and of old ones", &format!("{} {kept}", after.lines().count()), "3 2")?;
    expect_no_finding(workstation).map(|()| host)
}

fn add_member(workstation: &Host) -> Result<(), String> {
    workstation.run("etcd-rs-utl init prod node4=10.0.0.4,fd00::4")?;
    deploy(workstation, workstation)?;
    eventually(|| expect_property(workstation, "ActiveState", "active"))?;
    let own =
        "ETCDCTL_ENDPOINTS=https://10.0.0.4:2379 etcd-rs-ctl get color --print-value-only --consistency=s";
    equal("the new member's own value", &shell(workstation, "root", own)?, "red")
}

/// Copies the directory of a host's member as `scp -r` does, and installs it.
fn deploy(workstation: &Host, host: &Host) -> Result<(), String> {
    let name = host.name.replace("host", "node");
    run(&format!(
        "cp --recursive --dereference {}/{name} {}",
        workstation.path("/root/prod"),
        host.path("/root")
    ))?;
    host.run(&format!("{name}/install"))?;
    host.run(&format!("rm --recursive {name}")).map(drop)
}

/// Runs a line in a shell that has sourced the file `env` of a client.
fn shell(workstation: &Host, client: &str, line: &str) -> Result<String, String> {
    workstation.write("/root/line", format!(". prod/{client}/env\n{line}\n"))?;
    workstation.run("sh line").map_err(|error| format!("{line}\n{error}"))
}

/// An election may fail a call, so the call is repeated.
fn ctl(workstation: &Host, arguments: &str) -> Result<String, String> {
    eventually(|| shell(workstation, "root", &format!("etcd-rs-ctl {arguments}")))
}

/// Writes the key, and waits until the backup has it.
fn save(workstation: &Host, color: &str) -> Result<(), String> {
    let response = ctl(workstation, &format!("put color {color} --write-out=json"))?;
    bucket::wait_until_saved(workstation, BACKUP, &response).map(drop)
}

/// A busy machine causes findings that pass, but advice would stay.
fn expect_no_finding(workstation: &Host) -> Result<(), String> {
    eventually(|| contains(&ctl(workstation, "check cluster --write-out=json")?, r#""findings":[]"#))
}
