//! Runs one node in a separate process.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use test_kit::{Process, TimedReader};

/// A node in a separate process, which is killed on drop.
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    process: Process,
    output: BufReader<TimedReader<ChildStdout>>,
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
        let mut output = process.take_stdout();
        output.read_line(&mut line).unwrap();
        let address = line.trim().parse().unwrap_or_else(|_| panic!("{name} did not start: {line:?}"));
        Self { address, process, output }
    }

    /// Shuts down a `control` node or a `worker` gracefully, and waits for its exit.
    pub(crate) fn shut_down(mut self) {
        writeln!(self.process.stdin.as_mut().unwrap()).unwrap();
        assert!(self.process.wait_for_exit(tests::DEADLINE).unwrap().success());
    }

    /// Sends a command to a `durable` node, and returns its result.
    pub(crate) fn execute(&mut self, command: &str) -> Result<String, String> {
        writeln!(self.process.stdin.as_mut().unwrap(), "{command}").unwrap();
        let mut line = String::new();
        assert_ne!(self.output.read_line(&mut line).unwrap(), 0, "the node has exited");
        let line = line.trim_end_matches('\n');
        line.strip_prefix("ok ").map(str::to_owned).ok_or_else(|| line.to_owned())
    }
}
