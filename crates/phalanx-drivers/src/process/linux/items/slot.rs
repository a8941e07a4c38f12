//! The worker's handle to a slot: a directory and a supervisor that the items of one batch use in turn.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use phalanx_jobs::items::{Cause, ItemFailure, ItemRun, ItemWarning, Pool, STOP_GRACE, WarningKind};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::ioctl_fionread;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::activity::{Activity, activity};
use super::directory::{Directory, give};
use super::memory_kills::MemoryKills;
use super::meter::Meter;
use super::pool::{Exchange, stray_output};
use super::site::{Site, reap};
use super::supervision::{Remains, Report, Request, Restrictions, Setup};
use crate::fault::reported;
use crate::items::{Capture, FIRST_SAMPLE, GRACE, blocking, not_started};
use crate::output::Stream;
use crate::process::class::Exit;
use crate::process::linux::isolation::disk::SMALL_BYTES;
use crate::process::linux::isolation::limiter::Excess;
use crate::process::linux::isolation::{denial_hint, temporary};
use crate::process::linux::policy::Policy;
use crate::process::linux::protocol::{encode, take};
use crate::process::linux::supervisor::SUPERVISE_ITEMS;
use crate::process::linux::usage::{descendants, sample_item};

/// How long a supervisor may take to start, to read a request or to reset its directory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest time between two measurements of an item's disk usage.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a supervisor may take to report that it has killed an item.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of one read of an item's output: the capacity of a pipe.
const READ_BYTES: usize = 64 << 10;

/// The capacity of a pipe that has carried a large output. By default, all pipes of a user may take 64 MiB.
const BULK_PIPE_BYTES: usize = 256 << 10;

/// The run time below which the items of a pooled process share their checks, which would cost more than an item.
const SHORT: Duration = Duration::from_millis(5);

/// How long a pooled process may work after a line before that line is accepted with a warning.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new pooled process may take to read its input again, before it counts as one that never blocks there.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The socket to a supervisor.
struct Control {
    socket: UnixStream,
    buffer: BytesMut,
}

impl Control {
    /// Returns the next report. Cancellation safe.
    async fn next(&mut self) -> io::Result<Report> {
        loop {
            if let Some(report) = take(&mut self.buffer)? {
                return Ok(report);
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Dropping a slot kills its processes and removes its directory.
pub(super) struct Slot {
    control: Control,
    /// The pipes of standard output and standard error.
    pipes: [pipe::Receiver; 2],
    /// The standard input of a pooled process.
    stdin: Option<pipe::Sender>,
    buffer: Box<[u8]>,
    bytes_max: u64,
    kills: MemoryKills,
    meter: Meter,
    /// Whether the last program has exited and left files in `out/`. They stay until a reset is requested.
    pub(super) has_files: bool,
    /// When the directory and the kills were last checked.
    checked_at: Instant,
    /// The state in which a pooled process was found after its last line. Only one that reads can be checked.
    pub(super) idle_activity: Option<Activity>,
    /// Whether the slot must not get another item.
    pub(super) is_spent: bool,
    pub(super) has_sandbox: bool,
    pub(super) site: Site,
}

/// How an item ended that the worker did not stop.
pub(super) enum Outcome {
    Exited {
        exit: Exit,
        remains: Remains,
    },
    /// A pooled process has responded, and keeps running.
    Responded,
}

impl Remains {
    /// Returns a warning if a pooled process has left a process or a file, because neither is kept.
    pub(super) fn pool_warning(&self) -> Option<ItemWarning> {
        let killed = self.straggler.as_ref().map(|it| ItemWarning::new(WarningKind::KilledProcess, &it.name));
        killed.or_else(|| Some(ItemWarning::new(WarningKind::DiscardedFile, self.leftover.as_ref()?)))
    }
}

/// The state of one item while it runs.
pub(super) struct Attempt<'a> {
    pub(super) capture: &'a mut Capture,
    pub(super) exchange: Option<&'a mut Exchange>,
    pub(super) run: &'a ItemRun,
}

impl Slot {
    /// Starts the supervisor of a site whose uploads are in place.
    pub(super) async fn start(
        mut site: Site,
        policy: &Policy,
        restrictions: Restrictions,
        is_pool: bool,
        run: &ItemRun,
    ) -> io::Result<Self> {
        let ((socket, theirs), stdout, stderr) =
            (std::os::unix::net::UnixStream::pair()?, io::pipe()?, io::pipe()?);
        // A program can open `/dev/stdout` only if its user owns the pipe.
        give(&stdout.1, policy.user).and(give(&stderr.1, policy.user))?;
        let stdin = is_pool.then(|| {
            let path = site.base.entry(site.fifo().file_name().unwrap_or_default());
            mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
            let stdin = pipe::OpenOptions::new().read_write(true).open_sender(path)?;
            give(&stdin, policy.user).map(|()| stdin)
        });
        let stdin = stdin.transpose()?;
        let mut command = Command::new(policy.supervisor.program());
        command.arg0("phalanx-supervise").arg(SUPERVISE_ITEMS).env_clear().current_dir("/").process_group(0);
        site.supervisor =
            Some(command.stdin(OwnedFd::from(theirs)).stdout(stdout.1).stderr(stderr.1).spawn()?);
        drop(command);
        let setup = Setup {
            directory: site.path.clone(),
            stdin: if is_pool { site.fifo() } else { "/dev/null".into() },
            is_pool,
            shared: site.shared_paths().0.into_iter().map(Into::into).collect(),
            cgroup_joins: site.groups.procs_files(),
            restrictions,
            inherits_umask: run.inheritance.umask,
            is_isolated: policy.isolation.is_some(),
            user: policy.user,
            user_groups: policy.user_groups.clone(),
            no_new_privileges: policy.no_new_privileges,
        };
        socket.set_nonblocking(true)?;
        let stdout = {
            let _entered = is_pool.then(|| run.reactor.enter());
            pipe::Receiver::from_owned_fd(stdout.0.into())?
        };
        let mut slot = Self {
            control: Control { socket: UnixStream::from_std(socket)?, buffer: BytesMut::new() },
            pipes: [stdout, pipe::Receiver::from_owned_fd(stderr.0.into())?],
            stdin,
            buffer: vec![0; READ_BYTES].into(),
            bytes_max: policy.item_bytes_max,
            kills: MemoryKills::open(&site.groups),
            checked_at: Instant::now(),
            meter: Meter::new(),
            has_files: false,
            idle_activity: None,
            is_spent: false,
            has_sandbox: setup.restrictions.sandbox.is_some(),
            site,
        };
        slot.control.socket.write_all(&encode(&setup)?).await?;
        slot.ready().await?;
        Ok(slot)
    }

    /// Waits until the supervisor has reset the directory. Returns `false` if uploads have to be restored.
    pub(super) async fn ready(&mut self) -> io::Result<bool> {
        // The supervisor looks at each upload.
        let limit = RESPONSE_TIMEOUT + Duration::from_millis(self.site.uploads as u64);
        match timeout(limit, self.control.next()).await?? {
            Report::Ready => Ok(true),
            Report::Incomplete => Ok(false),
            Report::Failed(why) => Err(reported(&why)),
            Report::Exited { .. } => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// Sends a request. If that fails, the socket is closed, so that waiting for a report fails too.
    pub(super) async fn send(&mut self, request: &Request) {
        let socket = &mut self.control.socket;
        let sending = async { timeout(RESPONSE_TIMEOUT, socket.write_all(&encode(request)?)).await? };
        if sending.await.is_err() {
            self.is_spent = true;
            let _ = self.control.socket.shutdown().await;
        }
    }

    /// Returns the number of bytes in the standard input that the pooled process has not read.
    pub(super) fn unread(&self) -> u64 {
        self.stdin.as_ref().and_then(|stdin| ioctl_fionread(stdin).ok()).unwrap_or_default()
    }

    /// Returns whether the standard output has bytes that were not read.
    pub(super) fn has_output(&self) -> bool {
        ioctl_fionread(&self.pipes[0]).is_ok_and(|bytes| bytes > 0)
    }

    /// Returns whether nothing has disturbed an idle slot, so that it can take another item.
    pub(super) fn is_intact(&mut self) -> bool {
        if Instant::now() < self.checked_at + SHORT {
            return true;
        }
        self.checked_at = Instant::now();
        !self.kills.has_risen() && self.site.check_present().is_ok() && !self.site.was_cleaned()
    }

    /// Collects an item's output until it ends. After a failure, none of its processes is left.
    pub(super) async fn watch(&mut self, mut attempt: Attempt<'_>) -> Result<Outcome, ItemFailure> {
        let (started, mut stop) = (Instant::now(), attempt.run.stop.listen());
        self.meter.start_item();
        self.has_files = false;
        if let Some(account) = &self.site.account {
            account.spooled.store(0, Ordering::Relaxed);
            account.is_disturbed.store(self.site.is_disk_full(), Ordering::SeqCst);
        }
        // The item of a pooled process is published with its first sample, so that a short one costs nothing.
        if attempt.exchange.is_none() {
            attempt.capture.publish(attempt.run);
        }
        let ended = tokio::select! {
            biased;
            () = stop.requested() => Err(ItemFailure::new(Cause::Cancelled, "")),
            ended = self.follow(&mut attempt, started) => ended,
        };
        let ended = match ended {
            Err(ItemFailure { cause: Cause::Cancelled, .. }) => ended,
            ended => self.check_neighbours().await.and(ended),
        };
        let failure = match ended {
            Ok(Outcome::Responded) if Instant::now() < self.checked_at + SHORT => return ended,
            Ok(outcome) => match self.check_disturbance(attempt.capture) {
                Ok(()) => return Ok(outcome),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        attempt.exchange = None;
        if let Cause::Cancelled | Cause::Timeout = failure.cause {
            // The item has failed, whatever it does in its grace period.
            let grace = if failure.cause == Cause::Timeout { GRACE } else { STOP_GRACE };
            self.send(&Request::Terminate).await;
            if let Ok(None) = self.pump(&mut attempt, Instant::now() + grace).await {
                self.send(&Request::Kill).await;
                let _ = self.pump(&mut attempt, Instant::now() + KILL_TIMEOUT).await;
            }
        }
        self.is_spent = true;
        if !self.has_files {
            self.kill().await;
        }
        let _ = self.drain(Stream::Stdout, &mut attempt).await;
        let _ = self.drain(Stream::Stderr, &mut attempt).await;
        self.check_disturbance(attempt.capture).and(Err(failure))
    }

    /// Returns the failure of a program that has exited.
    pub(super) fn failure(&self, capture: &Capture, cause: Cause) -> ItemFailure {
        let failure = capture.failure(cause);
        match denial_hint(&capture.tail) {
            Some(hint) if self.has_sandbox => {
                ItemFailure::new(cause, &format!("{} ({hint})", failure.message))
            }
            _ => failure,
        }
    }

    /// Returns whether this slot's user is to blame for a lack of disk space. Without isolation, everyone is.
    async fn is_to_blame(&self, is_full: bool) -> Result<bool, ItemFailure> {
        let Some(account) = self.site.account.clone() else { return Ok(true) };
        blocking(move || Ok(account.assign_blame(is_full))).await
    }

    /// Fails if another user has filled the disk during the item, which may have ignored a failed write.
    async fn check_neighbours(&mut self) -> Result<(), ItemFailure> {
        let Some(account) = self.site.account.clone() else { return Ok(()) };
        if self.site.is_disk_full() {
            // A pooled process would keep its files.
            self.is_spent |= self.is_to_blame(true).await?;
        }
        match account.is_disturbed.load(Ordering::SeqCst) {
            true => Err(ItemFailure::new(
                Cause::Shortage,
                &blocking(move || Ok(account.explain_shortage())).await?,
            )),
            false => Ok(()),
        }
    }

    /// Fails if the item has lost its directory, or a process for lack of memory.
    fn check_disturbance(&mut self, capture: &mut Capture) -> Result<(), ItemFailure> {
        self.checked_at = Instant::now();
        if self.kills.has_risen() {
            if self.site.groups.limits_memory {
                return Err(capture.failure(Cause::OutOfMemory));
            }
            self.is_spent = true;
            capture.warn(WarningKind::MemoryKill, "");
        }
        if self.site.was_cleaned() {
            self.is_spent = true;
            capture.warn(WarningKind::Cleanup, "");
        }
        self.site.check_present()
    }

    /// Waits for the item's end, and enforces its time limit and its disk limit.
    async fn follow(&mut self, attempt: &mut Attempt<'_>, started: Instant) -> Result<Outcome, ItemFailure> {
        let deadline = attempt.run.timeout.and_then(|limit| started.checked_add(limit));
        let mut interval = FIRST_SAMPLE;
        loop {
            let alarm = deadline.into_iter().fold(Instant::now() + interval, Instant::min);
            if let Some(outcome) = self.pump(attempt, alarm).await? {
                self.complete(attempt).await?;
                if interval > FIRST_SAMPLE && matches!(outcome, Outcome::Responded) {
                    self.sample(attempt, started).await;
                }
                // In a stream of short items, a later item finds an extra line.
                let is_streaming = attempt.run.is_followed
                    && self.idle_activity.is_some()
                    && Instant::now() < started + SHORT;
                if !is_streaming && attempt.exchange.as_ref().is_some_and(|it| it.pool == Pool::Lines) {
                    Box::pin(self.confirm_line(attempt)).await?;
                }
                return Ok(outcome);
            }
            if Some(alarm) == deadline {
                let mut failure = ItemFailure::timeout(attempt.run.timeout.unwrap_or_default());
                if attempt.exchange.is_some() {
                    failure.message += "; check that the pooled process flushes its output after each result";
                }
                return Err(failure);
            }
            let before = Instant::now();
            self.sample(attempt, started).await;
            if before < started + MEASURE_INTERVAL {
                interval += FIRST_SAMPLE;
                continue;
            }
            self.check_disk(attempt.capture.len()).await?;
            self.check_neighbours().await?;
            // Measuring a large tree must not take more than a small share of the time.
            interval = MEASURE_INTERVAL.max((Instant::now() - before) * 20);
        }
    }

    /// Publishes the item's output and its usage so far.
    async fn sample(&mut self, attempt: &Attempt<'_>, started: Instant) {
        attempt.capture.publish(attempt.run);
        if let Some(supervisor) = self.site.supervisor.as_ref().map(std::process::Child::id)
            && let Ok(Some(sample)) = blocking(move || Ok(sample_item(supervisor.into()))).await
        {
            self.meter.add(sample, Instant::now() - started, &mut attempt.run.probe.lock().usage);
        }
    }

    /// Waits until a pooled process is idle, and fails if it writes another line first.
    async fn confirm_line(&mut self, attempt: &mut Attempt<'_>) -> Result<(), ItemFailure> {
        let Some(supervisor) = self.site.supervisor.as_ref().map(std::process::Child::id) else {
            return Ok(());
        };
        let (started, fifo) = (Instant::now(), self.site.fifo());
        while matches!(self.idle_activity, None | Some(Activity::Reading)) {
            let found = activity(supervisor, &fifo);
            self.complete(attempt).await?;
            let waited = Instant::now() - started;
            let is_opaque = self.idle_activity.is_none()
                && (found == Some(Activity::Polling) || waited >= FIRST_READ_TIMEOUT);
            if is_opaque || matches!(found, None | Some(Activity::Reading)) {
                self.idle_activity = found;
                break;
            } else if waited >= CONFIRM_TIMEOUT {
                self.idle_activity = found;
                attempt.capture.warn(WarningKind::BusyProcess, "");
            } else {
                sleep(waited / 8).await;
            }
        }
        Ok(())
    }

    /// Returns whether a pooled process that writes lines cannot be seen to wait for its input.
    pub(super) fn is_opaque(&self) -> bool {
        self.idle_activity.is_some_and(|activity| activity != Activity::Reading)
    }

    /// Returns whether a pooled process may still be working on an item for which it has written a result.
    pub(super) fn may_be_busy(&self) -> bool {
        self.is_opaque() || self.site.supervisor.as_ref().is_some_and(|it| descendants(it.id()).len() > 1)
    }

    /// Ends the input of a pooled process, and checks that it exits without another line, file or process.
    pub(super) async fn confirm_by_exit(&mut self) -> Option<ItemWarning> {
        (self.stdin, self.is_spent) = (None, true);
        let (mut deadline, mut has_printed) = (pin!(sleep(CONFIRM_TIMEOUT)), false);
        let ([stdout, stderr], (first, second)) = (&mut self.pipes, self.buffer.split_at_mut(READ_BYTES / 2));
        let report = loop {
            tokio::select! {
                biased;
                report = self.control.next() => break report.ok(),
                () = &mut deadline => break None,
                Ok(1..) = stdout.read(first) => has_printed = true,
                Ok(1..) = stderr.read(second) => {}
            }
        };
        match report {
            // A process that was seen to wait may print a summary at the end of its input.
            _ if self.is_opaque() && (has_printed || self.has_output()) => {
                Some(ItemWarning::new(WarningKind::ExtraLine, ""))
            }
            Some(Report::Exited { remains, .. }) => remains.pool_warning(),
            // An idle event loop may keep running.
            _ if self.idle_activity == Some(Activity::Polling) => None,
            _ => Some(ItemWarning::new(WarningKind::BusyProcess, "")),
        }
    }

    /// Kills the slot's processes, including its supervisor.
    pub(super) async fn kill(&mut self) {
        self.is_spent = true;
        let _ = self.control.socket.shutdown().await;
        let (supervisor, path) = (self.site.supervisor.take(), self.site.path.clone());
        let _ = tokio::task::spawn_blocking(move || reap(supervisor, &path)).await;
    }

    /// Moves bytes until the item ends, or returns `None` at `alarm`.
    async fn pump(
        &mut self,
        attempt: &mut Attempt<'_>,
        alarm: Instant,
    ) -> Result<Option<Outcome>, ItemFailure> {
        let mut alarm = pin!(sleep_until(alarm));
        loop {
            if let (Some(exchange), Some(stdin)) = (&mut attempt.exchange, &self.stdin) {
                if exchange.is_complete {
                    return Ok(Some(Outcome::Responded));
                }
                if !exchange.unsent().is_empty() {
                    exchange.sent += stdin.try_write(exchange.unsent()).unwrap_or_default();
                }
            }
            let has_unsent = attempt.exchange.as_ref().is_some_and(|exchange| !exchange.unsent().is_empty());
            let stream = tokio::select! {
                biased;
                report = self.control.next() => {
                    if let Ok(Report::Exited { remains, .. }) = &report {
                        self.has_files = remains.has_files;
                        remains.reaped.inspect(|it| self.meter.add_exit(*it, &mut attempt.run.probe.lock().usage));
                    }
                    return outcome(report).map(Some);
                }
                () = &mut alarm => return Ok(None),
                Some(_) = async { Some(self.stdin.as_ref()?.writable().await) }, if has_unsent => continue,
                _ = self.pipes[1].readable() => Stream::Stderr,
                _ = self.pipes[0].readable() => Stream::Stdout,
            };
            if let Some((pipe, len)) = self.bulk_output(stream, attempt) {
                attempt.capture.splice(pipe, len).await?;
            } else {
                match self.pipes[stream as usize].try_read(&mut self.buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Ok(0) | Err(_) => return outcome(Err(ErrorKind::UnexpectedEof.into())).map(Some),
                    Ok(length) => attempt.receive(stream, &self.buffer[..length]).await?,
                }
            }
            if let Some(account) = &self.site.account {
                account.spooled.store(attempt.capture.len(), Ordering::Relaxed);
            }
            // Waiting for readiness never yields, so a flood would starve the timer and other tasks.
            tokio::task::consume_budget().await;
        }
    }

    /// Returns the pipe of a large standard output and the number of bytes in it, if those are worth a splice.
    fn bulk_output(&self, stream: Stream, attempt: &Attempt<'_>) -> Option<(File, u64)> {
        if !matches!(stream, Stream::Stdout)
            || attempt.exchange.is_some()
            || !attempt.capture.has_large_output()
        {
            return None;
        }

        let pipe = &self.pipes[0];
        let len = ioctl_fionread(pipe).ok()?;
        if len < READ_BYTES as u64 / 2 {
            return None;
        }

        // This fails once the pipes of the worker's user have reached their limit, which only costs time.
        let _ = rustix::pipe::fcntl_setpipe_size(pipe, BULK_PIPE_BYTES);
        Some((pipe.as_fd().try_clone_to_owned().ok()?.into(), len))
    }

    /// Reads what a pipe holds now. The runtime may not yet know that it is readable.
    async fn drain(&mut self, stream: Stream, attempt: &mut Attempt<'_>) -> Result<(), ItemFailure> {
        let pipe = &self.pipes[stream as usize];
        let mut remaining = ioctl_fionread(pipe).unwrap_or_default();
        while remaining > 0
            && let Ok(length @ 1..) = rustix::io::read(pipe, &mut self.buffer[..])
        {
            remaining = remaining.saturating_sub(length as u64);
            attempt.receive(stream, &self.buffer[..length]).await?;
        }
        Ok(())
    }

    /// Reads the rest of the output of an item that has ended.
    async fn complete(&mut self, attempt: &mut Attempt<'_>) -> Result<(), ItemFailure> {
        self.drain(Stream::Stderr, attempt).await?;
        self.drain(Stream::Stdout, attempt).await?;
        // A response that precedes the item belongs to something else.
        match &attempt.exchange {
            Some(exchange)
                if exchange.is_complete && (!exchange.unsent().is_empty() || self.unread() > 0) =>
            {
                Err(stray_output())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the item uses more than its limit, or more than nine tenths of the space that it could get.
    async fn check_disk(&self, spooled: u64) -> Result<(), ItemFailure> {
        let (directory, cache) = (self.site.directory.clone(), self.site.cache.clone());
        let (shared, temporary) = (self.site.shared_paths(), temporary::beside(&self.site.path));
        let measure = move || {
            let used = directory.usage(|path| !shared.cover(path))
                + Directory::open(&temporary).map_or(0, |it| it.usage(|_| true));
            cache.make_space(if used + spooled > SMALL_BYTES { (used + spooled) / 9 } else { 0 });
            directory.free_bytes().map(|free| (used, free))
        };
        let (used, free) = blocking(measure).await?;
        let used = used + spooled;
        let is_full = self.site.account.is_some() && self.site.is_disk_full();
        let is_large = (used > SMALL_BYTES && used / 9 > free) || is_full;
        let advice = match used {
            used if used > self.bytes_max => "more than the worker allows (`item-bytes-max`)",
            _ if !is_large || !self.is_to_blame(is_full).await? => return Ok(()),
            _ if is_full => "and the items and tasks of its user have filled the worker's disk",
            _ => "which nearly fills the worker's disk",
        };
        Err(ItemFailure::new(Cause::OutputLimit, &format!("the item's files use {used} bytes, {advice}")))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // A pooled process may still have to flush its own files.
        if self.stdin.take().is_some()
            && !self.is_spent
            && let Ok(request) = encode(&Request::Finish)
        {
            let _ = self.control.socket.try_write(&request);
        }
    }
}

impl Attempt<'_> {
    async fn receive(&mut self, stream: Stream, bytes: &[u8]) -> Result<(), ItemFailure> {
        match (&mut self.exchange, stream) {
            (Some(exchange), Stream::Stdout) => exchange.receive(bytes),
            _ => self.capture.write(stream, bytes).await,
        }
    }
}

fn outcome(report: io::Result<Report>) -> Result<Outcome, ItemFailure> {
    match report {
        Ok(Report::Exited { remains: Remains { excess: Some(excess), .. }, .. }) => {
            let cause =
                if matches!(excess, Excess::Memory { .. }) { Cause::OutOfMemory } else { Cause::Aborted };
            Err(ItemFailure::new(cause, &excess.to_string()))
        }
        Ok(Report::Exited { exit, remains }) => Ok(Outcome::Exited { exit, remains }),
        Ok(Report::Failed(why)) => Err(not_started(reported(&why))),
        Ok(Report::Ready | Report::Incomplete) | Err(_) => Err(ItemFailure::new(
            Cause::WorkerLost,
            "the item's supervisor process died: check the worker's machine",
        )),
    }
}
