//! One Python process in a slot, and the exchange of an item with it.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, Cause, ItemFailure, ItemRun, NamedFile, Pool};
use tokio::time::sleep;

use super::deliveries::{Deliveries, held_len};
use super::environments::Entry;
use super::shared_values;
use crate::items::{Capture, Collected, Invocation, Spool, Template, before_start, blocking};
use crate::process::linux::items::directory::Owner;
use crate::process::linux::items::pool::Exchange;
use crate::process::linux::items::slot::{Attempt, Outcome, Slot};
use crate::process::linux::items::supervision::Request;
use crate::process::linux::items::{cause, files};
use crate::process::linux::policy::Policy;
use crate::process::linux::usage::children;

/// The files through which the interpreter gets a large item, returns a large result, and reports which call of
/// an item is running.
const ITEM: &[u8] = b"in/item";
const RESULT: &str = "out/result";
const PROGRESS: &str = "out/progress";

/// The directory of the files that a call has written, and the environment variable that shows an interpreter that the
/// agent collects them.
const OUTPUT_FILES: &str = "out/files";
pub(super) const OUTPUT_FILES_VARIABLE: &str = "PHALANX_OUTPUT_FILES";

/// The values that replace the position in [`PROGRESS`] after an item that another worker should run, and after one that
/// has left [`OUTPUT_FILES`].
const UNFIT: u32 = u32::MAX;
const HAS_FILES: u32 = u32::MAX - 1;

/// The time between two measurements of an interpreter whose memory no cgroup limits.
const MEMORY_INTERVAL: Duration = Duration::from_millis(200);

/// How an exchange with an interpreter ended.
pub(super) enum Response {
    /// The interpreter has returned this output, and can take another item.
    Result(Bytes, Option<ItemFailure>),
    /// The interpreter had exited before it read the item.
    Unread(ItemFailure),
    /// The interpreter died in the call at this position, which is one of several in the item.
    Crashed(u32, ItemFailure),
    Failed(ItemFailure),
}

/// Dropping an interpreter kills it.
pub(super) struct Interpreter {
    pub(super) slot: Box<Slot>,
    /// The environment, unless the process uses the installed packages.
    pub(super) environment: Option<Arc<Entry>>,
    /// The open [`PROGRESS`] file, which the supervisor unlinks when the process exits.
    progress: File,
    owner: Owner,
    /// The batch whose function the process has.
    batch: Option<BatchId>,
}

impl Interpreter {
    pub(super) async fn start(
        mut slot: Box<Slot>,
        request: &Request,
        policy: &Policy,
    ) -> Result<Self, ItemFailure> {
        let (owner, environment) = (policy.user, policy.activated.clone());
        let directory = slot.site.directory.clone();
        let progress = blocking(move || {
            directory.create(PROGRESS.as_ref(), false, owner)?.write_all(&[0; 8])?;
            directory.read(PROGRESS.as_ref(), owner)
        });
        let progress = progress.await.map_err(before_start)?;
        slot.send(request).await;
        Ok(Self { slot, environment, progress, owner, batch: None })
    }

    /// Runs an item, except for the calls in `crashes`. `function` has the upload that the batch's items share.
    pub(super) async fn run(
        &mut self,
        run: &ItemRun,
        function: &Template,
        deliveries: &Deliveries,
        crashes: &[Bytes],
        capture: &mut Capture,
    ) -> Result<Response, ItemFailure> {
        let (owner, is_new_batch) = (self.owner, self.batch.replace(run.batch) != Some(run.batch));
        let site = &self.slot.site;
        if is_new_batch {
            Box::pin(files::stage_uploads(site, function, run)).await.map_err(before_start)?;
        }
        let is_in_file = run.item.file.is_some() || held_len(run).is_some();
        if let Some(len) = held_len(run) {
            Box::pin(deliveries.stage(site, (ITEM, len), run, owner)).await.map_err(before_start)?;
        } else if is_in_file {
            let file = |content| (NamedFile { path: ITEM.into(), is_executable: false, content }, 0);
            let input = Invocation {
                inputs: Vec::from_iter(run.item.file.clone().map(file)),
                ..Invocation::default()
            };
            files::stage_input(site, function, &input, run).await.map_err(before_start)?;
        }
        let item = run.item.values.first().filter(|_| !is_in_file).cloned().unwrap_or_default();
        let flags = Bytes::from(vec![is_new_batch.into(), is_in_file.into()]);
        let mut exchange = Exchange::with_values(Pool::Frames, run, &[&[flags, item], crashes].concat())?;
        let outcome = self.exchange(&mut exchange, run, function, capture).await;
        let slot = &mut self.slot;
        slot.is_spent |= !matches!(outcome, Ok(Outcome::Responded));
        Ok(match outcome {
            Ok(Outcome::Exited { exit, .. }) if !exchange.is_complete => {
                let failure = capture.failure(cause(exit));
                match slot.unread() == exchange.sent as u64 {
                    true => Response::Unread(failure),
                    false => self.crash(failure),
                }
            }
            Ok(_) => {
                let (output, failure) = exchange.result();
                Response::Result(Bytes::copy_from_slice(output), failure)
            }
            // The advice for other pooled processes does not apply.
            Err(ItemFailure { cause: Cause::Timeout, .. }) => {
                Response::Failed(ItemFailure::timeout(run.timeout.unwrap_or_default()))
            }
            // The kernel may have killed the supervisor together with the interpreter.
            Err(failure @ ItemFailure { cause: Cause::OutOfMemory, .. }) => self.crash(failure),
            Err(failure) => Response::Failed(failure),
        })
    }

    /// Sends an item, and provides the blobs that the interpreter requests until it has a result or exits.
    async fn exchange(
        &mut self,
        exchange: &mut Exchange,
        run: &ItemRun,
        template: &Template,
        capture: &mut Capture,
    ) -> Result<Outcome, ItemFailure> {
        loop {
            let attempt = Attempt { capture, exchange: Some(exchange), run };
            let outcome = watch_with_memory_limit(&mut self.slot, attempt, run).await?;
            let requested = shared_values::requested(exchange.result().0).filter(|_| exchange.is_complete);
            let Some(blob) = requested else { return Ok(outcome) };
            Box::pin(shared_values::stage(&self.slot.site, template, blob, run))
                .await
                .map_err(before_start)?;
            *exchange = Exchange::with_values(Pool::Frames, run, &[])?;
        }
    }

    fn position(&self) -> Option<u32> {
        let mut position = [0; 4];
        self.progress.read_exact_at(&mut position, 0).ok().map(|()| u32::from_ne_bytes(position))
    }

    /// Returns whether the last item has failed for lack of a module that another worker may have.
    pub(super) fn lacks_module(&self) -> bool {
        self.position() == Some(UNFIT)
    }

    /// Stores and removes the files that the last item has written.
    pub(super) async fn take_files(
        &mut self,
        template: &Template,
        run: &ItemRun,
        bytes_max: u64,
    ) -> Result<Collected, ItemFailure> {
        match self.position() {
            Some(HAS_FILES) => {}
            Some(_) => return Ok(Collected::default()),
            None => {
                return Err(ItemFailure::new(Cause::Storage, "cannot read the interpreter's progress file"));
            }
        }

        let site = &self.slot.site;
        let listed = Box::pin(files::Listed::read_below(site, OUTPUT_FILES, run, bytes_max)).await?;
        let collected = Box::pin(listed.store(template, run, None)).await?;

        let directory = site.directory.clone();
        blocking(move || directory.descend("out".as_ref(), None)?.remove(Path::new(OUTPUT_FILES))).await?;
        Ok(collected)
    }

    /// Blames the call that was running, if the item has several.
    fn crash(&self, failure: ItemFailure) -> Response {
        let mut progress = [0; 8];
        let _ = self.progress.read_exact_at(&mut progress, 0);
        let [a, b, c, d, count @ ..] = progress;
        match (u32::from_ne_bytes([a, b, c, d]), u32::from_ne_bytes(count)) {
            (position, count) if count > 1 && position < count => Response::Crashed(position, failure),
            _ => Response::Failed(failure),
        }
    }

    /// Opens and unlinks the file in which the process has left a large result.
    pub(super) async fn take_result(&mut self, bytes_max: u64) -> Result<Spool, ItemFailure> {
        let (directory, owner) = (self.slot.site.directory.clone(), self.owner);
        let (len, file) = blocking(move || {
            let file = directory.read(RESULT.as_ref(), owner)?;
            directory.descend("out".as_ref(), None)?.remove(Path::new(RESULT))?;
            Ok((file.metadata()?.len(), file))
        })
        .await?;
        if len > bytes_max {
            let message =
                format!("the result has {len} bytes, more than the worker allows (`item-bytes-max`)");
            return Err(ItemFailure::new(Cause::OutputLimit, &message));
        }
        Ok(Spool::from_file(file, len))
    }

    /// Returns a capture for an item's output, and a value that must outlive it.
    pub(super) fn capture(&self, bytes_max: u64) -> (Capture, impl Send + use<>) {
        let site = &self.slot.site;
        (Capture::new(site.spools.clone(), None, bytes_max), site.base.clone())
    }
}

/// Watches an item, and enforces its memory need if no cgroup does.
async fn watch_with_memory_limit(
    slot: &mut Slot,
    attempt: Attempt<'_>,
    run: &ItemRun,
) -> Result<Outcome, ItemFailure> {
    let limit = run.needs.get("memory").filter(|bytes| *bytes > 0.0 && !slot.site.groups.limits_memory);
    let watched = limit.zip(slot.site.supervisor.as_ref().map(std::process::Child::id));
    let exceeded = async {
        let (limit, supervisor) = watched?;
        loop {
            sleep(MEMORY_INTERVAL).await;
            if let Ok(used) = blocking(move || Ok(private_memory(supervisor))).await
                && used > limit as u64
            {
                return Some(format!(
                    "the interpreter used {} MiB of {} MiB",
                    used >> 20,
                    limit as u64 >> 20
                ));
            }
        }
    };
    let message = tokio::select! {
        biased;
        outcome = slot.watch(attempt) => return outcome,
        Some(message) = exceeded => message,
    };
    slot.kill().await;
    Err(ItemFailure::new(Cause::OutOfMemory, &message))
}

/// Returns the resident anonymous memory of a supervisor's program. Mapped files can be evicted, and forked
/// processes share pages, so counting either could kill an item that fits. Blocks.
fn private_memory(supervisor: u32) -> u64 {
    let kibibytes = children(supervisor).into_iter().filter_map(|pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    });
    kibibytes.max().unwrap_or_default() << 10
}
