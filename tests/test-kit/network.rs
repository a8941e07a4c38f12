//! A virtual network: a chain of switches (bridges in one namespace) with hosts attached. Each host is a
//! namespace with one veth link to its switch. No link leads to the machine's own network.
//!
//! A network needs Linux, root and iproute2. NAT also needs iptables.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::output::{CommandOutput, shell};
use crate::wait::poll;

/// The prefix of a temporary network's name. The ID of the creating process follows it.
const TEMPORARY: &str = "phxns";

const SIGNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A virtual network. The kernel holds all of its state.
#[derive(Debug)]
pub struct Network {
    name: String,
}

impl Network {
    /// Creates a chain of `switches` switches, which is removed on drop.
    pub fn temporary(switches: usize) -> Result<Self, String> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        for (namespace, rest) in Namespace::with_prefix(TEMPORARY) {
            // A killed test leaves its namespaces behind. Another test may be removing them too.
            if rest.split_once('-').is_some_and(|(owner, _)| !Path::new("/proc").join(owner).exists()) {
                let _ = namespace.remove();
            }
        }
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let network = Self::named(format!("{TEMPORARY}{}-{number}", std::process::id()));
        network.create(switches).map(|()| network)
    }

    /// Refers to a network that outlives this process. The name consists of letters, digits and hyphens.
    pub fn named(name: String) -> Self {
        Self { name }
    }

    /// Creates the bridges `switch0`, `switch1` and so on, and links each to the next.
    pub fn create(&self, switches: usize) -> Result<(), String> {
        let namespace = self.switches();
        namespace.create().map_err(|error| format!("{error}; network namespaces need root and iproute2"))?;
        (0..switches).try_for_each(|at| namespace.run(&format!("ip link add switch{at} up type bridge")))?;
        (0..).zip(1..switches).try_for_each(|(at, next)| {
            namespace.run(&format!(
                "ip link add trunk{at} up master switch{at} type veth peer name knurt{at}
                 ip link set knurt{at} up master switch{next}"
            ))
        })
    }

    /// Kills all processes on the network, and deletes its namespaces.
    pub fn remove(&self) -> Result<(), String> {
        Namespace::with_prefix(&self.namespace("").0).iter().try_for_each(|(namespace, _)| namespace.remove())
    }

    /// Names a namespace that is removed with the network.
    pub fn namespace(&self, name: &str) -> Namespace {
        Namespace(format!("{}.{name}", self.name))
    }

    /// Returns the namespace of the switches.
    pub fn switches(&self) -> Namespace {
        self.namespace("switches")
    }

    /// Describes a host of the first switch. Hosts are numbered from 1, in the order in which they are added.
    pub fn host(&self, number: u8) -> Host {
        let (namespace, port) = (self.namespace(&format!("host{number}")), format!("port{number}"));
        Host { namespace, ip: Ipv4Addr::new(10, 66, 0, number), switch: 0, port }
    }

    /// Adds a host to a switch.
    pub fn add_host(&self, switch: usize) -> Result<Host, String> {
        let unused = (1..u8::MAX).map(|number| self.host(number)).find(|host| !host.namespace.exists());
        let host = Host { switch, ..unused.ok_or("the network has no free address")? };
        let Host { namespace, ip, port, .. } = &host;
        namespace.create()?;
        let peer = format!("peer name eth0 netns {}", namespace.0);
        self.switches().run(&format!("ip link add {port} up master switch{switch} type veth {peer}"))?;
        namespace.run(&format!("ip address add {ip}/24 dev eth0; ip link set eth0 up"))?;
        Ok(host)
    }

    /// Cuts the link between a switch and the next one.
    pub fn cut(&self, switch: usize) -> Result<(), String> {
        self.switches().run(&format!("ip link set trunk{switch} down"))
    }

    /// Restores the link between a switch and the next one.
    pub fn heal(&self, switch: usize) -> Result<(), String> {
        self.switches().run(&format!("ip link set trunk{switch} up"))
    }

    /// Disconnects a host from its switch.
    pub fn unplug(&self, host: &Host) -> Result<(), String> {
        self.switches().run(&format!("ip link set {} down", host.port))
    }

    /// Reconnects a host to its switch.
    pub fn plug(&self, host: &Host) -> Result<(), String> {
        self.switches().run(&format!("ip link set {} up", host.port))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if self.name.starts_with(TEMPORARY) {
            // If this fails, the next test removes the namespaces.
            let _ = self.remove();
        }
    }
}

/// A place on a [`Network`] at which a node can run.
#[derive(Debug, Clone)]
pub struct Host {
    /// The host's namespace, in which its link is named `eth0`.
    pub namespace: Namespace,
    /// The address that other hosts see.
    pub ip: Ipv4Addr,
    /// The index of the switch that the host is attached to.
    pub switch: usize,
    /// The name of the host's link in the namespace of the switches.
    pub port: String,
}

impl Host {
    /// The private address of every host behind NAT.
    pub const PRIVATE_IP: &str = "10.0.2.15";

    /// Describes the host that [`Self::add_nat`] adds.
    pub fn behind_nat(&self) -> Self {
        Self { namespace: Namespace(format!("{}-private", self.namespace.0)), ..self.clone() }
    }

    /// Turns this host into a NAT router that forwards `ports`, and returns a new host behind it.
    pub fn add_nat(&self, ports: &[u16]) -> Result<Self, String> {
        let (hidden, ip) = (self.behind_nat(), Self::PRIVATE_IP);
        hidden.namespace.create()?;
        self.namespace.run(&format!(
            "ip link add inside up type veth peer name eth0 netns {}
             ip address add 10.0.2.2/24 dev inside
             echo 1 > /proc/sys/net/ipv4/ip_forward
             iptables --wait -t nat -A POSTROUTING -o eth0 -j MASQUERADE",
            hidden.namespace.0
        ))?;
        for (port, protocol) in ports.iter().flat_map(|port| [(port, "udp"), (port, "tcp")]) {
            let rule = format!("-i eth0 -p {protocol} --dport {port} -j DNAT --to-destination {ip}");
            self.namespace.run(&format!("iptables --wait -t nat -A PREROUTING {rule}"))?;
        }
        hidden.namespace.run(&format!(
            "ip address add {ip}/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.2.2"
        ))?;
        Ok(hidden)
    }

    /// Drops all packets from this host to the addresses in `to`. Packets in the other direction still arrive.
    pub fn mute(&self, to: &[Ipv4Addr]) -> Result<(), String> {
        to.iter().try_for_each(|ip| self.namespace.run(&format!("ip route add blackhole {ip}/32")))
    }

    /// Undoes [`Self::mute`].
    pub fn unmute(&self, to: &[Ipv4Addr]) -> Result<(), String> {
        to.iter().try_for_each(|ip| self.namespace.run(&format!("ip route del blackhole {ip}/32")))
    }
}

/// A network namespace of a [`Network`].
#[derive(Debug, Clone)]
pub struct Namespace(String);

impl Namespace {
    const DIRECTORY: &str = "/run/netns";

    /// Returns the namespaces whose name starts with `prefix`, each with the rest of its name.
    fn with_prefix(prefix: &str) -> Vec<(Self, String)> {
        let entries = std::fs::read_dir(Self::DIRECTORY).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter_map(|name| Some((Self(name.clone()), name.strip_prefix(prefix)?.to_owned()))).collect()
    }

    /// Returns the name by which `ip` knows the namespace.
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Returns whether the namespace has been created.
    pub fn exists(&self) -> bool {
        Path::new(Self::DIRECTORY).join(&self.0).exists()
    }

    /// Creates the namespace, with only a loopback interface.
    pub fn create(&self) -> Result<(), String> {
        shell(&format!("ip netns add {0}; ip -n {0} link set lo up", self.0)).map(drop)
    }

    /// Kills the namespace's processes, and deletes it.
    pub fn remove(&self) -> Result<(), String> {
        self.kill()?;
        shell(&format!("ip netns delete {}", self.0)).map(drop)
    }

    /// Returns a command line that `exec`s its further arguments in the namespace.
    pub fn wrapper(&self) -> [&str; 4] {
        ["ip", "netns", "exec", &self.0]
    }

    /// Runs a shell script in the namespace, up to its first failing command.
    pub fn run(&self, script: &str) -> Result<(), String> {
        let output =
            CommandOutput::of(Command::new("ip").args(["netns", "exec", &self.0, "sh", "-euc", script]));
        output?.with_code(0).map(drop).map_err(|error| format!("`{script}` failed in {}: {error}", self.0))
    }

    /// Returns the IDs of the processes in the namespace.
    pub fn processes(&self) -> Result<Vec<u32>, String> {
        Ok(shell(&format!("ip netns pids {}", self.0))?.lines().flat_map(str::parse).collect())
    }

    /// Sends a signal such as `CONT` to every process in the namespace, and returns their IDs.
    pub fn signal(&self, signal: &str) -> Result<Vec<u32>, String> {
        let processes = self.processes()?;
        if !processes.is_empty() {
            let ids: Vec<String> = processes.iter().map(u32::to_string).collect();
            // A process may have exited since it was listed.
            shell(&format!("kill -{signal} {} || true", ids.join(" ")))?;
        }
        Ok(processes)
    }

    /// Stops every process in the namespace with SIGSTOP, including those that start meanwhile.
    pub fn freeze(&self) -> Result<(), String> {
        self.signal_until("STOP", |signaled| self.processes().is_ok_and(|now| now == signaled))
    }

    /// Kills every process in the namespace, and waits until all are gone.
    pub fn kill(&self) -> Result<(), String> {
        self.signal_until("KILL", <[u32]>::is_empty)
    }

    fn signal_until(&self, signal: &str, is_done: impl Fn(&[u32]) -> bool) -> Result<(), String> {
        poll(SIGNAL_TIMEOUT, &format!("SIG{signal} has reached all processes in {}", self.0), || {
            let signaled = self.signal(signal)?;
            if is_done(&signaled) { Ok(()) } else { Err(format!("{signaled:?}")) }
        })
    }
}
