//! A running `launch.sh` on a host: its input, and the reports among its output.

use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{sleep, timeout};

use crate::exit::Failure;

/// How long each step of a start may take.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for the rest of the output after the process has exited, and for its exit after the last report.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The limits on the output that an error quotes.
const LINES_MAX: usize = 4;
const LINE_BYTES_MAX: u64 = 1_024;

/// The input that the script waits for.
pub(super) enum Request {
    Program,
    Token,
}

/// The reason why a host has no worker.
pub(super) enum End {
    /// The worker has stopped gracefully.
    Stopped,
    /// Another attempt cannot succeed.
    Unfit(String),
    Failed(String),
    /// The connection has ended before the script.
    Disconnected(String),
}

impl End {
    pub(super) fn failed(error: impl Into<Failure>) -> Self {
        Self::Failed(error.into().to_string())
    }
}

/// Dropping a shell kills the local process, which closes the standard input of the remote one.
pub(super) struct Shell {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<Receiver>,
    line: Vec<u8>,
    /// The last lines since the last report.
    tail: VecDeque<String>,
    /// Whether the host's end of the tunnel accepts connections from other machines.
    pub(super) is_exposed: bool,
}

impl Shell {
    pub(super) fn spawn(mut command: Command) -> Result<Self, End> {
        let (reader, writer) = io::pipe().map_err(End::failed)?;
        let output = BufReader::new(Receiver::from_owned_fd(reader.into()).map_err(End::failed)?);
        command.stdin(Stdio::piped()).stdout(writer.try_clone().map_err(End::failed)?).stderr(writer);
        // Ctrl-C must reach only this process, which still needs the connection to stop the items.
        let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(|error| {
            End::Failed(format!("cannot run {}: {error}", command.as_std().get_program().display()))
        })?;
        let input = child.stdin.take();
        Ok(Self { input, child, output, line: Vec::new(), tail: VecDeque::new(), is_exposed: false })
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), End> {
        let Some(input) = &mut self.input else { return Err(End::Stopped) };
        match timeout(STEP_TIMEOUT, input.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(timeout(2 * EXIT_TIMEOUT, self.end()).await.unwrap_or_else(|_| self.timed_out())),
        }
    }

    pub(super) async fn request(&mut self) -> Result<Request, End> {
        timeout(STEP_TIMEOUT, self.read()).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Waits until the script or the connection ends. Cancellation safe.
    pub(super) async fn end(&mut self) -> End {
        loop {
            if let Err(end) = self.read().await {
                return end;
            }
        }
    }

    /// Stops the worker gracefully.
    pub(super) async fn close(&mut self) {
        self.input = None;
        self.end().await;
        let _ = timeout(EXIT_TIMEOUT, self.child.wait()).await;
    }

    pub(super) fn timed_out(&mut self) -> End {
        self.tail.push_front(format!("the start made no progress for {STEP_TIMEOUT:?}"));
        End::Failed(self.quote())
    }

    fn quote(&mut self) -> String {
        self.tail.make_contiguous().join("; ")
    }

    async fn read(&mut self) -> Result<Request, End> {
        while let Some(line) = self.read_line().await {
            let line = line.trim().trim_start_matches("phalanx: ").trim_end_matches('.');
            match line.strip_prefix("phalanx-launch ") {
                Some("started") => self.tail.clear(),
                Some("send-program") => return Ok(Request::Program),
                Some("send-token") => {
                    self.tail.clear();
                    return Ok(Request::Token);
                }
                Some("exposed") => self.is_exposed = true,
                Some("stopped") => return Err(End::Stopped),
                Some("unfit") => return Err(End::Unfit(self.quote())),
                Some("failed") => return Err(End::Failed(self.quote())),
                _ if line.is_empty() => {}
                _ => self.tail.push_back(line.to_owned()),
            }
            self.tail.drain(..self.tail.len().saturating_sub(LINES_MAX));
        }
        if self.tail.is_empty() {
            let status = self.child.wait().await.map_err(End::failed)?;
            self.tail.push_back(format!("the connection has ended ({status})"));
        }
        Err(End::Disconnected(self.quote()))
    }

    async fn read_line(&mut self) -> Option<String> {
        let mut output = (&mut self.output).take(LINE_BYTES_MAX);
        // A proxy or a master connection may keep the pipe open.
        let exited = async {
            let _ = self.child.wait().await;
            sleep(EXIT_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            _ = output.read_until(b'\n', &mut self.line) => {}
            () = exited => {}
        }
        (!self.line.is_empty()).then(|| String::from_utf8_lossy(&take(&mut self.line)).into_owned())
    }
}
