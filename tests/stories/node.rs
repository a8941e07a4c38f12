//! Runs one node in a separate process.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use test_kit::Process;

/// A node in a separate process, which is killed on drop.
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    _process: Process,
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_program-node"));
        command.args([role, secret, name, advertised, peers]).arg(directory);
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().parse().unwrap_or_else(|_| panic!("{name} did not start: {line:?}"));
        Self { address, _process: process }
    }
}
