//! The network of a trial. Each host is a network namespace. The trial's own namespace is the router between them, and has
//! the client and the name server.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tokio::net::UdpSocket;
use tokio::process::Command;

use super::{name_server, output_of};

/// The number of hosts.
pub(crate) const HOSTS: u8 = 4;
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// The address of a host.
pub(crate) const fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 10 + host)
}

/// The name of a host in the DNS.
pub(super) fn host_name(host: u8) -> String {
    format!("m{host}.bench.test")
}

/// The argument with which `nsenter` runs a program on a host.
pub(super) fn namespace(host: u8) -> String {
    format!("--net=/run/netns/m{host}")
}

/// The router.
#[derive(Debug)]
pub(crate) struct Network(());

impl Network {
    /// Creates the hosts and starts the name server.
    pub(crate) async fn create(directory: &Path) -> Result<Self> {
        ensure!(
            std::process::id() == 1,
            "a trial changes mounts and routes, so it needs namespaces of its own"
        );
        let used = fs::canonicalize("/etc/resolv.conf").context("find /etc/resolv.conf")?;
        // `ip` keeps its namespaces here. This also hides the machine's caches of names.
        run("mount -t tmpfs tmpfs /run").await?;
        // With systemd, the file was in /run, and its place is free now.
        let own = if used.starts_with("/run") { used.clone() } else { directory.join("resolv.conf") };
        fs::create_dir_all(own.parent().unwrap_or(directory))?;
        fs::write(&own, format!("nameserver {ROUTER}\n"))?;
        output_of(Command::new("mount").arg("--bind").args([own, used])).await?;

        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("enable routing")?;
        run("ip link set lo up").await?;
        for host in 0..HOSTS {
            let address = address(host);
            let inside = namespace(host);
            run(&format!(
                "ip netns add m{host}
                 ip link add name to{host} up type veth peer name eth0 netns m{host}
                 ip address add {ROUTER} peer {address} dev to{host}
                 nsenter {inside} ip link set lo up
                 nsenter {inside} ip link set eth0 up
                 nsenter {inside} ip address add {address} peer {ROUTER} dev eth0
                 nsenter {inside} ip route add default via {ROUTER}"
            ))
            .await?;
        }
        tokio::spawn(name_server::serve(UdpSocket::bind((ROUTER, 53)).await?));
        Ok(Self(()))
    }

    /// Drops the packets that match a selector of `ip rule`. Their sender gets no error.
    pub(crate) async fn drop_packets(&self, selector: &str) -> Result<()> {
        run(&format!("ip rule add {selector} blackhole")).await
    }

    /// Ends [`drop_packets`](Self::drop_packets).
    pub(crate) async fn pass_packets(&self, selector: &str) -> Result<()> {
        run(&format!("ip rule delete {selector} blackhole")).await
    }

    /// Returns a selector for the connections that a host opens from now on. A rule cannot see the state of a connection,
    /// so the host gets a new range of source ports.
    pub(crate) async fn new_connections(&self, host: u8) -> Result<String> {
        let first = 10_000;
        let last = 29_999;
        let script = format!("echo {first} {last} >/proc/sys/net/ipv4/ip_local_port_range");
        output_of(Command::new("nsenter").args([&namespace(host), "sh", "-c", &script])).await?;
        Ok(format!("from {} sport {first}-{last}", address(host)))
    }

    /// Drops all packets between a host and the other hosts.
    pub(crate) async fn silence(&self, host: u8) -> Result<()> {
        self.drop_packets(&format!("from {}", address(host))).await?;
        self.drop_packets(&format!("to {}", address(host))).await
    }

    /// Ends [`silence`](Self::silence).
    pub(crate) async fn unsilence(&self, host: u8) -> Result<()> {
        self.pass_packets(&format!("from {}", address(host))).await?;
        self.pass_packets(&format!("to {}", address(host))).await
    }

    /// Limits the traffic to a host to 5 Mbit/s.
    pub(super) async fn throttle(&self, host: u8) -> Result<()> {
        run(&format!("tc qdisc add dev to{host} root tbf rate 5mbit burst 32k latency 100ms")).await
    }

    /// Ends [`throttle`](Self::throttle).
    pub(super) async fn unthrottle(&self, host: u8) -> Result<()> {
        run(&format!("tc qdisc delete dev to{host} root")).await
    }

    /// The bytes that a host has received.
    pub(super) fn received(&self, host: u8) -> Result<u64> {
        let table = fs::read_to_string("/proc/net/dev")?;
        let link = format!("to{host}:");
        let sent = table.lines().find_map(|line| line.trim().strip_prefix(&link)?.split_whitespace().nth(8));
        Ok(sent.context("the link has no counters")?.parse()?)
    }
}

/// Runs each line as a command.
async fn run(lines: &str) -> Result<()> {
    for line in lines.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        output_of(Command::new(words[0]).args(&words[1..])).await.with_context(|| words.join(" "))?;
    }
    Ok(())
}
