//! Tests of `exec -t`, which connects the local terminal to a pseudoterminal on a worker.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Termios, Winsize, tcgetattr, tcsetwinsize};

use crate::agents::{Running, TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// A pseudoterminal that stands in for the user's terminal and records all output.
pub(crate) struct Screen {
    master: OwnedFd,
    slave: OwnedFd,
    shown: Arc<Mutex<String>>,
}

impl Screen {
    pub(crate) fn open() -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let slave = rustix::fs::open(name, flags, Mode::empty()).unwrap();
        let screen = Self { master, slave, shown: Arc::default() };
        screen.resize(33, 77);
        let (mut reading, shown) = (File::from(screen.master.try_clone().unwrap()), screen.shown.clone());
        // The thread exits when no process has the slave open any more.
        std::thread::spawn(move || {
            let mut buffer = [0; 4_096];
            while let Ok(length @ 1..) = reading.read(&mut buffer) {
                shown.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..length]));
            }
        });
        screen
    }

    pub(crate) fn resize(&self, rows: u16, columns: u16) {
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.master, size).unwrap();
    }

    pub(crate) fn stream(&self) -> Stdio {
        self.slave.as_fd().try_clone_to_owned().unwrap().into()
    }

    /// Starts a shell script on `worker-1` with `exec -t`, attached to this terminal.
    fn exec(&self, env: &TestEnv, script: &str) -> Running {
        let arguments = via_control(&["exec", "-t", "worker-1", "--env", "MARK=here"], &["sh", "-c", script]);
        env.start_with(&arguments, self.stream(), self.stream(), self.stream())
    }

    fn modes(&self) -> Termios {
        tcgetattr(&self.slave).unwrap()
    }

    fn send_keys(&self, keys: &[u8]) {
        File::from(self.master.try_clone().unwrap()).write_all(keys).unwrap();
    }

    /// Closes the terminal, waits until no process uses it, and returns all of its output.
    pub(crate) fn close(self) -> String {
        let Self { master, slave, shown } = self;
        drop(slave);
        // The reader thread has its own handle to the master, and drops it when it exits.
        drop(master);
        eventually("the terminal's output is fully read", || (Arc::strong_count(&shown) == 1).then_some(()));
        shown.lock().unwrap().clone()
    }

    pub(crate) fn wait_for_text(&self, text: &str) {
        eventually(&format!("{text:?} is shown"), || self.shown.lock().unwrap().contains(text).then_some(()));
    }
}

fn is_raw(modes: &Termios) -> bool {
    !modes.local_modes.intersects(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
}

#[test]
fn keys_output_and_window_size_are_forwarded() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let screen = Screen::open();
    let before = screen.modes();
    assert!(!is_raw(&before));
    let script = "trap 'stty size' WINCH; trap 'echo caught $MARK; exit 9' INT; stty size; read line; echo got $line; \
                  while :; do sleep 0.05; done";
    let mut running = screen.exec(&env, script);
    screen.wait_for_text("33 77");
    assert!(is_raw(&screen.modes()), "the local terminal must be in raw mode");
    screen.send_keys(b"a word\r");
    screen.wait_for_text("got a word");
    screen.resize(44, 88);
    running.signal(Signal::WINCH);
    screen.wait_for_text("44 88");
    screen.send_keys(b"\x03");
    screen.wait_for_text("caught here");
    assert_eq!(running.wait().code, 9);
    let after = screen.modes();
    assert_eq!(after.local_modes, before.local_modes, "the terminal modes must be restored");
    assert_eq!((after.input_modes, after.output_modes), (before.input_modes, before.output_modes));
}

#[test]
fn terminal_is_restored_after_any_failure() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let screen = Screen::open();
    let before = screen.modes().local_modes;
    // If both signals are pending at once, the CLI may receive either of them first, and forwards that one.
    let ignores_signals = "trap '' TERM HUP; echo ready; while :; do sleep 0.05; done";
    let mut running = screen.exec(&env, ignores_signals);
    screen.wait_for_text("ready");
    running.signal(Signal::TERM);
    // Send two different signals, because two of the same kind may be merged.
    running.signal(Signal::HUP);
    assert_eq!(running.wait().code, 130, "the second signal must end the CLI itself");
    assert_eq!(screen.modes().local_modes, before);

    let arguments = via_control(&["exec", "-t", "worker-1"], &["no-such-program"]);
    let denied = env.start_with(&arguments, screen.stream(), screen.stream(), screen.stream());
    assert_eq!(denied.wait().code, 255);
    assert_eq!(screen.modes().local_modes, before);
    let piped = env.run(&arguments).exits_with(255);
    assert!(piped.err.contains("-t needs a terminal"), "{piped:?}");

    let running = screen.exec(&env, "echo again; sleep 1000");
    screen.wait_for_text("again");
    cluster.control.signal(Signal::KILL);
    cluster.control.wait();
    assert_eq!(running.wait().code, 255, "a lost connection must exit with 255");
    assert_eq!(screen.modes().local_modes, before);
}

#[test]
fn escape_sequences_reach_a_terminal_only_on_request() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let coloured = ["sh", "-c", "printf '\\033[31mred\\n'"];
    let task = env.run(&via_control(&["task", "run", "worker-1"], &coloured)).exits_with(0).out;
    let shown = |args: &[&str], program: &[&str]| {
        let screen = Screen::open();
        let arguments = via_control(args, program);
        env.start_with(&arguments, Stdio::null(), screen.stream(), screen.stream()).wait();
        screen.close()
    };
    let logs = ["task", "logs", "-f", task.trim()];
    assert!(shown(&logs, &[]).starts_with("\\u{1b}[31mred\r\n"));
    assert!(shown(&[&logs[..], &["--raw"]].concat(), &[]).starts_with("\u{1b}[31mred\r\n"));
    assert_eq!(
        env.run(&via_control(&logs, &[])).exits_with(0).out,
        "\u{1b}[31mred\n",
        "piped output must not be escaped"
    );
    assert_eq!(
        shown(&["exec", "worker-1"], &coloured),
        "\u{1b}[31mred\r\n",
        "the output of exec must not be escaped"
    );
}
