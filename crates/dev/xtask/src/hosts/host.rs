//! A Debian system with its own systemd. Host N has the name `hostN` and the address 10.0.0.N.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Child;

use super::cgroup::{Cgroup, Hierarchy};
use super::commands::{PATIENCE, command, eventually, require_first_process, run};
use crate::dist::{list, write};

/// The address of the sandbox itself on the hosts' network.
pub(super) const SANDBOX_ADDRESS: &str = "10.0.0.254";

/// These units would manage the kernel or the console, which a host does not own.
const MASKED: &str = "systemd-sysctl.service systemd-modules-load.service systemd-binfmt.service modprobe@.service \
                      systemd-journald-audit.socket sys-kernel-config.mount sys-kernel-debug.mount \
                      sys-kernel-tracing.mount getty.target timers.target";

pub(super) fn create_network() -> Result<(), String> {
    // `ip netns` keeps its names there.
    run("mount --no-mtab --types tmpfs tmpfs /run")?;
    run("ip link set lo up")?;
    run("ip link add name lan up type bridge")?;
    run(&format!("ip address add {SANDBOX_ADDRESS}/24 dev lan")).map(drop)
}

pub(super) struct Host {
    pub(super) name: String,
    pub(super) address: String,
    /// The parent of systemd. It ends with systemd, and holds the host's namespaces.
    unshare: Child,
}

impl Host {
    /// Installs and boots a host. It runs until [`remove`](Self::remove) or the end of the sandbox.
    pub(super) fn create(number: u8) -> Result<Self, String> {
        let name = format!("host{number}");
        let address = format!("10.0.0.{number}");
        let root = format!("hosts/{name}");
        run(&format!("mkdir --parents {root}"))?;
        run(&format!("tar --extract --numeric-owner --exclude=./dev/* --file input/debian.tar -C {root}"))?;
        run(&format!("chroot {root} systemctl --root=/ mask {MASKED}"))?;
        run(&format!("chroot {root} systemctl --root=/ disable containerd cni-dhcp"))?;
        for (file, content) in [
            ("hostname", format!("{name}\n")),
            ("hosts", format!("127.0.0.1 localhost\n{address} {name}\n")),
            ("machine-id", format!("{number:032x}\n")),
            ("resolv.conf", "nameserver 127.0.0.1\n".to_owned()),
        ] {
            write(&Path::new(&root).join("etc").join(file), content.as_bytes())?;
        }
        run(&format!("ip netns add {name}"))?;
        run(&format!("ip link add name {name} up master lan type veth peer name eth0 netns {name}"))?;
        run(&format!("ip -netns {name} address add {address}/24 dev eth0"))?;
        // With another MAC address, the neighbours would reach the successor of a host only after up to a minute.
        run(&format!("ip -netns {name} link set eth0 address 02:00:00:00:00:{number:02x} up"))?;
        let mut host = Self { unshare: start(&name)?, name, address };
        host.wait_for_boot()?;
        Ok(host)
    }

    /// Shuts the host down in order, and waits for the end of its next boot.
    pub(super) fn reboot(&mut self) -> Result<(), String> {
        // The shutdown may end the command.
        let order = self.run("systemctl start --no-block poweroff.target");
        eventually(|| if self.has_ended() { Ok(()) } else { Err(format!("no shutdown after {order:?}")) })?;
        Cgroup::named(&self.name)?.remove()?;
        self.unshare = start(&self.name)?;
        self.wait_for_boot()
    }

    pub(super) fn remove(mut self) -> Result<(), String> {
        self.unshare.kill().and_then(|()| self.unshare.wait()).map_err(|error| error.to_string())?;
        Cgroup::named(&self.name)?.remove()?;
        // A later host may take the name.
        run(&format!("ip link delete {}", self.name))?;
        run(&format!("ip netns delete {}", self.name))?;
        run(&format!("rm --recursive hosts/{}", self.name)).map(drop)
    }

    /// Plugs or unplugs the host's cable.
    pub(super) fn set_connected(&self, connected: bool) -> Result<(), String> {
        run(&format!("ip link set {} {}", self.name, if connected { "up" } else { "down" })).map(drop)
    }

    /// Runs a command line as the host's root. The line may begin with variables.
    pub(super) fn run(&self, line: &str) -> Result<String, String> {
        let pid = self.unshare.id();
        let seconds = PATIENCE.as_secs();
        let output = command(&format!(
            "nsenter --target {pid} --mount --net --ipc --uts --cgroup --pid=/proc/{pid}/ns/pid_for_children \
             timeout {seconds} env --chdir=/root HOME=/root PATH=/usr/sbin:/usr/bin:/srv/bin {line}"
        ))
        .output()
        .map_err(|error| format!("nsenter: {error}"))?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if !output.status.success() {
            return Err(format!("{}: {line}: {}\n{stdout}{stderr}", self.name, output.status));
        }
        Ok(stdout.trim().to_owned())
    }

    /// The place of a host's file in the sandbox.
    pub(super) fn path(&self, path: &str) -> String {
        format!("hosts/{}{path}", self.name)
    }

    pub(super) fn write(&self, path: &str, content: impl AsRef<[u8]>) -> Result<(), String> {
        write(Path::new(&self.path(path)), content.as_ref())
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.unshare.try_wait(), Ok(None))
    }

    fn wait_for_boot(&mut self) -> Result<(), String> {
        // A command must not enter the host before the host has its own root directory.
        let socket = format!("test -S /proc/{}/root/run/systemd/private", self.unshare.id());
        eventually(|| {
            if self.has_ended() {
                return Ok(Err(format!("{} has ended during its boot", self.name)));
            }
            run(&socket)?;
            match &*self.run("systemctl show --value --property=SystemState")? {
                "running" | "degraded" => Ok(Ok(())),
                _ => Err(format!("the boot does not end:\n{}", self.run("systemctl list-jobs")?)),
            }
        })?
    }
}

fn start(name: &str) -> Result<Child, String> {
    let cgroup = Cgroup::named(name)?;
    cgroup.create(0)?;
    cgroup.spawn(&mut command(&format!(
        "nsenter --net=/run/netns/{name} unshare --mount --pid --ipc --uts --cgroup --kill-child \
         input/xtask hosts-init hosts/{name}"
    )))
}

/// Mounts what systemd expects of a container, enters the directory `root`, and becomes systemd.
pub(crate) fn init(root: &str) -> Result<(), String> {
    require_first_process()?;
    let mount = |source: &str, place: &str| run(&format!("mount --no-mtab --mkdir {source} {root}{place}"));
    mount(&format!("--bind {root}"), "/")?;
    mount("--bind input", "/srv")?;
    mount("-t proc proc", "/proc")?;
    mount("-t sysfs -o ro sysfs", "/sys")?;
    mount("-t tmpfs -o mode=755 tmpfs", "/sys/fs/cgroup")?;
    for hierarchy in Hierarchy::all()? {
        match &*hierarchy.controllers {
            "" => mount("-t cgroup2 cgroup2", &hierarchy.mount_point)?,
            controllers => mount(&format!("-t cgroup -o {controllers} cgroup"), &hierarchy.mount_point)?,
        };
    }
    mount("-t tmpfs -o mode=755 tmpfs", "/dev")?;
    mount("-t devpts -o ptmxmode=666 devpts", "/dev/pts")?;
    run(&format!("ln --symbolic pts/ptmx {root}/dev/ptmx"))?;
    // A user namespace cannot create devices.
    for device in ["/dev/full", "/dev/null", "/dev/random", "/dev/tty", "/dev/urandom", "/dev/zero"] {
        run(&format!("touch {root}{device}"))?;
        mount(&format!("--bind {device}"), device)?;
    }
    run(&format!("pivot_root {root} {root}/mnt"))?;
    std::env::set_current_dir("/").map_err(|error| error.to_string())?;
    run("umount --lazy /mnt")?;
    run("mount --make-rshared /")?;
    Err(format!("systemd: {}", command("/sbin/init").env("container", "other").exec()))
}

/// Prints the last lines that each host has logged.
pub(super) fn print_journals() {
    for root in list(Path::new("hosts")).unwrap_or_default() {
        let root = root.display();
        let (Ok(lines) | Err(lines)) = run(&format!(
            "unshare --mount-proc --root={root} journalctl --directory=/var/log/journal --lines=20"
        ));
        eprintln!("--- {root}\n{lines}");
    }
}
