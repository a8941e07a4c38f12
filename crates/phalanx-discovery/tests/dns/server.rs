//! Real name servers for tests: knotd for zones with all record types, and dnsmasq for records that change.

use std::fs::{File, read_to_string, write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use phalanx_base::DnsName;
use phalanx_discovery::{Resolver, SystemResolver};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

/// The startup timeout of a name server, with a margin for a machine that is busy with other tests.
const START_TIME_MAX: Duration = Duration::from_secs(20);

/// The number of ports to try. Another process may take a free port before the server binds it.
const PORTS_MAX: usize = 5;

/// A name server process, which is killed on drop.
pub(crate) struct NameServer {
    child: Child,
    directory: TempDir,
    pub(crate) address: SocketAddr,
}

impl NameServer {
    /// Starts knotd with these zones. A zone without text has no file, so queries for it fail with SERVFAIL.
    pub(crate) async fn knot(zones: &[(&str, Option<&str>)], ready: &str) -> Self {
        Self::start(ready, |directory, port| {
            let path = directory.display();
            let mut text = format!(
                "server:\n  rundir: {path}\n  listen: 127.0.0.1@{port}\n  udp-workers: 1\n  tcp-workers: 1\n  \
                 background-workers: 1\nlog:\n  - target: stderr\n    any: error\ndatabase:\n  storage: {path}\nzone:\n"
            );
            for (domain, zone) in zones {
                if let Some(zone) = zone {
                    write(directory.join(domain), zone).expect("the temporary directory is writable");
                }
                text += &format!("  - domain: {domain}\n    storage: {path}\n    file: {domain}\n");
            }
            let configuration = directory.join("knot.conf");
            write(&configuration, text).expect("the temporary directory is writable");
            let mut command = Command::new("knotd");
            command.arg("-c").arg(configuration);
            (command, "knot")
        })
        .await
    }

    /// Starts dnsmasq with these configuration lines. `HOSTS` in them is replaced with the path of the file
    /// that [`set_hosts`](Self::set_hosts) writes.
    pub(crate) async fn dnsmasq(lines: &str, hosts: &str, ready: &str) -> Self {
        Self::start(ready, |directory, port| {
            let path = directory.join("hosts");
            write(&path, hosts).expect("the temporary directory is writable");
            let configuration = directory.join("dnsmasq.conf");
            let fixed = "no-resolv\nno-hosts\nno-daemon\nbind-interfaces\nlisten-address=127.0.0.1\npid-file=\nuser=\n";
            let lines = lines.replace("HOSTS", path.to_str().expect("the temporary directory's path is valid UTF-8"));
            write(&configuration, format!("port={port}\n{fixed}{lines}\n")).expect("the temporary directory is writable");
            let mut command = Command::new("dnsmasq");
            command.arg("-C").arg(configuration);
            (command, "dnsmasq-base")
        })
        .await
    }

    async fn start(ready: &str, command: impl Fn(PathBuf, u16) -> (Command, &'static str)) -> Self {
        let deadline = Instant::now() + START_TIME_MAX;
        let mut logs = String::new();
        for _ in 0..PORTS_MAX {
            let directory = tempfile::tempdir().expect("a temporary directory can be created");
            let address = free_address();
            let (mut command, package) = command(directory.path().into(), address.port());
            let log =
                File::create(directory.path().join("log")).expect("the temporary directory is writable");
            let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
            let child = child.unwrap_or_else(|error| {
                panic!(
                    "{command:?}: {error}; install the Debian package {package}, or run `cargo xtask test`"
                )
            });
            let mut server = Self { child, directory, address };
            while Instant::now() < deadline {
                if server.answers(ready).await {
                    return server;
                }
                if server.child.try_wait().expect("the child process can be polled").is_some() {
                    break;
                }
                sleep(Duration::from_millis(20)).await;
            }
            logs +=
                &read_to_string(server.directory.path().join("log")).expect("the log file was created above");
        }
        panic!("no name server started within {START_TIME_MAX:?}: {logs}");
    }

    /// Returns whether the server resolves `name`, bypassing any cache.
    pub(crate) async fn answers(&self, name: &str) -> bool {
        let name = DnsName::new(name).expect("the test name is valid");
        let resolver = SystemResolver::with_server(self.address);
        let answer = timeout(Duration::from_secs(1), resolver.resolve(&name)).await;
        matches!(answer, Ok(Ok(_)))
    }

    /// Replaces dnsmasq's hosts file and makes it reload.
    pub(crate) fn set_hosts(&self, hosts: &str) {
        write(self.directory.path().join("hosts"), hosts).expect("the temporary directory is writable");
        let id = self.child.id().to_string();
        let done = Command::new("kill").args(["-HUP", &id]).status().expect("the kill command is installed");
        assert!(done.success());
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a loopback address whose port is free for both UDP and TCP.
pub(crate) fn free_address() -> SocketAddr {
    loop {
        let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("there are free ports");
        let address = udp.local_addr().expect("the socket is bound");
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}
