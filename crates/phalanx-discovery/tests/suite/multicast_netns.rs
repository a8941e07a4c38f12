//! Tests multicast between hosts. Each host is a network namespace attached to one bridge, in which this test
//! binary runs as a node. Needs permission to create network namespaces.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use crate::beacons::{Cluster, OURS, TIMEOUT, announcement, strategy};
use phalanx_discovery::{Announcement, Discover, DiscoverContext, DynDiscover, Journal};
use test_kit::Process;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The capacity of the channel for a peer's output lines.
const LINES_MAX: usize = 64;

/// The environment variable that makes this binary run as a node. It holds the strategy address, the seed of
/// the cluster's key, and `control` or `worker`.
const PEER: &str = "PHALANX_TEST_PEER";

/// How often a peer repeats its lookup.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `ip` with these arguments, and panics if it fails.
fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    let output = output.expect("cannot run `ip`: install the Debian package iproute2");
    assert!(
        output.status.success(),
        "`ip {arguments}` failed: {}; this test needs root to create network namespaces, so skip the \
         test binary multicast_netns if root is unavailable",
        String::from_utf8_lossy(&output.stderr).trim()
    );
}

/// A bridge and the hosts attached to it, each in its own network namespace. The namespaces are deleted on
/// drop.
struct Network {
    name: String,
    hosts: usize,
}

impl Network {
    fn new(test: &str, hosts: usize) -> Self {
        let name = format!("phx{}{test}", std::process::id());
        ip(&format!("netns add {name}"));
        let mut network = Self { name, hosts: 0 };
        let switch = network.name.clone();
        ip(&format!("-n {switch} link add switch type bridge"));
        ip(&format!("-n {switch} link set switch up"));
        for host in 0..hosts {
            let namespace = network.host(host);
            ip(&format!("netns add {namespace}"));
            network.hosts += 1;
            ip(&format!("-n {switch} link add host{host} type veth peer name eth0 netns {namespace}"));
            ip(&format!("-n {switch} link set host{host} master switch up"));
            ip(&format!("-n {namespace} link set lo up"));
            ip(&format!("-n {namespace} addr add 10.99.0.{}/24 dev eth0", host + 1));
            ip(&format!("-n {namespace} link set eth0 up"));
        }
        network
    }

    fn host(&self, host: usize) -> String {
        format!("{}h{host}", self.name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let hosts = (0..self.hosts).map(|host| self.host(host));
        for namespace in hosts.chain([self.name.clone()]) {
            let _ = Command::new("ip").args(["netns", "del", &namespace]).status();
        }
    }
}

/// A node in a child process, which prints what it finds. It is killed on drop.
struct Peer {
    _process: Process,
    commands: ChildStdin,
    lines: Receiver<String>,
}

impl Peer {
    fn start(namespace: &str, text: &str, cluster: Cluster, role: &str) -> Self {
        let binary = std::env::current_exe().unwrap();
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", namespace])
            .arg(binary)
            .args(["--exact", "multicast_netns::be_a_peer", "--ignored", "--nocapture"])
            .env(PEER, format!("{text} {} {role}", cluster.seed))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command).unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = sync_channel(LINES_MAX);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let commands = process.stdin.take().unwrap();
        Self { _process: process, commands, lines }
    }

    /// Makes the peer announce `node`, replacing its previous announcement. An empty name only withdraws the
    /// previous one.
    fn announce(&mut self, node: &str, addresses: &str) {
        writeln!(self.commands, "{node} {addresses}").unwrap();
    }

    /// Waits until the peer prints a line that satisfies `matches`.
    fn until(&self, what: &str, matches: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut last = String::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            last = match self.lines.recv_timeout(left) {
                Ok(line) if matches(&line) => return,
                Ok(line) => line,
                Err(error) => panic!("{error} while waiting for {what}; the last line was {last:?}"),
            };
        }
    }

    fn until_found(&self, expected: &str) {
        self.until(expected, |line| line == format!("found {expected}"));
    }
}

/// Spawns a task that announces a node until the returned sender is dropped.
fn announce(
    strategy: &DynDiscover,
    context: &DiscoverContext,
    announcement: Announcement,
) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (withdraw, mut withdrawn) = oneshot::channel::<()>();
    let (strategy, context) = (strategy.clone(), context.clone());
    let task = tokio::spawn(async move {
        // Retry, because an IPv6 interface is unusable until duplicate address detection finishes.
        loop {
            let until_withdrawn = Box::pin(async { drop((&mut withdrawn).await) });
            if strategy.announce(&context, &announcement, until_withdrawn).await.is_ok() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        println!("announced {}", announcement.boot.node);
    });
    (withdraw, task)
}

/// The entry point of a peer process in a namespace, not a test. It announces the nodes named on standard
/// input, prints what it finds, and exits when its input ends.
#[tokio::test]
#[ignore = "subprocess: other tests run it in a process of its own"]
async fn be_a_peer() {
    let Ok(settings) = std::env::var(PEER) else { return };
    let [text, seed, role] = settings.split(' ').collect::<Vec<_>>()[..] else { panic!("{settings}") };
    let context = Cluster { seed: seed.parse().unwrap(), ..OURS }.context(role == "worker");
    let strategy = strategy(text);
    let (command, mut commands) = mpsc::channel::<String>(8);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| command.blocking_send(line))
    });
    let mut announcing: Option<(oneshot::Sender<()>, JoinHandle<()>)> = None;
    let mut printed = Default::default();
    println!();
    loop {
        let journal = Journal::default();
        let found = match strategy.find(&context.clone().with_journal(journal.clone())).await {
            Ok(found) => {
                found.iter().map(|candidate| candidate.socket.to_string()).collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.to_string(),
        };
        let seen: String =
            format!("{:?}", journal.attempts()).chars().filter(|c| !c.is_ascii_digit()).collect();
        let now = (format!("found {found}"), format!("seen {seen}"));
        if printed != now {
            println!("{}\n{}", now.0, now.1);
            printed = now;
        }
        let command = tokio::select! {
            biased;
            command = commands.recv() => command.expect("standard input is open (the peer exits when it closes)"),
            () = strategy.changed(&context) => continue,
            () = tokio::time::sleep(POLL_INTERVAL) => continue,
        };
        let (node, addresses) = command.split_once(' ').unwrap();
        if let Some((withdraw, task)) = announcing.take() {
            drop(withdraw);
            task.await.unwrap();
        }
        if !node.is_empty() {
            announcing = Some(announce(&strategy, &context, announcement(node, addresses)));
        }
    }
}

const V4: &str = "phalanx://239.255.7.8:17000;discover=multicast";
const V6: &str = "phalanx://[ff12::8]:17000;discover=multicast";
const DEFAULT: &str = "phalanx://;discover=multicast";

/// Checks that two control nodes on separate hosts find each other, and that a worker on a third host finds
/// both.
fn three_hosts_find_each_other(test: &str, text: &str, interface: &str) {
    let network = Network::new(test, 3);
    let text = format!("{text}{interface}");
    let mut first = Peer::start(&network.host(0), &text, OURS, "control");
    let mut second = Peer::start(&network.host(1), &text, OURS, "control");
    let worker = Peer::start(&network.host(2), &format!("{text};mode=listen"), OURS, "worker");
    first.announce("c1", "10.99.0.1:7000");
    second.announce("c2", "10.99.0.2:7000");
    first.until_found("10.99.0.2:7000");
    second.until_found("10.99.0.1:7000");
    worker.until_found("10.99.0.1:7000 10.99.0.2:7000");
    // A known node announces new addresses.
    second.announce("c2", "10.99.0.2:7001,10.99.0.2:7002");
    worker.until_found("10.99.0.1:7000 10.99.0.2:7001 10.99.0.2:7002");
    first.until_found("10.99.0.2:7001 10.99.0.2:7002");
    // The node withdraws its announcement.
    second.announce("", "");
    worker.until_found("10.99.0.1:7000");
}

#[test]
#[ignore = "needs: network namespaces"]
fn hosts_find_each_other_over_ipv4() {
    three_hosts_find_each_other("a", V4, ";interface=eth0");
}

#[test]
#[ignore = "needs: network namespaces"]
fn hosts_find_each_other_over_ipv6() {
    three_hosts_find_each_other("b", V6, ";interface=eth0");
}

#[test]
#[ignore = "needs: network namespaces"]
fn hosts_find_each_other_with_default_options() {
    three_hosts_find_each_other("c", DEFAULT, "");
}

#[test]
#[ignore = "needs: network namespaces"]
fn nodes_are_found_on_the_same_host_and_on_other_hosts() {
    let network = Network::new("d", 2);
    let mut first = Peer::start(&network.host(0), V6, OURS, "control");
    let mut second = Peer::start(&network.host(0), V6, OURS, "control");
    let mut no_loop = Peer::start(&network.host(0), &format!("{V6};loop=off"), OURS, "control");
    let remote = Peer::start(&network.host(1), V6, OURS, "worker");
    first.announce("c1", "10.99.0.1:7000");
    second.announce("c2", "10.99.0.1:7001");
    no_loop.announce("c3", "10.99.0.1:7002");
    remote.until_found("10.99.0.1:7000 10.99.0.1:7001 10.99.0.1:7002");
    // With `loop=off`, a node is found only from other hosts.
    first.until_found("10.99.0.1:7001");
    second.until_found("10.99.0.1:7000");
}

#[test]
#[ignore = "needs: network namespaces"]
fn only_nodes_with_the_secret_are_found() {
    let network = Network::new("e", 3);
    let mut ours = Peer::start(&network.host(0), V4, OURS, "control");
    let mut forger = Peer::start(&network.host(1), V4, Cluster { seed: 9, ..OURS }, "control");
    let mut worker = Peer::start(&network.host(2), V4, OURS, "worker");
    // A worker's `announce` returns immediately, without being withdrawn.
    worker.announce("w1", "10.99.0.3:7000");
    worker.until("the end of the announcement", |line| line == "announced w1");
    forger.announce("f1", "10.99.0.2:7000");
    worker.until("the forger", |line| line.starts_with("seen") && line.contains("with an invalid signature"));
    ours.announce("c1", "10.99.0.1:7000");
    worker.until_found("10.99.0.1:7000");
    ours.until("the forger", |line| line.starts_with("seen") && line.contains("with an invalid signature"));
}

#[test]
#[ignore = "needs: network namespaces"]
fn link_local_address_gets_a_scope_id() {
    let network = Network::new("f", 2);
    let mut first = Peer::start(&network.host(0), V6, OURS, "control");
    let second = Peer::start(&network.host(1), V6, OURS, "worker");
    first.announce("c1", "[fe80::77]:7000");
    second.until("the scope", |line| line.starts_with("found [fe80::77%") && line.ends_with("]:7000"));
}

#[test]
#[ignore = "needs: network namespaces"]
fn interface_that_comes_up_late_is_used() {
    let network = Network::new("g", 2);
    ip(&format!("-n {} link set eth0 down", network.host(1)));
    let mut first = Peer::start(&network.host(0), DEFAULT, OURS, "control");
    let second = Peer::start(&network.host(1), DEFAULT, OURS, "worker");
    first.announce("c1", "10.99.0.1:7000");
    second.until("the loopback", |line| line.starts_with("seen") && line.contains("on lo"));
    ip(&format!("-n {} link set eth0 up", network.host(1)));
    second.until_found("10.99.0.1:7000");
}
