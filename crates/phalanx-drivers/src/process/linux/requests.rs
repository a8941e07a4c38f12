//! The supervisor's handling of requests from the worker process that started it and from later ones.
//!
//! One thread reads requests and never blocks on anything else. End of input means that the worker's process
//! has exited, and the program is killed unless it is kept. For a kept program, the supervisor listens on a
//! socket in the task's directory, accessible only to the worker's user, and serves later worker processes
//! one at a time.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::thread::{sleep, spawn};
use std::time::Duration;

use bytes::Bytes;
use rustix::process::Signal;

use super::deadlines::Watchdog;
use super::protocol::{Report, Request, read};
use super::supervision::Sink;
use super::task_dir::{is_abandoned, socket};
use super::terminal;
use super::tree::Tree;
use crate::output::Mask;

/// The delay after failing to accept a worker's connection, for example because the machine is out of file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The state of the write queue for a program's standard input.
#[derive(Debug, Default)]
pub(super) struct Stdin {
    waiting: AtomicU32,
    is_closed: AtomicBool,
}

impl Stdin {
    /// Records that a write to the program's standard input has left the queue. If `is_lost` is set, the
    /// input counts as closed, so all later writes are lost too.
    pub(super) fn taken(&self, is_lost: bool) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        if is_lost {
            self.is_closed.store(true, Ordering::SeqCst);
        }
    }

    /// Returns the number of queued writes, or `None` if standard input is closed.
    pub(super) fn waiting(&self) -> Option<u32> {
        (!self.is_closed.load(Ordering::SeqCst)).then(|| self.waiting.load(Ordering::SeqCst))
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}

/// Binds a socket in a task's directory. If the program outlives the agent, its supervisor waits on this
/// socket for the restarted worker to connect.
pub(super) fn listen(directory: &Path) -> io::Result<UnixListener> {
    let directory = File::open(directory)?;
    let listener = UnixListener::bind(socket(&directory))?;
    // The directory is private, so no other user can connect before the mode is set.
    std::fs::set_permissions(socket(&directory), Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// The part of the supervisor that executes the worker's requests.
pub(super) struct RequestHandler {
    pub(super) writes: Option<SyncSender<Bytes>>,
    pub(super) stdin: Arc<Stdin>,
    pub(super) tree: Arc<Tree>,
    pub(super) watchdog: Watchdog,
    pub(super) terminal: Option<File>,
    pub(super) directory: PathBuf,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) mask: Mask,
    /// The socket on which the supervisor waits for a restarted worker to reconnect, or `None` if the program
    /// does not outlive the worker process.
    pub(super) listener: Option<UnixListener>,
    pub(super) sink: Arc<Sink>,
}

impl RequestHandler {
    /// Spawns the thread that serves requests from worker processes. When the worker's process is gone, the
    /// thread kills the program, unless the program is still meant to outlive that process.
    pub(super) fn start(mut self) {
        spawn(move || {
            self.serve(&mut io::stdin());
            while let Some(listener) = self.listener.take().filter(|_| !is_abandoned(&self.directory)) {
                let accepted = listener.accept().and_then(|(stream, _)| Ok((stream.try_clone()?, stream)));
                self.listener = Some(listener);
                match accepted {
                    Ok((mut requests, stream)) => {
                        self.sink.attach_worker(stream, self.tree.pid(), &self.stdin);
                        self.serve(&mut requests);
                    }
                    Err(_) => sleep(ACCEPT_BACKOFF),
                }
            }
            self.tree.kill();
        });
    }

    /// Executes the requests of one worker process until it disconnects.
    fn serve(&mut self, requests: &mut impl Read) {
        while let Ok(Some(request)) = read::<Request>(requests) {
            match request {
                Request::Write(bytes) => self.write(bytes),
                Request::CloseStdin => {
                    self.stdin.close();
                    self.writes = None;
                }
                Request::Signal(number) => {
                    if let Some(signal) = Signal::from_named_raw(number) {
                        self.tree.signal(signal);
                    }
                }
                Request::Kill => self.tree.kill(),
                Request::StopKeeping => self.listener = None,
                Request::Resize(size) => {
                    if let Some(terminal) = &self.terminal {
                        // If the resize fails, the terminal keeps its size.
                        let _ = terminal::resize(terminal, size);
                    }
                }
                Request::GetEnvironment => {
                    let (sink, report) =
                        (self.sink.clone(), Report::Environment(self.environment.clone(), self.mask.clone()));
                    // Reply on another thread, because the worker may still be writing a request and not
                    // reading yet.
                    spawn(move || sink.send(&report));
                }
                Request::Update { lease, grace_ms } => self.watchdog.update(lease, grace_ms),
                Request::Stopping => self.watchdog.note_stopping(),
                Request::Start(_) => return,
            }
        }
    }

    /// Queues a write to standard input. The worker limits outstanding writes, so the queue is never full.
    fn write(&self, bytes: Bytes) {
        let Some(queue) = &self.writes else { return };
        self.stdin.waiting.fetch_add(1, Ordering::SeqCst);
        if let Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) = queue.try_send(bytes) {
            self.stdin.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }
}
