//! A virtual network: a chain of switches (bridges in one namespace) with hosts attached. Each host is a
//! namespace with one veth link to its switch. Cutting the link between two switches partitions the network.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::ip::{ip, ip_in};

/// The prefix of all namespace names. The ID of the creating process follows it.
const PREFIX: &str = "phxns";

/// A script that turns a host into a NAT router on `eth0` that forwards port 7000.
const ROUTE: &str = "set -e
    echo 1 > /proc/sys/net/ipv4/ip_forward
    iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE
    for protocol in udp tcp; do
        iptables -t nat -A PREROUTING -i eth0 -p $protocol --dport 7000 -j DNAT --to-destination 10.0.2.15
    done";

/// The number of networks that this process has created.
static CREATED: AtomicU32 = AtomicU32::new(0);

/// A virtual network, whose namespaces are deleted on drop.
pub(crate) struct Net {
    name: String,
    hosts: u8,
}

/// A network namespace in which a node can run.
#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub(crate) namespace: String,
    pub(crate) ip: Ipv4Addr,
    /// The index of the switch that the host is attached to.
    pub(crate) switch: usize,
    port: String,
}

impl Net {
    /// Creates a chain of `switches` switches.
    pub(crate) fn new(switches: usize) -> Self {
        remove_leftovers();
        let name = format!("{PREFIX}{}-{}", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        let net = Self { name, hosts: 0 };
        ip(&["netns", "add", &net.switches()]);
        let mut lines = Vec::new();
        for switch in 0..switches {
            lines.push(format!("link add switch{switch} type bridge"));
            lines.push(format!("link set switch{switch} up"));
        }
        for trunk in 0..switches.saturating_sub(1) {
            lines.push(format!("link add trunk{trunk} type veth peer name knurt{trunk}"));
            lines.push(format!("link set trunk{trunk} master switch{trunk} up"));
            lines.push(format!("link set knurt{trunk} master switch{} up", trunk + 1));
        }
        ip_in(&net.switches(), &lines);
        net
    }

    /// Adds a host to a switch.
    pub(crate) fn add_host(&mut self, switch: usize) -> Host {
        self.hosts += 1;
        let number = self.hosts;
        let host = Host {
            namespace: self.namespace(number),
            ip: Ipv4Addr::new(10, 66, 0, number),
            switch,
            port: format!("port{number}"),
        };
        ip(&["netns", "add", &host.namespace]);
        let port = &host.port;
        ip_in(
            &self.switches(),
            &[
                format!("link add {port} type veth peer name eth0 netns {}", host.namespace),
                format!("link set {port} master switch{switch} up"),
            ],
        );
        let own = ["link set lo up", &format!("addr add {}/24 dev eth0", host.ip), "link set eth0 up"];
        ip_in(&host.namespace, &own.map(str::to_owned));
        host
    }

    /// Adds a host behind `router`, which does NAT for it and forwards port 7000. All such hosts have the
    /// same private address.
    pub(crate) fn hide_behind(&mut self, router: &Host) -> Host {
        self.hosts += 1;
        let hidden = Host { namespace: self.namespace(self.hosts), ..router.clone() };
        ip(&["netns", "add", &hidden.namespace]);
        let cable = format!("link add inside type veth peer name eth0 netns {}", hidden.namespace);
        let own = [&cable, "addr add 10.0.2.2/24 dev inside", "link set inside up"];
        ip_in(&router.namespace, &own.map(str::to_owned));
        let own = [
            "link set lo up",
            "addr add 10.0.2.15/24 dev eth0",
            "link set eth0 up",
            "route add default via 10.0.2.2",
        ];
        ip_in(&hidden.namespace, &own.map(str::to_owned));
        ip(&["netns", "exec", &router.namespace, "sh", "-c", ROUTE]);
        hidden
    }

    /// Cuts the link between a switch and the next one.
    pub(crate) fn cut(&self, switch: usize) {
        ip_in(&self.switches(), &[format!("link set trunk{switch} down")]);
    }

    /// Restores the link between a switch and the next one.
    pub(crate) fn heal(&self, switch: usize) {
        ip_in(&self.switches(), &[format!("link set trunk{switch} up")]);
    }

    /// Disconnects a host from its switch.
    pub(crate) fn unplug(&self, host: &Host) {
        ip_in(&self.switches(), &[format!("link set {} down", host.port)]);
    }

    /// Reconnects a host to its switch.
    pub(crate) fn plug(&self, host: &Host) {
        ip_in(&self.switches(), &[format!("link set {} up", host.port)]);
    }

    fn switches(&self) -> String {
        self.namespace(0)
    }

    fn namespace(&self, host: u8) -> String {
        format!("{}-{host}", self.name)
    }
}

impl Host {
    /// Adds an interface on a network without other hosts. The kernel lists its route first.
    pub(crate) fn add_dead_end_network(&self) {
        let lines = [
            "link add lonely type veth peer name nobody",
            "link set nobody up",
            "addr add 10.1.0.5/24 dev lonely",
            "link set lonely up",
        ];
        ip_in(&self.namespace, &lines.map(str::to_owned));
    }

    /// Drops all packets from this host to the addresses in `to`. Packets in the other direction still
    /// arrive.
    pub(crate) fn mute(&self, to: &[Ipv4Addr]) {
        let lines: Vec<String> = to.iter().map(|ip| format!("route add blackhole {ip}/32")).collect();
        ip_in(&self.namespace, &lines);
    }

    /// Drops all outgoing UDP packets, as many firewalls do.
    pub(crate) fn block_udp(&self) {
        ip_in(&self.namespace, &["rule add ipproto udp blackhole".to_owned()]);
    }

    /// Undoes [`Self::mute`].
    pub(crate) fn unmute(&self, to: &[Ipv4Addr]) {
        let lines: Vec<String> = to.iter().map(|ip| format!("route del blackhole {ip}/32")).collect();
        ip_in(&self.namespace, &lines);
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        (0..=self.hosts).for_each(|host| remove(&self.namespace(host)));
    }
}

/// Deletes the namespaces of test runs that were killed. Their nodes died with them.
fn remove_leftovers() {
    for line in ip(&["netns", "list"]).lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let process = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        if process.is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists()) {
            remove(name);
        }
    }
}

fn remove(namespace: &str) {
    // This fails if another process has just deleted the namespace, or the test failed before creating it.
    let _ = Command::new("ip").args(["netns", "del", namespace]).stderr(Stdio::null()).status();
}
