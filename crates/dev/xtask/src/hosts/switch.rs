//! The switch from etcd and back, by the steps of docs/migration.md, on three kinds of installation.
//!
//! The clusters have mTLS and users. A writer, a watcher and a lock of etcd's own client run all the time, and each host has
//! a unit that requires etcd's.

use super::commands::{contains, equal, eventually, run, step};
use super::host::Host;
use super::units::{install, property};
use super::workstation::Workstation;

const HOSTS: &str = "10.0.0.1 10.0.0.2 db3.example.com";
const KILL: &str = "kill -KILL $run";

/// Resumes as an application does, because a stopping etcd 3.4 may cancel the watch.
const WATCHER: &str = r#"cd /root; . writer/env; touch events
while sleep 0.2; do
    revision=$(grep '^"ModRevision"' events | tail -n 1 | cut -d' ' -f3)
    /srv/etcd/etcdctl watch w/ --prefix --rev=$((revision + 1)) --write-out=fields >>events
done"#;

/// Prepares each host. The scripts below get `$name`, `$ip` and `$cluster`.
const COMMON: &str = r#"
cluster=node1=https://10.0.0.1:2380,node2=https://10.0.0.2:2380,node3=https://10.0.0.3:2380
printf '[Unit]\nRequires=etcd.service\nAfter=etcd.service\n[Service]\nExecStart=/usr/bin/sleep infinity
[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/app.service
"#;

const DEBIAN: &str = r#"
dpkg --install /srv/debian/*.deb
systemctl stop etcd && mv /var/lib/etcd/default /root/
cat >/etc/default/etcd <<END
DAEMON_ARGS="--proxy=off --logger=capnslog"
ETCD_NAME="$name"
ETCD_INITIAL_CLUSTER="$cluster"
ETCD_LISTEN_CLIENT_URLS="https://0.0.0.0:2379"
ETCD_ADVERTISE_CLIENT_URLS="https://$ip:2379"
ETCD_LISTEN_PEER_URLS="https://$ip:2380"
ETCD_INITIAL_ADVERTISE_PEER_URLS="https://$ip:2380"
ETCD_CERT_FILE=/etc/etcd/server.crt
ETCD_KEY_FILE=/etc/etcd/server.key
ETCD_TRUSTED_CA_FILE=/etc/etcd/ca.crt
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE=/etc/etcd/peer.crt
ETCD_PEER_KEY_FILE=/etc/etcd/peer.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/peer-ca.crt
END"#;

/// Its data directory is a mount point.
const HAND_WRITTEN: &str = r#"
for package in /srv/debian/*.deb; do dpkg-deb --extract $package unpacked; done
cp unpacked/usr/bin/* /usr/local/bin/
mkdir -p /disk /data && echo '/disk /data none bind' >>/etc/fstab && mount /data
printf 'NAME=%s\nIP=%s\nTLS=/etc/etcd\n' $name $ip >/etc/etcd.env
cat >/etc/systemd/system/etcd.service <<END
[Service]
EnvironmentFile=/etc/etcd.env
ExecStart=/usr/local/bin/etcd --name \${NAME} --data-dir /data \\
  --initial-cluster $cluster --initial-cluster-token=site \\
  --listen-client-urls https://\${IP}:2379,http://127.0.0.1:2379 --advertise-client-urls https://\${IP}:2379 \\
  --listen-peer-urls https://\${IP}:2380 --initial-advertise-peer-urls https://\${IP}:2380 \\
  --cert-file \${TLS}/server.crt --key-file \${TLS}/server.key --trusted-ca-file \${TLS}/ca.crt --client-cert-auth \\
  --peer-cert-file \${TLS}/peer.crt --peer-key-file \${TLS}/peer.key --peer-trusted-ca-file \${TLS}/peer-ca.crt
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
END"#;

/// The file overrides the unit's variable.
const YAML: &str = r#"
cp /srv/etcd/* /usr/local/bin/
cat >/etc/etcd/etcd.yml <<END
name: $name
data-dir: /var/lib/etcd
initial-cluster: $cluster
listen-client-urls: https://$ip:2379
advertise-client-urls: https://$ip:2379
listen-peer-urls: https://$ip:2380
initial-advertise-peer-urls: https://$ip:2380
client-transport-security: {cert-file: /etc/etcd/server.crt, key-file: /etc/etcd/server.key, trusted-ca-file: /etc/etcd/ca.crt, client-cert-auth: true}
peer-transport-security: {cert-file: /etc/etcd/peer.crt, key-file: /etc/etcd/peer.key, trusted-ca-file: /etc/etcd/peer-ca.crt}
END
cat >/etc/systemd/system/etcd.service <<END
[Service]
Type=notify
User=etcd
StateDirectory=etcd
StateDirectoryMode=0700
ProtectSystem=strict
ProtectHome=true
Environment=ETCD_DATA_DIR=/nonexistent
ExecStart=/usr/local/bin/etcd --config-file /etc/etcd/etcd.yml
Restart=on-failure
[Install]
WantedBy=multi-user.target
END"#;

struct Site {
    workstation: Workstation,
    hosts: Vec<Host>,
    runs_etcd: bool,
    /// The lock's key, with its revision and its lease.
    lock: String,
}

type Trial = fn(&mut Site) -> Result<(), String>;

pub(super) fn test() -> Result<(), String> {
    let kinds: [(&str, &str, Trial); 3] = [
        ("Debian's package", DEBIAN, Site::interrupt_each_step),
        ("a hand-written unit", HAND_WRITTEN, Site::switch_large_store),
        ("a YAML file", YAML, |site| {
            site.refuse().and_then(|()| site.switch()).and_then(|()| site.interrupt_each_step())
        }),
    ];
    for (kind, script, trial) in kinds {
        let mut site = step(&format!("switch: start etcd with {kind}"), || Site::create(script))?;
        step("switch: there and back, with a boot after each", || {
            (0..2).try_for_each(|_| site.switch_and_boot())
        })?;
        step("switch: under faults", || trial(&mut site))?;
        site.hosts.into_iter().chain([site.workstation.host]).try_for_each(Host::remove)?;
    }
    Ok(())
}

impl Site {
    fn create(script: &str) -> Result<Self, String> {
        let workstation = Workstation::create()?;
        install(&workstation.host, "new")?;
        workstation.shell("systemctl disable --now etcd-rs")?;
        // Only the certificates are used.
        workstation.utl("init prod node1=10.0.0.1 node2=10.0.0.2 node3=10.0.0.3")?;
        let hosts = (1..=3).map(|number| workstation.boot(number)).collect::<Result<Vec<_>, _>>()?;
        for host in &hosts {
            let name = host.name.replace("host", "node");
            let prod = workstation.host.path("/root/prod");
            run(&format!("cp --recursive {prod}/{name} {}", host.path("/etc/etcd")))?;
            let start = "id etcd || useradd --system etcd; chown -R etcd: /etc/etcd; chmod 700 /etc/etcd
                systemctl daemon-reload; systemctl enable --now --no-block etcd app";
            host.write("/root/etcd.sh", format!("name={name} ip={}{COMMON}{script}\n{start}", host.address))?;
            host.run("sh -e etcd.sh")?;
            install(host, "new")?;
        }
        workstation.ctl("user add root:secret")?;
        workstation.ctl("auth enable")?;
        workstation.start_writer()?;
        workstation.host.write("/root/watch", WATCHER)?;
        workstation.shell(
            "systemd-run bash /root/watch
            systemd-run bash -c '. /root/writer/env; exec /srv/etcd/etcdctl lock --ttl=600 lock sleep infinity'",
        )?;
        let mut site = Self { workstation, hosts, runs_etcd: true, lock: String::new() };
        site.lock = eventually(|| site.read_lock().and_then(|lock| contains(&lock, "Lease").map(|()| lock)))?;
        site.expect_service().map(|()| site)
    }

    /// Switches to the other store. The dependent units keep their processes, and the switch to etcd-rs keeps the IDs.
    fn switch(&mut self) -> Result<(), String> {
        let apps = || {
            self.hosts.iter().map(|host| property(host, "app", "InvocationID")).collect::<Result<String, _>>()
        };
        let apps_before = apps()?;
        let members = self.workstation.ctl("member list")?;
        self.workstation.utl(&command_line(!self.runs_etcd))?;
        equal("the list of dependent processes", &apps()?, &apps_before)?;
        if self.runs_etcd {
            equal("the list of members", &self.workstation.ctl("member list")?, &members)?;
        }
        self.runs_etcd = !self.runs_etcd;
        self.expect_service()
    }

    fn switch_and_boot(&mut self) -> Result<(), String> {
        self.switch()?;
        if !self.runs_etcd {
            // Regression: the package's unit waited for the member's port, to serve an empty store.
            self.hosts[0].run("systemctl restart etcd-rs")?;
            expect_state(&self.hosts[0], "etcd-rs", "dead")?;
        }
        self.boot()?;
        self.expect_service()
    }

    fn boot(&mut self) -> Result<(), String> {
        self.hosts.iter_mut().try_for_each(Host::reboot)
    }

    /// After each interruption and a boot, the printed command first brings the old store back. Then a repeat finishes.
    fn interrupt_each_step(&mut self) -> Result<(), String> {
        // A switch restarts three members, and a rollback restarts them twice.
        for (restart, finishes) in (1..=6).flat_map(|number| [(number, false), (number, true)]) {
            let command = command_line(!self.runs_etcd);
            let number = if self.runs_etcd { restart.min(3) } else { restart };
            if !self.workstation.interrupt(&command, number, KILL)? {
                return Err(format!("`{command}` has no step {number}"));
            }
            // The lock shows that the last request has ended.
            self.hosts
                .iter()
                .try_for_each(|host| host.run("flock /run/etcd-rs-deploy/lock true").map(drop))?;
            self.boot()?;
            self.runs_etcd ^= finishes;
            // If all members have their drop-in, they may convert their data at any step of the command.
            let command = command_line(self.runs_etcd);
            if let Err(error) = self.workstation.utl(&command) {
                contains(&error.to_lowercase(), "repeat the command")?;
                self.workstation.utl(&command)?;
            }
            self.expect_service()?;
        }
        Ok(())
    }

    /// Prints the pause for 100 MB.
    #[expect(clippy::print_stderr, reason = "the pause is a result of the test")]
    fn switch_large_store(&mut self) -> Result<(), String> {
        self.workstation.as_client(
            "root",
            "for key in $(seq 100); do head -c 750000 /dev/urandom | base64 -w0 | etcd-rs-ctl put large/$key --command-timeout=1m; done",
        )?;
        for _ in 0..2 {
            self.workstation.shell(": >times")?;
            self.switch()?;
            let pause = self.workstation.shell("awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { print most }' times")?;
            eprint!("(writes paused for {pause} s) ");
        }
        self.switch()?;

        // Regression: the rollback dropped the flags that the operator had added to the drop-in.
        self.hosts[0].run(
            "sed -i s/--name/--max-txn-ops=99\\x20--name/ /etc/systemd/system/etcd.service.d/zz-etcd-rs.conf",
        )?;
        (0..2).try_for_each(|_| {
            self.switch()?;
            let pid = property(&self.hosts[0], "etcd", "MainPID")?;
            self.hosts[0].run(&format!("grep max-txn-ops=99 /proc/{pid}/cmdline")).map(drop)
        })
    }

    /// The check names what would stop the member, and nothing changes.
    fn refuse(&self) -> Result<(), String> {
        let host = &self.hosts[1];
        let command = command_line(false);
        contains(
            &host.run("etcd-rs-utl migrate-from-etcd --check")?,
            "these units need etcd.service: app.service",
        )?;
        self.workstation.expect_failure("switch-from-etcd --yes 10.0.0.1 10.0.0.2", "missing: node3=")?;
        for (harm, repair, reason) in [
            ("chmod 0 /etc/etcd/ca.crt", "chmod 644 /etc/etcd/ca.crt", "/etc/etcd/ca.crt"),
            ("systemctl enable etcd-rs", "systemctl disable etcd-rs", "etcd-rs.service is enabled"),
            (
                "mv /usr/local/bin/etcdutl /root/",
                "mv /root/etcdutl /usr/local/bin/",
                "a rollback needs the etcdutl",
            ),
        ] {
            host.run(harm)?;
            self.workstation.expect_failure(&command, reason)?;
            host.run(repair)?;
        }
        self.expect_service()
    }

    fn read_lock(&self) -> Result<String, String> {
        self.workstation.ctl("get lock/ --prefix --write-out=fields | grep -E 'Key|CreateRevision|Lease'")
    }

    /// Checks the binary, the dependent units, the users, all writes, each event and the lock.
    fn expect_service(&self) -> Result<(), String> {
        let workstation = &self.workstation;
        workstation.expect_all_writes()?;
        for host in &self.hosts {
            eventually(|| expect_state(host, "etcd", "running"))?;
            eventually(|| expect_state(host, "app", "running"))?;
            let binary = host.run(&format!("readlink /proc/{}/exe", property(host, "etcd", "MainPID")?))?;
            equal(
                "the binary",
                binary.rsplit('/').next().unwrap_or_default(),
                if self.runs_etcd { "etcd" } else { "etcd-rs" },
            )?;
            expect_state(host, "etcd-rs", "dead")?;
        }
        contains(&workstation.ctl("user list")?, "root")?;
        workstation.ctl("get w/ --prefix --keys-only | grep . >stored")?;
        eventually(|| {
            workstation
                .shell("grep -o 'w/[0-9]*' events >seen; head -n $(wc -l <stored) seen | sort | cmp - stored")
        })?;
        equal("the lock", &self.read_lock()?, &self.lock)
    }
}

fn command_line(to_etcd: bool) -> String {
    format!("switch-{}-etcd --yes {HOSTS}", if to_etcd { "to" } else { "from" })
}

fn expect_state(host: &Host, unit: &str, state: &str) -> Result<(), String> {
    equal(&format!("the state of {unit} on {}", host.name), &property(host, unit, "SubState")?, state)
}
