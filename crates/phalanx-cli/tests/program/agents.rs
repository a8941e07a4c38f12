//! The environment of a test, and CLI commands that run in the background.

use std::fs::File;
use std::net::{TcpStream, ToSocketAddrs, UdpSocket};
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Once};

use phalanx::Secret;
use rustix::process::Signal;
#[allow(unused_imports, reason = "not every test executable uses all of these")]
pub(crate) use test_kit::{Agent, CommandOutput, eventually, within};
use test_kit::{Launcher, Process, TIMEOUT, TimedReader};

/// A temporary working directory for agents and commands. It contains the cluster's `secret`, the matching
/// `worker` credential, and the unrelated secret `other`.
pub(crate) struct TestEnv(Launcher);

impl TestEnv {
    pub(crate) fn new() -> Self {
        static SIGNALS: Once = Once::new();
        SIGNALS.call_once(catch_ignored_signals);

        let (launcher, secret) = (Launcher::temporary(env!("CARGO_BIN_EXE_phalanx")), Secret::random());
        let (worker, other) = (secret.worker_credential().expose(), Secret::random().expose());
        for (file, text) in [("secret", secret.expose()), ("worker", worker), ("other", other)] {
            launcher.write(file, &(text + "\n")).unwrap();
        }
        Self(launcher)
    }

    /// Like [`Self::new`], for a test that reads debug messages or checks that no message contains some text.
    pub(crate) fn with_debug_logs() -> Self {
        let mut env = Self::new();
        env.log_filter = Some("info,phalanx=debug".to_owned());
        env
    }

    /// Starts a command in the background, with its output piped.
    pub(crate) fn start(&self, arguments: &[&str], input: Stdio) -> Running {
        self.start_with(arguments, input, Stdio::piped(), Stdio::piped())
    }

    /// Starts a command in the background with SIGHUP ignored, as `nohup` does.
    pub(crate) fn start_nohup(&self, arguments: &[&str]) -> Running {
        self.start_wrapped(&["sh", "-c", "trap '' HUP; exec \"$@\"", "sh"], arguments, Stdio::null())
    }

    /// Starts a command in the background through `wrapper`, a command line that must `exec` its remaining
    /// arguments.
    pub(crate) fn start_wrapped(&self, wrapper: &[&str], arguments: &[&str], input: Stdio) -> Running {
        Self(self.wrapped(wrapper)).start(arguments, input)
    }

    /// Starts a command in the background with the given standard streams.
    pub(crate) fn start_with(
        &self,
        arguments: &[&str],
        input: Stdio,
        output: Stdio,
        errors: Stdio,
    ) -> Running {
        Running(Process::spawn(self.command(arguments).stdin(input).stdout(output).stderr(errors)).unwrap())
    }
}

impl Deref for TestEnv {
    type Target = Launcher;

    fn deref(&self) -> &Launcher {
        &self.0
    }
}

impl DerefMut for TestEnv {
    fn deref_mut(&mut self) -> &mut Launcher {
        &mut self.0
    }
}

/// Keeps children from inheriting the signals that this process ignores if a script has started it with `&` or `nohup`. A
/// signal that has a handler gets its default action in a child.
fn catch_ignored_signals() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let Some(mask) = status.lines().find_map(|line| line.strip_prefix("SigIgn:")) else { return };
    let ignored = u64::from_str_radix(mask.trim(), 16).unwrap();

    for signal in [Signal::HUP, Signal::INT, Signal::QUIT].map(Signal::as_raw) {
        if ignored & (1 << (signal - 1)) != 0 {
            signal_hook::flag::register(signal, Arc::default()).unwrap();
        }
    }
}

/// A command that runs in the background. It is killed on drop.
pub(crate) struct Running(Process);

impl Running {
    pub(crate) fn child(&mut self) -> &mut Process {
        &mut self.0
    }

    /// Returns an unbuffered reader of the standard output. [`Self::wait`] returns what it leaves unread.
    pub(crate) fn stdout(&mut self) -> TimedReader<File> {
        TimedReader::new(self.0.stdout.as_ref().unwrap().as_fd().try_clone_to_owned().unwrap().into())
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.0.signal(signal.as_raw()).unwrap();
    }

    /// Waits for the command to exit, and returns the output that has not been read yet.
    pub(crate) fn wait(self) -> CommandOutput {
        self.0.output().unwrap().into()
    }
}

/// Opens a TCP connection whose reads and writes fail instead of hanging.
pub(crate) fn connect_tcp(address: impl ToSocketAddrs) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Returns a loopback address that never responds, and the UDP socket that reserves it.
pub(crate) fn unresponsive_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

/// Returns an argument for `sleep` that identifies the processes of one test on this machine.
pub(crate) fn unique_seconds() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("86400.{}{:03}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}
