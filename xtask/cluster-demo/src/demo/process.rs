//! Starts, signals, stops and measures the node processes.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use phalanx_core::Secret;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::time::{timeout, timeout_at};

use crate::protocol::{NodeOptions, Notice, Order, SECRET_VARIABLE};

/// The total time allowed for all nodes to shut down gracefully.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of characters to keep of a line from a node's stderr.
const STDERR_CHARS_MAX: usize = 300;

/// A notice from a node. `notice` is `None` once the node's stdout has closed.
pub(crate) struct NodeMessage {
    pub(crate) node: String,
    pub(crate) notice: Option<Notice>,
}

struct Process {
    child: Child,
    input: ChildStdin,
}

/// The node processes that have been started and not yet reaped.
pub(crate) struct Processes {
    running: BTreeMap<String, Process>,
    messages: mpsc::Sender<NodeMessage>,
    /// Whether the nodes' stderr is captured and delivered as notices, so that it does not corrupt the live
    /// view.
    captures_stderr: bool,
}

impl Processes {
    pub(crate) fn new(messages: mpsc::Sender<NodeMessage>, captures_stderr: bool) -> Self {
        Self { running: BTreeMap::new(), messages, captures_stderr }
    }

    /// Returns a sender for the parent's channel of node messages.
    pub(crate) fn sender(&self) -> mpsc::Sender<NodeMessage> {
        self.messages.clone()
    }

    /// Starts a node by running this executable as a child process.
    pub(crate) fn start(&mut self, options: &NodeOptions, secret: &Secret) -> std::io::Result<()> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["node", &serde_json::to_string(options)?])
            .env(SECRET_VARIABLE, secret.expose())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(if self.captures_stderr { Stdio::piped() } else { Stdio::inherit() })
            .kill_on_drop(true)
            .spawn()?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(std::io::Error::other("the child process has no stdin or stdout pipe"));
        };
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(forward_stderr(stderr, self.messages.clone(), options.name.clone()));
        }
        let (messages, node) = (self.messages.clone(), options.name.clone());
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if let Ok(notice) = serde_json::from_str(&line) {
                    let _ = messages.send(NodeMessage { node: node.clone(), notice: Some(notice) }).await;
                }
            }
            let _ = messages.send(NodeMessage { node, notice: None }).await;
        });
        self.running.insert(options.name.clone(), Process { child, input });
        Ok(())
    }

    /// Sends an order to `node`. Does nothing if the node has exited. The parent process learns of the exit
    /// separately, when the node's output ends.
    pub(crate) async fn send(&mut self, node: &str, order: &Order) -> std::io::Result<()> {
        let Some(process) = self.running.get_mut(node) else { return Ok(()) };
        let mut line = serde_json::to_string(order)?;
        line.push('\n');
        match process.input.write_all(line.as_bytes()).await {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }

    /// Kills `node` with `SIGKILL`, so that it cannot shut down gracefully.
    pub(crate) async fn kill(&mut self, node: &str) -> std::io::Result<()> {
        match self.running.remove(node) {
            Some(mut process) => process.child.kill().await,
            None => Ok(()),
        }
    }

    /// Freezes `node` with `SIGSTOP`, or resumes it with `SIGCONT`. The process notices only that time has
    /// passed.
    ///
    /// # Errors
    /// Fails if the platform lacks these signals, or the process is not running.
    pub(crate) fn freeze(&self, node: &str, is_frozen: bool) -> std::io::Result<()> {
        let process = self.id(node).ok_or_else(|| std::io::Error::other(format!("{node} is not running")))?;
        signal(process, is_frozen)
    }

    /// Returns the process ID of `node`, if it is running.
    pub(crate) fn id(&self, node: &str) -> Option<u32> {
        self.running.get(node).and_then(|process| process.child.id())
    }

    /// Waits for a node that is exiting by itself. Returns whether it exited successfully.
    pub(crate) async fn reap(&mut self, node: &str) -> bool {
        let Some(mut process) = self.running.remove(node) else { return false };
        // The node's output has closed, so it is about to exit. If it hangs, dropping the child kills it.
        let ended = timeout(STOP_TIMEOUT, process.child.wait()).await;
        matches!(ended, Ok(Ok(status)) if status.success())
    }

    /// Returns the sum of a size in `/proc/PID/FILE`, over all nodes and this process, in bytes. Returns 0 on
    /// a platform without that file.
    pub(crate) fn total_bytes(&self, file: &str, key: &str) -> u64 {
        let kibibytes = |process| {
            let text = std::fs::read_to_string(format!("/proc/{process}/{file}")).ok()?;
            text.lines()
                .find_map(|line| line.strip_prefix(key))?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        };
        let ids = self.running.values().filter_map(|process| process.child.id());
        ids.chain([std::process::id()]).filter_map(kibibytes).sum::<u64>() * 1_024
    }

    /// Stops every node gracefully, and kills those that do not exit in time. Returns the number of processes
    /// that could not be killed.
    pub(crate) async fn stop(&mut self) -> usize {
        let names: Vec<String> = self.running.keys().cloned().collect();
        for name in &names {
            let _ = self.send(name, &Order::Stop).await;
        }
        let mut left = 0;
        let until = tokio::time::Instant::now() + STOP_TIMEOUT;
        for (_, Process { mut child, input }) in std::mem::take(&mut self.running) {
            drop(input);
            if timeout_at(until, child.wait()).await.is_err() && child.kill().await.is_err() {
                left += 1;
            }
        }
        left
    }
}

#[cfg(unix)]
fn signal(process: u32, is_frozen: bool) -> std::io::Result<()> {
    use rustix::process::{Pid, Signal, kill_process};
    let process = i32::try_from(process).ok().and_then(Pid::from_raw);
    let process = process.ok_or_else(|| std::io::Error::other("the process ID is out of range"))?;
    Ok(kill_process(process, if is_frozen { Signal::STOP } else { Signal::CONT })?)
}

#[cfg(not(unix))]
fn signal(_: u32, _: bool) -> std::io::Result<()> {
    Err(std::io::Error::other("freezing a process is not supported on this platform"))
}

/// Forwards each line of a node's stderr to the parent as a notice.
async fn forward_stderr(stderr: ChildStderr, messages: mpsc::Sender<NodeMessage>, node: String) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let line = line.chars().take(STDERR_CHARS_MAX).collect();
        let _ = messages
            .send(NodeMessage { node: node.clone(), notice: Some(Notice::Complained { line }) })
            .await;
    }
}
