//! Child processes under test. A child prints one line when it is ready, responds to each order with one
//! line, and exits when its stdin is closed.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use tokio::time::Instant;

use crate::Failure;
use crate::order::{Measurement, Order};

/// How long a child may take to become ready. This covers starting Erlang and forming a cluster.
const READY_MAX: Duration = Duration::from_secs(60);

/// How long one order may take. The slowest order starts 40,000 workers.
const ORDER_TIMEOUT: Duration = Duration::from_secs(900);

/// How long a third-party server may take to start listening.
const LISTEN_MAX: Duration = Duration::from_secs(20);

/// The number of output lines to buffer. Normally at most one is pending.
const LINES_WAITING_MAX: usize = 16;

/// A child process that speaks the benchmark's line protocol.
pub(crate) struct Helper {
    child: Child,
    /// The child's stdin. Closing it makes the child exit.
    input: ChildStdin,
    lines: Receiver<String>,
    /// The line that the child printed when it became ready.
    pub(crate) greeting: String,
}

impl Helper {
    /// Starts this executable in the given role, with `arguments`.
    pub(crate) fn role(role: &str, arguments: &[&str]) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--role", role]).args(arguments);
        Self::start(&mut command)
    }

    /// Starts a process and waits until it is ready.
    pub(crate) fn start(command: &mut Command) -> Result<Self, Failure> {
        let name = command.get_program().to_string_lossy().into_owned();
        let role = command.get_args().nth(1).map(OsStr::to_string_lossy).unwrap_or_default().into_owned();
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(format!("{name} has no piped stdin or stdout").into());
        };
        let (sender, lines) = sync_channel(LINES_WAITING_MAX);
        std::thread::spawn(move || {
            // The thread ends when the child closes its stdout or the receiver is dropped.
            let _ =
                BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line));
        });
        let mut helper = Self { child, input, lines, greeting: String::new() };
        helper.greeting =
            helper.line(READY_MAX).map_err(|error| format!("{name} {role} is not ready: {error}"))?;
        Ok(helper)
    }

    /// Sends an order and waits for its result. Any failed call is an error, because fast failures would
    /// inflate the results.
    pub(crate) fn execute(&mut self, order: &Order) -> Result<Measurement, Failure> {
        self.send(order)?;
        let figures = self.result()?;
        if figures.failed > 0.0 {
            let all = figures.calls + figures.failed;
            return Err(format!("{} of {all} calls failed", figures.failed).into());
        }
        Ok(figures)
    }

    /// Sends an order without waiting for its result.
    pub(crate) fn send(&mut self, order: &Order) -> Result<(), Failure> {
        Ok(writeln!(self.input, "{order}")?)
    }

    /// Waits for the result of an order sent with [`Self::send`].
    pub(crate) fn result(&self) -> Result<Measurement, Failure> {
        self.line(ORDER_TIMEOUT)?.parse()
    }

    fn line(&self, timeout: Duration) -> Result<String, Failure> {
        self.lines.recv_timeout(timeout).map_err(|_| "the process exited or timed out".into())
    }

    /// Returns the process's anonymous resident memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> f64 {
        memory_bytes(self.child.id())
    }

    /// Returns the process's CPU time so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        cpu_us(self.child.id())
    }

    /// Returns the CPU time of the process's exited descendants, in microseconds.
    pub(crate) fn children_cpu_us(&self) -> f64 {
        children_cpu_us(self.child.id()).unwrap_or_default()
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // `kill` may fail if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a process's CPU time so far, in microseconds. Uses the process's CPU clock, because the 10 ms
/// resolution of `/proc` is too coarse: a broker forwards hundreds of messages in that time.
#[cfg(target_os = "linux")]
fn cpu_us(process: u32) -> f64 {
    use nix::{time::ClockId, unistd::Pid};
    let process = Pid::from_raw(process.cast_signed());
    let clock = ClockId::pid_cpu_clock_id(process).and_then(ClockId::now);
    clock.map_or(0.0, |time| Duration::from(time).as_secs_f64() * 1e6)
}

#[cfg(not(target_os = "linux"))]
fn cpu_us(_: u32) -> f64 {
    0.0
}

/// Returns the CPU time of a process's exited children in microseconds, with a resolution of 10 ms.
fn children_cpu_us(process: u32) -> Option<f64> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The command name, in parentheses, may contain spaces.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace().skip(13);
    let mut hundredths = || fields.next()?.parse::<f64>().ok();
    Some((hundredths()? + hundredths()?) * 1e4)
}

/// Returns a process's anonymous resident memory (`RssAnon`) in bytes. File-backed pages are excluded.
pub(crate) fn memory_bytes(process: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or_default();
    line.split_whitespace().next().and_then(|kib| kib.parse::<f64>().ok()).unwrap_or_default() * 1024.0
}

/// Returns a loopback address whose port was free a moment ago. If another process takes it first, the row
/// reports an error.
pub(crate) fn free_address() -> Result<SocketAddr, Failure> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

/// A third-party server process whose output is discarded.
pub(crate) struct ExternalServer(Child);

impl ExternalServer {
    /// Starts the server without waiting for it.
    pub(crate) fn start(command: &mut Command) -> Result<Self, Failure> {
        let server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self(server.spawn()?))
    }

    /// Starts the server and waits until it listens on `address`.
    pub(crate) fn start_listening(command: &mut Command, address: SocketAddr) -> Result<Self, Failure> {
        let mut server = Self::start(command)?;
        let name = command.get_program().to_string_lossy();
        let deadline = Instant::now() + LISTEN_MAX;
        while TcpStream::connect(address).is_err() {
            if let Some(status) = server.0.try_wait()? {
                return Err(format!("{name} exited before listening: {status}").into());
            }
            if Instant::now() >= deadline {
                return Err(format!("timed out waiting for {name} to listen").into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    /// Returns the server's anonymous resident memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> f64 {
        memory_bytes(self.0.id())
    }

    /// Returns the server's CPU time so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        cpu_us(self.0.id())
    }
}

impl Drop for ExternalServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
