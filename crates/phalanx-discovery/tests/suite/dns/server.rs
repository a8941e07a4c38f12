//! Real name servers for tests: knotd for zones with all record types, and dnsmasq for records that change.

use std::fs::write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use phalanx_base::DnsName;
use phalanx_discovery::{Resolver, SystemResolver};
use tempfile::TempDir;
use test_kit::{Process, free_port, until};
use tokio::time::timeout;

/// A name server process, which is killed on drop.
pub(crate) struct NameServer {
    process: Process,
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
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let address = free_address();
        let (mut command, package) = command(directory.path().into(), address.port());

        // Debian installs name servers in a directory that is not in an ordinary user's `PATH`.
        command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default()));
        let process = Process::logged(&mut command, directory.path().join("log")).unwrap_or_else(|error| {
            panic!("{error}; install the Debian package {package}, or run `cargo xtask install-tools`")
        });
        let server = Self { process, directory, address };
        until("the name server responds", async || server.answers(ready).await).await;
        server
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
        self.process.signal("HUP").expect("dnsmasq is running");
    }
}

/// Returns a loopback address whose port is free for both UDP and TCP.
pub(crate) fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}
