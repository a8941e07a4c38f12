//! Runs one node in a separate process.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A node in a separate process, which is killed on drop.
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    process: Child,
}

impl Node {
    /// Starts a node and waits until it prints its listen address. `setting` holds the cluster secret and the
    /// control nodes' addresses.
    pub(crate) fn start(
        role: &str,
        name: &str,
        advertised: &str,
        setting: (&str, &str),
        directory: &Path,
    ) -> Self {
        let (secret, peers) = setting;
        let mut process = Command::new(env!("CARGO_BIN_EXE_program-node"))
            .args([role, secret, name, advertised, peers])
            .arg(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().parse().unwrap_or_else(|_| panic!("{name} did not start: {line:?}"));
        Self { address, process }
    }

    /// Kills the node's process abruptly and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
