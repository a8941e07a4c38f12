//! Pseudo-terminals for programs. The supervisor holds the master side, and the launcher makes the other side
//! its controlling terminal.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::process::{ioctl_tiocsctty, setsid};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::stdio::dup2_stdin;
use rustix::termios::{Winsize, tcsetwinsize};

use crate::process::class::TerminalSize;

/// The end-of-file character, Ctrl-D.
pub(super) const END_OF_INPUT: u8 = 4;

/// Opens a pseudo-terminal and returns the supervisor's side and the program's side.
pub(super) fn open(size: TerminalSize) -> io::Result<(File, OwnedFd)> {
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&ours)?;
    unlockpt(&ours)?;
    let name = ptsname(&ours, Vec::new())?;
    let theirs = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?;
    resize(&ours, size)?;
    Ok((File::from(ours), theirs))
}

/// Resizes the terminal, which sends SIGWINCH to its foreground process group.
pub(super) fn resize(ours: impl AsFd, size: TerminalSize) -> io::Result<()> {
    let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(ours, size)?)
}

/// Makes the terminal on standard output this process's controlling terminal and standard input. The process
/// becomes a session leader, and the session gets SIGHUP when the supervisor's side closes.
pub(super) fn take() -> io::Result<()> {
    setsid()?;
    let terminal = io::stdout();
    ioctl_tiocsctty(terminal.as_fd())?;
    Ok(dup2_stdin(terminal.as_fd())?)
}
