//! One Serf agent: its process, the membership events in its log, and its RPC connection.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Failure;
use crate::helper::memory_bytes;
use crate::install::program;

/// How long an agent may take to start listening and complete the RPC handshake.
const START_MAX: Duration = Duration::from_secs(30);

/// The line that an agent prints once it is listening.
const READY_LINE: &str = "Log data will now stream";

/// The RPC handshake in MessagePack: `{Command: handshake, Seq: 0}` and `{Version: 1}`.
const HANDSHAKE: &[u8] = b"\x82\xa7Command\xa9handshake\xa3Seq\x00\x81\xa7Version\x01";

/// The empty `Error` field of a successful RPC response.
const NO_ERROR: &[u8] = b"\xa5Error\xa0";

/// The start of the RPC join request in MessagePack: `{Command: join, Seq: 1}`, then
/// `{Existing: [address], Replay: false}` up to the address. `JOIN_END` follows the address.
const JOIN: &[u8] = b"\x82\xa7Command\xa4join\xa3Seq\x01\x82\xa8Existing\x91";
const JOIN_END: &[u8] = b"\xa6Replay\xc2";

/// MessagePack encodes a string shorter than this as a `fixstr`, with the length in its first byte.
const FIXSTR_BYTES_LIMIT: usize = 32;
const FIXSTR_MARKER: u8 = 0xa0;

/// An agent's state according to its log.
#[derive(Default)]
struct LogState {
    is_ready: bool,
    /// The members that the agent considers alive, including itself.
    alive: BTreeSet<String>,
}

/// A running Serf agent, which is killed on drop.
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    process: Child,
    seen: watch::Receiver<LogState>,
    /// The RPC connection, if it is open.
    rpc: Option<TcpStream>,
}

impl Agent {
    /// Spawns an agent with Serf's default (LAN) settings, without waiting for it to listen.
    pub(super) fn start(name: String, address: SocketAddr, rpc_address: SocketAddr) -> Result<Self, Failure> {
        let serf = program("serf").ok_or("serf is not installed")?;
        let wrapper = program("setpriv").ok_or("setpriv is not installed")?;
        // `kill_on_drop` covers a normal exit. `--pdeathsig` makes the kernel kill the agent if this process
        // is killed.
        let mut process = Command::new(wrapper)
            .args(["--pdeathsig", "KILL", "--"])
            .arg(serf)
            .args(["agent", &format!("-node={name}"), &format!("-bind={address}")])
            .arg(format!("-rpc-addr={rpc_address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let output = process.stdout.take().ok_or("serf has no piped stdout")?;
        let (sender, seen) = watch::channel(LogState::default());
        tokio::spawn(read(output, sender));
        Ok(Self { name, address, process, seen, rpc: None })
    }

    /// Waits until the agent is listening, then connects to its RPC address and performs the handshake.
    pub(super) async fn connect(&mut self, rpc: SocketAddr) -> Result<(), Failure> {
        let greeting = async {
            let runs = self.seen.clone().wait_for(|seen| seen.is_ready).await.is_ok();
            if !runs {
                return Err(format!("serf agent {} exited during startup", self.name).into());
            }
            let rpc = self.rpc.insert(TcpStream::connect(rpc).await?);
            request(rpc, HANDSHAKE).await
        };
        timeout(START_MAX, greeting)
            .await
            .map_err(|_| format!("timed out waiting for serf agent {} to start", self.name))?
    }

    /// Makes the agent join the cluster of the agent at `other`.
    pub(super) async fn join(&mut self, other: SocketAddr) -> Result<(), Failure> {
        let other = other.to_string();
        if other.len() >= FIXSTR_BYTES_LIMIT {
            return Err(format!("address {other} is too long").into());
        }
        let length = [FIXSTR_MARKER | other.len() as u8];
        let rpc = self.rpc.as_mut().ok_or("the serf agent has no RPC connection")?;
        request(rpc, &[JOIN, &length, other.as_bytes(), JOIN_END].concat()).await
    }

    /// Waits until the agent sees `count` live members, including itself.
    pub(super) async fn wait_for_members(&self, count: usize) -> Result<(), Failure> {
        self.seen.clone().wait_for(|seen| seen.alive.len() == count).await?;
        Ok(())
    }

    /// Waits until the agent no longer considers `name` alive.
    pub(super) async fn wait_for_down(&self, name: &str) -> Result<(), Failure> {
        self.seen.clone().wait_for(|seen| !seen.alive.contains(name)).await?;
        Ok(())
    }

    /// Closes the RPC connection.
    pub(super) fn disconnect(&mut self) {
        self.rpc = None;
    }

    /// Kills the agent without a graceful leave.
    pub(super) async fn kill(mut self) -> Result<(), Failure> {
        Ok(self.process.kill().await?)
    }

    /// Returns the agent's anonymous resident memory, in bytes.
    pub(super) fn memory_bytes(&self) -> f64 {
        self.process.id().map_or(0.0, memory_bytes)
    }
}

/// Sends an RPC request and waits for a successful response.
async fn request(rpc: &mut TcpStream, request: &[u8]) -> Result<(), Failure> {
    rpc.write_all(request).await?;
    let mut answer = [0; 256];
    let length = rpc.read(&mut answer).await?;
    if answer[..length].windows(NO_ERROR.len()).any(|window| window == NO_ERROR) {
        return Ok(());
    }
    Err(format!("serf rejected an RPC request: {}", String::from_utf8_lossy(&answer[..length])).into())
}

async fn read(output: ChildStdout, seen: watch::Sender<LogState>) {
    let mut lines = BufReader::new(output).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let mut fields = line.split_whitespace().skip_while(|field| *field != "serf:").skip(1);
        match (fields.next(), fields.next()) {
            (Some("EventMemberJoin:"), Some(name)) => {
                seen.send_modify(|seen| {
                    seen.alive.insert(name.to_owned());
                });
            }
            (Some("EventMemberFailed:" | "EventMemberLeave:"), Some(name)) => {
                seen.send_modify(|seen| {
                    seen.alive.remove(name);
                });
            }
            _ if line.contains(READY_LINE) => seen.send_modify(|seen| seen.is_ready = true),
            _ => {}
        }
    }
}
