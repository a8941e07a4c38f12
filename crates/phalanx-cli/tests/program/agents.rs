//! The environment of a test, and CLI commands that run in the background.

use std::net::UdpSocket;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Stdio};

use phalanx::Secret;
use rustix::process::Signal;
#[allow(unused_imports, reason = "not every test executable uses all of these")]
pub(crate) use test_kit::{Agent, CommandOutput, eventually, within};
use test_kit::{Launcher, Process};

/// A temporary working directory for agents and commands. It contains the cluster's `secret`, the matching
/// `worker` credential, and the unrelated secret `other`.
pub(crate) struct TestEnv(Launcher);

impl TestEnv {
    pub(crate) fn new() -> Self {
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

/// A command that runs in the background. It is killed on drop.
pub(crate) struct Running(Process);

impl Running {
    pub(crate) fn child(&mut self) -> &mut Child {
        &mut self.0
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.0.signal(signal.as_raw()).unwrap();
    }

    /// Waits for the command to exit, and returns the output that has not been read yet.
    pub(crate) fn wait(self) -> CommandOutput {
        self.0.output().unwrap().into()
    }
}

/// Returns a loopback address that never responds, and the UDP socket that reserves it.
pub(crate) fn unresponsive_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
