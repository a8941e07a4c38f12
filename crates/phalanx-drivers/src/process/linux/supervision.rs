//! The supervisor: a small process between the worker and one program. It keeps running after either of them
//! exits, for as long as it is needed.
//!
//! The supervisor is the program's parent, so it never misses the exit. It is a subreaper, so processes that
//! leave the program's group cannot escape. Its standard input closes when the worker's process dies for any
//! reason, so nothing is left behind. For a kept program it then waits for the worker's next process.
//!
//! It uses threads instead of an async runtime: one that reads requests and never blocks, one for each of the
//! program's standard streams, and the main thread, which waits for the program.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{sleep, spawn};
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{getpid, set_child_subreaper};
use rustix::thread::set_no_new_privs;
use tokio::time::Instant;

use super::child::Child;
use super::deadlines::Watchdog;
use super::isolation::denial_hint;
use super::isolation::limiter::{Excess, Limiter};
use super::log::{CHUNK_BYTES_MAX, LogWriter};
use super::outlet::Outlet;
use super::protocol::{Ended, Expiry, Report, Request, StartSpec, SupervisorStatus, encode, read};
use super::requests::{RequestHandler, Stdin, listen};
use super::task_dir::{is_abandoned, write_end};
use super::tree::{Tree, sweep};
use super::{cgroup, inheritance};
use crate::output::Tail;
use crate::process::class::{Chunk, Exit, STDIN_WRITES_MAX, Stream};

/// How long to wait for an exited program's streams to close if an unrelated process holds them open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The time step of output rate limiting.
pub(super) const OUTPUT_STEP: Duration = Duration::from_millis(50);

/// Runs the supervisor until the program has exited and been reported. Returns the supervisor's exit code.
pub(super) fn run(no_new_privileges: bool) -> i32 {
    // The supervisor may outlive the worker, so it must not hold descriptors that others wait on.
    inheritance::close_files();
    inheritance::leave_terminal();
    let Ok(worker) = io::stdout().as_fd().try_clone_to_owned() else { return 1 };
    let sink = Arc::new(Sink::new(File::from(worker)));
    let mut requests = io::stdin();
    let Ok(Some(Request::Start(begin))) = read::<Request>(&mut requests) else { return 1 };
    // Set this before any thread is spawned, so that all descendants inherit it.
    let restricted = if no_new_privileges { set_no_new_privs(true) } else { Ok(()) };
    let ended = restricted.map_err(io::Error::from).and_then(|()| supervise(&begin, &sink));
    // The worker may be down.
    crate::secrets::remove_for(&begin.directory);
    match ended {
        Ok(ended) => sink.send(&Report::Ended(ended)),
        Err(error) => sink.send(&Report::Failed(error.to_string())),
    }
    0
}

/// The destination of a program's output and reports: the log, and the worker while it is connected.
pub(super) struct Sink {
    state: Mutex<SinkState>,
}

struct SinkState {
    worker: Option<Box<dyn Write + Send>>,
    log: Option<LogWriter>,
    log_has_failed: bool,
    emits_output: bool,
    counts: [u64; 2],
    /// The offset up to which output was sent to a worker process.
    sent: u64,
    tail: Tail,
}

impl Sink {
    fn new(worker: File) -> Self {
        let state = SinkState {
            worker: Some(Box::new(worker)),
            log: None,
            log_has_failed: false,
            emits_output: false,
            counts: [0; 2],
            sent: 0,
            tail: Tail::default(),
        };
        Self { state: Mutex::new(state) }
    }

    fn with<T>(&self, work: impl FnOnce(&mut SinkState) -> T) -> T {
        work(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn open_log(&self, begin: &StartSpec) {
        self.with(|state| {
            let has_log = begin.log_bytes_max > 0;
            state.log = has_log.then(|| LogWriter::new(begin.directory.clone(), begin.log_bytes_max));
            state.emits_output = begin.emits_output;
        });
    }

    pub(super) fn send(&self, report: &Report) {
        self.with(|state| _ = state.send(report));
    }

    /// Returns the hint for a denial that the last lines of the output report.
    fn denial_hint(&self) -> Option<&'static str> {
        self.with(|state| state.tail.clone())
            .into_lines()
            .iter()
            .find_map(|line| denial_hint(line.as_bytes()))
    }

    fn forward(&self, outlet: Option<&Outlet>, stream: Stream, bytes: &[u8]) {
        match outlet {
            Some(outlet) => outlet.send(stream, bytes, || self.output(stream, bytes)),
            None => self.output(stream, bytes),
        }
    }

    fn output(&self, stream: Stream, bytes: &[u8]) {
        self.with(|state| {
            state.counts[stream as usize] += bytes.len() as u64;
            state.tail.push(stream, bytes);
            let Some(log) = &mut state.log else { return };
            let (offset, written) = log.append(stream, bytes);
            let end = log.end();
            // Output that cannot be written leaves a gap in the log but is still sent to the worker.
            if let Err(error) = written
                && !std::mem::replace(&mut state.log_has_failed, true)
            {
                state.send(&Report::LogFailed(error.to_string()));
            }
            let report = if state.emits_output {
                Report::Output(Chunk { offset, stream, bytes: Bytes::copy_from_slice(bytes) })
            } else {
                Report::Logged { end }
            };
            if state.send(&report) {
                state.sent = end;
            }
        });
    }

    /// Connects a restarted worker to this supervisor. Sends the worker the program's current status, and
    /// directs all later reports to it.
    pub(super) fn attach_worker(&self, worker: UnixStream, pid: i32, stdin: &Stdin) {
        self.with(|state| {
            let end = state.log.as_ref().map_or(0, LogWriter::end);
            state.worker = Some(Box::new(worker));
            // Read the stdin queue length while holding the sink's lock. No requests arrive at this point, so
            // the length changes only under that lock.
            let stdin_waiting = stdin.waiting();
            state.send(&Report::Status(SupervisorStatus {
                pid,
                end,
                sent: state.sent,
                stdin_waiting,
                enforces_deadlines: true,
            }));
        });
    }
}

impl SinkState {
    /// Sends a report to the worker and returns whether that succeeded.
    fn send(&mut self, report: &Report) -> bool {
        let Some(worker) = &mut self.worker else { return false };
        let written = encode(report).and_then(|frame| worker.write_all(&frame));
        if written.is_err() {
            // The worker's process has died. The request thread decides whether the program continues.
            self.worker = None;
        }
        written.is_ok()
    }
}

fn supervise(begin: &StartSpec, sink: &Arc<Sink>) -> io::Result<Ended> {
    // Hold the lock for this process's lifetime, so that a worker that evicts old logs sees that this task's
    // directory is in use.
    let _in_use = super::task_dir::lock(&begin.directory)?;
    sink.open_log(begin);
    if is_abandoned(&begin.directory) {
        return Err(io::Error::other("the restarted worker has abandoned the task"));
    }
    let listener = if begin.keeps { Some(listen(&begin.directory)?) } else { None };
    set_child_subreaper(Some(getpid()))?;
    // The supervisor needs this too: while SIGCHLD is ignored, the kernel discards exit statuses.
    inheritance::reset_signals()?;
    // Start the child before any thread, so that it can be forked.
    let Child { pid, input, outputs, terminal } = Child::start(begin.terminal)?;
    let tree = Arc::new(Tree::new(pid));
    let limiter = Limiter::start(begin.sampled_limits.unwrap_or_default())?;
    let worker = sink.clone();
    let watchdog = Watchdog::start(begin.deadlines, tree.clone(), move || worker.send(&Report::Expired));
    sink.send(&Report::Started { pid: tree.pid(), enforces_deadlines: true });

    let outlet = if begin.is_attached { Some(Arc::new(Outlet::take()?)) } else { None };
    let mut pumps = Pumps::new(sink, outlet.as_ref(), begin.output_bytes_per_step);
    for (output, stream) in outputs {
        pumps.start(output, stream);
    }
    let stdin = Arc::new(Stdin::default());
    let writes = feed(begin, input, terminal.as_ref(), &stdin, sink)?;
    let handler = RequestHandler {
        writes,
        stdin,
        tree: tree.clone(),
        watchdog: watchdog.clone(),
        terminal,
        directory: begin.directory.clone(),
        environment: begin.launch.environment.clone(),
        mask: begin.mask.clone(),
        listener,
        sink: sink.clone(),
    };
    handler.start();

    let status = tree.wait()?;
    let expiry = watchdog.expiry();
    let is_clear = sweep();
    pumps.wait();
    let excess = limiter.take();
    let out_of_memory =
        cgroup::was_out_of_memory(&begin.cgroups) || matches!(excess, Some(Excess::Memory { .. }));
    let hint = if begin.sandbox.is_some() && !status.success() { sink.denial_hint() } else { None };
    if let Some(why) = excess.map(|it| it.to_string()).or(hint.map(str::to_owned)) {
        sink.forward(outlet.as_deref(), Stream::Stderr, format!("phalanx: {why}\n").as_bytes());
    }
    if is_clear {
        cgroup::Cgroups { directories: begin.cgroups.clone(), ..Default::default() }.clear();
    }
    let ended = finish(begin, status, out_of_memory, expiry, sink)?;
    if let Some(outlet) = outlet {
        outlet.end(&ended);
    }
    Ok(ended)
}

/// The threads that read the program's output streams to their end.
struct Pumps {
    sink: Arc<Sink>,
    outlet: Option<Arc<Outlet>>,
    step_bytes: u64,
    started: usize,
    /// The number of threads that are processing output rather than waiting for the program.
    busy: Arc<AtomicUsize>,
    end: SyncSender<()>,
    ended: Receiver<()>,
}

impl Pumps {
    fn new(sink: &Arc<Sink>, outlet: Option<&Arc<Outlet>>, step_bytes: u64) -> Self {
        let (end, ended) = sync_channel(2);
        let (sink, outlet) = (sink.clone(), outlet.cloned());
        Self { sink, outlet, step_bytes, started: 0, busy: Arc::default(), end, ended }
    }

    fn start(&mut self, mut source: File, stream: Stream) {
        self.started += 1;
        let (sink, busy, end) = (self.sink.clone(), self.busy.clone(), self.end.clone());
        let (outlet, step_bytes) = (self.outlet.clone(), self.step_bytes);
        spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            let (mut in_step, mut step_began) = (0, Instant::now());
            loop {
                match source.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(length) => {
                        busy.fetch_add(1, Ordering::SeqCst);
                        sink.forward(outlet.as_deref(), stream, &buffer[..length]);
                        in_step += length as u64;
                        if in_step >= step_bytes {
                            // The time spent forwarding the output counts toward the step.
                            sleep(OUTPUT_STEP.saturating_sub(step_began.elapsed()));
                            (in_step, step_began) = (0, Instant::now());
                        }
                        busy.fetch_sub(1, Ordering::SeqCst);
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(_) => break,
                }
            }
            // This fails if the main thread has stopped waiting.
            let _ = end.send(());
        });
    }

    /// Waits until all of the program's output streams have ended. It keeps waiting while a slow worker
    /// delays the output, but gives up on a stream that an unrelated process holds open.
    fn wait(self) {
        let mut open = self.started;
        while open > 0 {
            match self.ended.recv_timeout(DRAIN_TIMEOUT) {
                Ok(()) => open -= 1,
                Err(_) if self.busy.load(Ordering::SeqCst) > 0 => {}
                Err(_) => return,
            }
        }
    }
}

/// Spawns the thread that feeds the child process. The thread first writes the launcher's instructions, and
/// then writes the program's input to standard input or the terminal. Returns the write queue if input is
/// open.
fn feed(
    begin: &StartSpec,
    mut input: PipeWriter,
    terminal: Option<&File>,
    stdin: &Arc<Stdin>,
    sink: &Arc<Sink>,
) -> io::Result<Option<SyncSender<Bytes>>> {
    let terminal = terminal.map(File::try_clone).transpose()?;
    let is_open = begin.stdin_open || terminal.is_some();
    let launch = encode(&(&begin.launch, &begin.user_groups, &begin.sandbox))?;
    let (writes, to_write) = sync_channel::<Bytes>(STDIN_WRITES_MAX);
    let (stdin, sink) = (stdin.clone(), sink.clone());
    if !is_open {
        stdin.close();
    }
    spawn(move || {
        let mut written = input.write_all(&launch);
        let mut input: Box<dyn Write> = match &terminal {
            Some(terminal) => {
                drop(input);
                Box::new(terminal)
            }
            None => Box::new(input),
        };
        for bytes in to_write {
            if written.is_ok() {
                written = input.write_all(&bytes);
            }
            sink.with(|state| {
                stdin.taken(written.is_err());
                state.send(if written.is_ok() { &Report::StdinTaken } else { &Report::StdinLost });
            });
        }
    });
    Ok(is_open.then_some(writes))
}

fn finish(
    begin: &StartSpec,
    status: ExitStatus,
    out_of_memory: bool,
    expiry: Option<Expiry>,
    sink: &Sink,
) -> io::Result<Ended> {
    if let Ok(error) = fs::read_to_string(&begin.launch.error_file)
        && !error.is_empty()
    {
        return Err(io::Error::other(error));
    }
    let exit = match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, signal) => Exit::Signal(signal.unwrap_or_default()),
    };
    let ended = sink.with(|state| {
        let [stdout_bytes, stderr_bytes] = state.counts;
        let mut last_lines = std::mem::take(&mut state.tail).into_lines();
        last_lines.iter_mut().for_each(|line| begin.mask.apply(line));
        Ended { exit, stdout_bytes, stderr_bytes, last_lines, out_of_memory, sent: state.sent, expiry }
    });
    if begin.log_bytes_max > 0 {
        // If this fails, the exit status is missing from the log, but the task still receives it.
        let _ = write_end(&begin.directory, &ended);
    }
    Ok(ended)
}
