//! The life of a cluster on three hosts with the Debian package, by the steps of the documentation.

use super::bucket;
use super::commands::{contains, equal, eventually, run, step};
use super::host::Host;

const SETTINGS: &str = "/etc/etcd-rs/etcd-rs.env";
const KEY: &str = "/etc/etcd-rs/backup.key";
const BACKUP: &str = "s3://backups/units";
const LOGIN: &str = "root:secret";

pub(super) fn test() -> Result<(), String> {
    let mut hosts =
        step("units: boot three hosts", || Ok([Host::create(1)?, Host::create(2)?, Host::create(3)?]))?;
    step("units: install and purge the package", || install_and_purge(&hosts[0]))?;
    step("units: found a cluster of the old release", || found_cluster(&hosts))?;
    step("units: restore with the old release, and leave the request in place", || use_request(&hosts))?;
    step("units: upgrade one host after another", || upgrade(&hosts))?;
    step("units: boot without a quorum, and catch up", || boot_without_quorum(&mut hosts))?;
    step("units: restart a killed member", || kill_member(&hosts[1]))?;
    step("units: replace a lost disk", || lose_one_disk(&hosts))?;
    let (revision, request) = step("units: wait after the loss of all disks", || lose_all_disks(&hosts))?;
    step("units: restore the backup", || restore(&hosts, &request, "yellow", revision))?;
    step("units: restore an earlier point on old and empty disks", || restore_earlier_point(&hosts))?;
    step("units: restart without a second restore", || restart_all(&hosts))?;
    step("units: leave a removed member stopped", || remove_member(&mut hosts))?;
    hosts.into_iter().try_for_each(Host::remove)
}

fn install_and_purge(host: &Host) -> Result<(), String> {
    install(host, "new")?;
    expect_property(host, "ActiveState", "inactive")?;
    host.run("systemctl enable --now etcd-rs")?;
    host.run("etcd-rs-ctl put color red")?;
    host.run("apt-get purge --yes etcd-rs")?;
    expect_property(host, "ActiveState", "inactive")?;
    host.run("test -d /var/lib/etcd-rs/node1/member/state")?;
    host.run("rm --recursive /var/lib/etcd-rs").map(drop)
}

/// The cluster has TLS between its members, a password, and a backup on the first host.
fn found_cluster(hosts: &[Host; 3]) -> Result<(), String> {
    let first = &hosts[0];
    let members = hosts.each_ref().map(|host| format!("{}={}", host.name, host.address)).join(" ");
    first.run(&format!("/srv/new/make-certs --cluster certs {members}"))?;
    for host in hosts {
        install(host, "old")?;
        host.run("systemctl stop etcd-rs")?;
        host.run("systemctl enable etcd-rs")?;
        run(&format!(
            "cp -r {}/{} {}",
            first.path("/root/certs"),
            host.name,
            host.path("/etc/etcd-rs/certs")
        ))?;
        host.run("chown --recursive etcd-rs /etc/etcd-rs/certs")?;
        host.write(SETTINGS, settings(host, hosts))?;
    }
    restart_together(hosts)?;
    first.run(&format!("etcd-rs-ctl user add {LOGIN}"))?;
    first.run("etcd-rs-ctl auth enable")?;

    first.run("etcd-rs-ctl backup new-key backup.key")?;
    for host in hosts {
        run(&format!("install --mode=640 {} {}", first.path("/root/backup.key"), host.path(KEY)))?;
        host.run(&format!("chgrp etcd-rs {KEY}"))?;
    }
    let endpoints = hosts.each_ref().map(|host| format!("{}:2379", host.address)).join(",");
    let backup = format!("BACKUP_LOCATION={BACKUP}\nETCDCTL_ENDPOINTS={endpoints}\nETCDCTL_USER={LOGIN}\n");
    first.write("/etc/etcd-rs/etcd-rs-backup.env", backup + &bucket::variables())?;
    first.run("systemctl enable --now etcd-rs-backup")?;
    save_color(first, "blue").map(drop)
}

fn settings(Host { name, address, .. }: &Host, hosts: &[Host; 3]) -> String {
    let cluster =
        hosts.each_ref().map(|host| format!("{}=https://{}:2380", host.name, host.address)).join(",");
    format!(
        "ETCD_NAME={name}\n\
         ETCD_DATA_DIR=/var/lib/etcd-rs/{name}\n\
         ETCD_AUTO_JOIN=true\n\
         ETCD_INITIAL_CLUSTER={cluster}\n\
         ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379\n\
         ETCD_ADVERTISE_CLIENT_URLS=http://{address}:2379\n\
         ETCD_LISTEN_PEER_URLS=https://{address}:2380\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{address}:2380\n\
         ETCD_PEER_CERT_FILE=/etc/etcd-rs/certs/peer.crt\n\
         ETCD_PEER_KEY_FILE=/etc/etcd-rs/certs/peer.key\n\
         ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd-rs/certs/peer-ca.crt\n"
    )
}

fn use_request(hosts: &[Host; 3]) -> Result<(), String> {
    let backup =
        format!("ETCD_BACKUP_LOCATION={BACKUP}\nETCD_BACKUP_KEY_FILE={KEY}\n{}", bucket::variables());
    hosts.iter().try_for_each(|host| add_settings(host, &backup))?;
    restore(hosts, "1", "blue", save_color(&hosts[0], "blue")?)?;
    save_color(&hosts[0], "blue").map(drop)
}

fn upgrade(hosts: &[Host; 3]) -> Result<(), String> {
    let members = ctl(&hosts[0], "member list")?;
    for host in hosts {
        install(host, "new")?;
        eventually(|| expect_property(host, "ActiveState", "active"))?;
        expect_installed_program(host, "etcd-rs")?;
        expect_color(host, "blue")?;
    }
    expect_installed_program(&hosts[0], "etcd-rs-backup")?;
    equal("the list of members", &ctl(&hosts[0], "member list")?, &members)
}

/// The boot ends only after systemd's usual limit for a start, so the member has outlived that limit.
fn boot_without_quorum([alone, other, _]: &mut [Host; 3]) -> Result<(), String> {
    alone.set_connected(false)?;
    alone.reboot()?;
    alone.run("systemctl is-active multi-user.target")?;
    expect_property(alone, "ActiveState", "activating")?;
    ctl(other, "put color green")?;
    alone.set_connected(true)?;
    alone.run("systemctl start etcd-rs")?;
    let local = ctl(alone, "get color --print-value-only --consistency=s")?;
    equal("the member's own value after its start", &local, "green")?;
    expect_property(alone, "NRestarts", "0")
}

fn kill_member(host: &Host) -> Result<(), String> {
    host.run(&format!("busybox kill -KILL {}", property(host, "etcd-rs", "MainPID")?))?;
    eventually(|| expect_property(host, "NRestarts", "1"))?;
    expect_color(host, "green")
}

fn lose_one_disk([other, _, host]: &[Host; 3]) -> Result<(), String> {
    let old_id = member_id(other, host)?;
    lose_disk(host)?;
    host.run("systemctl start etcd-rs")?;
    expect_color(host, "green")?;
    let members = ctl(other, "member list")?;
    if members.contains(&old_id) || members.lines().count() != 3 {
        return Err(format!("{old_id} was not replaced:\n{members}"));
    }
    Ok(())
}

/// Returns the last revision before the loss, and the request that the members log.
fn lose_all_disks(hosts: &[Host; 3]) -> Result<(u64, String), String> {
    let revision = save_color(&hosts[0], "yellow")?;
    hosts.iter().try_for_each(lose_disk)?;
    for host in hosts {
        host.run("systemctl start --no-block etcd-rs")?;
    }
    let mut request = String::new();
    for host in hosts {
        let journal = || {
            let invocation = property(host, "etcd-rs", "InvocationID")?;
            host.run(&format!("journalctl _SYSTEMD_INVOCATION_ID={invocation}"))
        };
        request = eventually(|| bucket::logged_request(&journal()?, "ETCD_RESTORE_REQUEST="))?;
        expect_property(host, "ActiveState", "activating")?;
    }
    Ok((revision, request))
}

/// Expects that the request brings `color` back, and that the backup then saves the value `white`.
fn restore(hosts: &[Host; 3], request: &str, color: &str, last_revision: u64) -> Result<(), String> {
    hosts.iter().try_for_each(|host| add_settings(host, &format!("ETCD_RESTORE_REQUEST={request}\n")))?;
    restart_together(hosts)?;
    for host in hosts {
        expect_color(host, color)?;
        let (Ok(response) | Err(response)) = host.run("etcd-rs-ctl get color");
        contains(&response, "user name is empty")?;
    }
    bucket::expect_raised(last_revision, save_color(&hosts[0], "white")?)
}

fn restore_earlier_point(hosts: &[Host; 3]) -> Result<(), String> {
    let time = run("date --utc +%FT%T.%NZ")?;
    let last_revision = save_color(&hosts[0], "wrong")?;
    lose_disk(&hosts[1])?;
    restore(hosts, &format!("3@{time}"), "white", last_revision)?;
    hosts[0].run("test -d /var/lib/etcd-rs/host1/member.before-restore-3").map(drop)
}

/// The request is still in the settings. A second restore would lose the write that the backup lacks.
fn restart_all(hosts: &[Host; 3]) -> Result<(), String> {
    hosts[0].run("systemctl stop etcd-rs-backup")?;
    ctl(&hosts[0], "put color black")?;
    restart_together(hosts)?;
    hosts.iter().try_for_each(|host| expect_color(host, "black"))
}

fn remove_member([other, _, host]: &mut [Host; 3]) -> Result<(), String> {
    ctl(other, &format!("member remove {}", member_id(other, host)?))?;
    eventually(|| expect_property(host, "ActiveState", "inactive"))?;
    host.reboot()?;
    // A unit that systemd is going to restart is `activating`.
    expect_property(host, "ActiveState", "failed")?;
    expect_property(host, "NRestarts", "0")?;
    contains(&host.run("systemctl status --full etcd-rs").err().unwrap_or_default(), "permanently removed")
}

pub(super) fn install(host: &Host, release: &str) -> Result<(), String> {
    host.run(&format!("apt-get install --yes /srv/{release}/etcd-rs.deb")).map(drop)
}

fn add_settings(host: &Host, lines: &str) -> Result<(), String> {
    host.run(&format!("chmod 600 {SETTINGS}"))?;
    host.write(SETTINGS, format!("{}\n{lines}", host.run(&format!("cat {SETTINGS}"))?))
}

fn restart_together(hosts: &[Host; 3]) -> Result<(), String> {
    for order in ["restart --no-block", "start"] {
        hosts.iter().try_for_each(|host| host.run(&format!("systemctl {order} etcd-rs")).map(drop))?;
    }
    Ok(())
}

fn lose_disk(host: &Host) -> Result<(), String> {
    host.run("systemctl stop etcd-rs")?;
    host.run("rm --recursive /var/lib/etcd-rs").map(drop)
}

/// Calls the host's member as root. An election may fail a call, so the call is repeated.
fn ctl(host: &Host, arguments: &str) -> Result<String, String> {
    eventually(|| host.run(&format!("etcd-rs-ctl --user={LOGIN} {arguments}")))
}

/// Writes the key, waits until the backup has it, and returns its revision.
fn save_color(host: &Host, color: &str) -> Result<u64, String> {
    bucket::wait_until_saved(host, BACKUP, &ctl(host, &format!("put color {color} --write-out=json"))?)
}

fn member_id(asked: &Host, host: &Host) -> Result<String, String> {
    let members = ctl(asked, "member list")?;
    let member =
        members.lines().filter_map(|line| line.split_once(',')).find(|(_, rest)| rest.contains(&host.name));
    member.map(|(id, _)| id.to_owned()).ok_or(format!("{} is no member:\n{members}", host.name))
}

pub(super) fn property(host: &Host, unit: &str, name: &str) -> Result<String, String> {
    host.run(&format!("systemctl show --value --property={name} {unit}"))
}

pub(super) fn expect_property(host: &Host, name: &str, value: &str) -> Result<(), String> {
    equal(&format!("{name} on {}", host.name), &property(host, "etcd-rs", name)?, value)
}

fn expect_color(host: &Host, color: &str) -> Result<(), String> {
    equal(&format!("the value on {}", host.name), &ctl(host, "get color --print-value-only")?, color)
}

/// The link of a process that outlived the upgrade would end with `(deleted)`.
fn expect_installed_program(host: &Host, unit: &str) -> Result<(), String> {
    let program = host.run(&format!("readlink /proc/{}/exe", property(host, unit, "MainPID")?))?;
    equal(&format!("the program of {unit}"), &program, "/usr/bin/etcd-rs")
}
