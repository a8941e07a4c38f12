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

use crate::agents::{Place, Running, eventually};
use crate::workers::{Cluster, at_control};

/// A pseudoterminal that stands in for the user's terminal and records all output.
pub(crate) struct Screen {
    ours: OwnedFd,
    theirs: OwnedFd,
    shown: Arc<Mutex<String>>,
}

impl Screen {
    pub(crate) fn open() -> Self {
        let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&ours).unwrap();
        unlockpt(&ours).unwrap();
        let name = ptsname(&ours, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let theirs = rustix::fs::open(name, flags, Mode::empty()).unwrap();
        let screen = Self { ours, theirs, shown: Arc::default() };
        screen.resize(33, 77);
        let (mut reading, shown) = (File::from(screen.ours.try_clone().unwrap()), screen.shown.clone());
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
        tcsetwinsize(&self.ours, size).unwrap();
    }

    pub(crate) fn stream(&self) -> Stdio {
        self.theirs.as_fd().try_clone_to_owned().unwrap().into()
    }

    /// Starts a shell script on `worker-1` with `exec -t`, attached to this terminal.
    fn exec(&self, place: &Place, script: &str) -> Running {
        let arguments = at_control(&["exec", "-t", "worker-1", "--env", "MARK=here"], &["sh", "-c", script]);
        place.start_at(&arguments, self.stream(), self.stream(), self.stream())
    }

    fn modes(&self) -> Termios {
        tcgetattr(&self.theirs).unwrap()
    }

    fn types(&self, keys: &[u8]) {
        File::from(self.ours.try_clone().unwrap()).write_all(keys).unwrap();
    }

    /// Closes the terminal, waits until no process uses it, and returns all of its output.
    pub(crate) fn close(self) -> String {
        let Self { ours, theirs, shown } = self;
        drop(theirs);
        // The reader thread has its own handle to the master, and drops it when it exits.
        drop(ours);
        eventually("the terminal's output is fully read", || (Arc::strong_count(&shown) == 1).then_some(()));
        shown.lock().unwrap().clone()
    }

    pub(crate) fn shows(&self, text: &str) {
        eventually(&format!("{text:?} is shown"), || self.shown.lock().unwrap().contains(text).then_some(()));
    }
}

fn is_raw(modes: &Termios) -> bool {
    !modes.local_modes.intersects(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
}

#[test]
fn keys_screen_and_size_are_those_of_the_terminal_here() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let screen = Screen::open();
    let before = screen.modes();
    assert!(!is_raw(&before));
    let script = "trap 'stty size' WINCH; trap 'echo caught $MARK; exit 9' INT; stty size; read line; echo got $line; \
                  while :; do sleep 0.05; done";
    let mut running = screen.exec(&place, script);
    screen.shows("33 77");
    assert!(is_raw(&screen.modes()), "the local terminal must be in raw mode");
    screen.types(b"a word\r");
    screen.shows("got a word");
    screen.resize(44, 88);
    running.signal(Signal::WINCH);
    screen.shows("44 88");
    screen.types(b"\x03");
    screen.shows("caught here");
    assert_eq!(running.end().code, 9);
    let after = screen.modes();
    assert_eq!(after.local_modes, before.local_modes, "the terminal modes must be restored");
    assert_eq!((after.input_modes, after.output_modes), (before.input_modes, before.output_modes));
}

#[test]
fn the_terminal_is_put_back_whatever_comes() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let screen = Screen::open();
    let before = screen.modes().local_modes;
    let deaf = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
    let mut running = screen.exec(&place, deaf);
    screen.shows("ready");
    running.signal(Signal::TERM);
    // Send two different signals, because two of the same kind may be merged.
    running.signal(Signal::HUP);
    assert_eq!(running.end().code, 130, "the second signal must end the CLI itself");
    assert_eq!(screen.modes().local_modes, before);

    let arguments = at_control(&["exec", "-t", "worker-1"], &["no-such-program"]);
    let denied = place.start_at(&arguments, screen.stream(), screen.stream(), screen.stream());
    assert_eq!(denied.end().code, 255);
    assert_eq!(screen.modes().local_modes, before);
    let piped = place.run(&arguments).ends_with(255);
    assert!(piped.err.contains("-t needs a terminal"), "{piped:?}");

    let running = screen.exec(&place, "echo again; sleep 1000");
    screen.shows("again");
    cluster.control.signal(Signal::KILL);
    cluster.control.end();
    assert_eq!(running.end().code, 255, "a lost connection must exit with 255");
    assert_eq!(screen.modes().local_modes, before);
}

#[test]
fn a_terminal_gets_the_bytes_of_others_as_they_are_when_it_asks_for_them() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let coloured = ["sh", "-c", "printf '\\033[31mred\\n'"];
    let task = place.run(&at_control(&["task", "run", "worker-1"], &coloured)).ends_with(0).out;
    let shown = |words: &[&str], program: &[&str]| {
        let screen = Screen::open();
        let arguments = at_control(words, program);
        place.start_at(&arguments, Stdio::null(), screen.stream(), screen.stream()).end();
        screen.close()
    };
    let logs = ["task", "logs", "-f", task.trim()];
    assert!(shown(&logs, &[]).starts_with("\\u{1b}[31mred\r\n"));
    assert!(shown(&[&logs[..], &["--raw"]].concat(), &[]).starts_with("\u{1b}[31mred\r\n"));
    assert_eq!(
        place.run(&at_control(&logs, &[])).ends_with(0).out,
        "\u{1b}[31mred\n",
        "piped output must not be escaped"
    );
    assert_eq!(
        shown(&["exec", "worker-1"], &coloured),
        "\u{1b}[31mred\r\n",
        "the output of exec must not be escaped"
    );
}
