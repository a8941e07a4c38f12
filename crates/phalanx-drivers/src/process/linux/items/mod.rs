//! Runs batch items as programs.
//!
//! Each running item of a batch occupies a *slot*. A slot keeps its supervisor process, cgroups, directory and pooled process
//! for the next item, because creating them takes ten times as long as running a short program.

mod activity;
pub(super) mod artifacts;
mod background;
mod files;
mod memory_kills;
mod meter;
mod pool;
mod python;
mod share_scans;
mod site;
mod slot;
mod success;
mod supervision;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use phalanx_base::Resources;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{
    BatchId, Cause, ChunkHash, ItemEnd, ItemFailure, ItemRun, ItemWarning, Launcher, Piece, Pool, UnixUser,
    WarningKind,
};
use tokio::time::{Instant, sleep};

use self::activity::Activity;
use self::directory::as_path;
use self::environments::{Environments, Recipe, blame_worker};
use self::pool::{Exchange, stray_output};
pub(super) use self::python::environments;
pub use self::python::{Interpreters, Python};
use self::share_scans::DeferredScan;
use self::site::Site;
use self::slot::{Attempt, Outcome, Slot};
use self::success::Success;
use self::supervision::{Request, Restrictions, Spawn};
pub(super) use self::supervision::{exec_limited, run as supervise};
use super::isolation::temporary;
use super::policy::{Permit, Policy, SEARCH};
use crate::fault::{Fault, described, reported};
use crate::items::{
    Cache, Capture, Collected, Invocation, Template, before_start, blocking, directory, lock, not_started,
    thread_limits,
};
use crate::output::Stream;
use crate::process::class::{Exit, Limits, ProcessError, Run};
use crate::secrets::SecretStore;

/// How long a slot may be idle. Slots are checked at the same interval, so an idle slot ends after one to two such periods.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The [`Launcher`] of the process class.
pub(super) struct ProcessLauncher {
    policy: Arc<Policy>,
    pub(super) cache: Arc<Cache>,
    batches: Mutex<SortedMap<BatchId, Arc<Batch>>>,
}

impl std::fmt::Debug for ProcessLauncher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProcessLauncher").finish_non_exhaustive()
    }
}

struct Batch {
    template: Template,
    /// The recipe of the batch's Python environment, and a launcher that runs programs in that environment. The launcher is
    /// created on first use.
    python: Option<(Recipe, tokio::sync::OnceCell<ProcessLauncher>)>,
    idle: Mutex<Vec<IdleSlot>>,
    /// Whether `inspect` has tested a pooled process of this batch by closing its standard input. The test is needed only if
    /// the worker cannot observe that the process waits for input after it has written a result.
    is_tested: AtomicBool,
    /// Whether a scan has found that the shared files have changed. From then on, they are scanned after every item.
    has_changed_share: AtomicBool,
    /// A warning about a pooled process that has ended, until the warning is reported. The mutex is held while `end_slots`
    /// checks the processes that it ends.
    doubt: Arc<tokio::sync::Mutex<Option<ItemWarning>>>,
}

struct IdleSlot {
    slot: Box<Slot>,
    since: Instant,
    /// The devices of the slot's last item. A pooled process can only be reused for an item with the same devices.
    devices: Vec<(String, String)>,
    /// The resource needs from which the slot's limits were derived.
    needs: Arc<Resources>,
}

impl Batch {
    fn take(&self, run: &ItemRun) -> Option<Box<Slot>> {
        let mut idle = lock(&self.idle);
        let fits = |slot: &IdleSlot| self.template.command.pool.is_none() || slot.devices == run.devices;
        idle.iter()
            .rposition(|idle| {
                fits(idle) && idle.needs == run.needs && idle.slot.site.secrets.0 == run.secrets
            })
            .map(|position| idle.remove(position).slot)
            .filter(|slot| slot.site.share.as_ref().is_none_or(|share| share.is_usable()))
            .filter(|slot| {
                !slot.site.scans.has_failed() && slot.site.inputs.as_ref() == files::lasting_inputs(run)
            })
    }

    /// Waits until a slot's directory is reset, and restores changed uploads. Returns whether the slot is usable.
    async fn refresh(&self, slot: &mut Slot, run: &ItemRun) -> bool {
        match slot.ready().await {
            Ok(_) if !slot.is_intact() || slot.site.is_disk_full() => false,
            Ok(false) if !slot.site.was_cleaned() => {
                let restored = Box::pin(files::restore_uploads(&slot.site, &self.template, run)).await;
                slot.send(&Request::Record).await;
                restored.is_ok() && slot.ready().await.is_ok()
            }
            is_ready => is_ready.unwrap_or_default(),
        }
    }

    fn put(&self, slot: Box<Slot>, run: &ItemRun) {
        if !slot.is_spent {
            let (devices, needs) = (run.devices.clone(), run.needs.clone());
            lock(&self.idle).push(IdleSlot { slot, since: Instant::now(), devices, needs });
        }
    }

    /// Returns a deferred check of the shared files, if the program has succeeded too quickly to justify a check of its own.
    fn defer_scan(
        &self,
        slot: &Slot,
        outcome: &Result<Outcome, ItemFailure>,
        run: &ItemRun,
        run_time: Duration,
    ) -> Option<DeferredScan> {
        let Site { share: Some(share), scans, directory, .. } = &slot.site else { return None };
        let has_succeeded = matches!(outcome, Ok(Outcome::Exited { exit, remains }) if exit.is_success() && remains.straggler.is_none());
        if !has_succeeded
            || slot.is_spent
            || run.on_exit.is_none()
            || self.has_changed_share.load(Ordering::Relaxed)
        {
            return None;
        }
        scans.defer(share, directory, run_time)
    }

    async fn await_scan(&self, scan: DeferredScan) -> Result<(), ItemFailure> {
        scan.await.inspect_err(|_| self.has_changed_share.store(true, Ordering::Relaxed))
    }

    /// Saves the output files of a program that has failed, releases its slot, and returns the failure.
    async fn salvage(
        &self,
        mut slot: Box<Slot>,
        outcome: Result<Outcome, ItemFailure>,
        capture: &mut Capture,
        run: &ItemRun,
    ) -> Result<Collected, ItemFailure> {
        let files = match outcome {
            Ok(Outcome::Exited { exit, .. }) => {
                Err(blame_disk(slot.failure(capture, cause(exit)), &slot.site))
            }
            outcome => outcome.map(|_| Collected::default()),
        };

        if let (Err(failure), true) = (&files, slot.has_files) {
            let site = &slot.site;
            let collect = |limit| async move {
                files::Listed::read(site, run, limit).await?.store(&self.template, run, None).await
            };
            capture.salvage(failure, collect).await;
            slot.send(&Request::Reset).await;
        }
        self.put(slot, run);
        files
    }

    /// Checks a pooled process after its first result.
    async fn inspect(&self, slot: &mut Slot, capture: &mut Capture) -> Result<(), ItemFailure> {
        let leftover = files::leftover(&slot.site, &self.template).await;
        if slot.is_opaque() && !self.is_tested.load(Ordering::Relaxed) {
            let warning = slot.confirm_by_exit().await;
            // An extra line fails the item, unless the process was waiting in an event loop. Such a process may just have
            // printed a summary when its input was closed, so the line only causes a warning.
            if slot.idle_activity != Some(Activity::Polling)
                && warning.as_ref().is_some_and(|it| it.kind == WarningKind::ExtraLine)
            {
                return Err(stray_output());
            }
            capture.warning = capture.warning.take().or(warning);
            self.is_tested.store(true, Ordering::Relaxed);
        }
        capture.explain_empty_result(&self.template, &Collected::default(), leftover.as_deref());
        Ok(())
    }

    /// Returns a warning if a pooled process has written output or files since its last result, or is still busy.
    async fn check_process(&self, mut slot: Box<Slot>) -> Option<ItemWarning> {
        self.template.command.pool?;
        if slot.has_output() {
            return Some(ItemWarning::new(WarningKind::ExtraLine, ""));
        }
        let leftover = files::leftover(&slot.site, &self.template).await;
        let warning = if slot.may_be_busy() { slot.confirm_by_exit().await } else { None };
        warning.or_else(|| Some(ItemWarning::new(WarningKind::DiscardedFile, &leftover?)))
    }

    /// Ends the slots that have been idle for `time`.
    async fn end_slots(&self, time: Duration) {
        let mut doubt = self.doubt.lock().await;
        let due: Vec<_> = lock(&self.idle).extract_if(.., |it| Instant::now() >= it.since + time).collect();
        let warnings = join_all(due.into_iter().map(|idle| self.check_process(idle.slot))).await;
        *doubt = doubt.take().or(warnings.into_iter().flatten().next());
    }

    async fn end_idle_slots(batch: Weak<Self>) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let Some(batch) = batch.upgrade() else { return };
            batch.end_slots(IDLE_TIMEOUT).await;
        }
    }
}

impl ProcessLauncher {
    /// Creates the launcher, and removes the item directories that the worker's previous process has left behind.
    pub(super) fn new(policy: Policy) -> Self {
        if let Err(error) = site::clear_leftovers(&policy)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove the directories of earlier batch items");
        }
        let cache =
            Cache::open(site::worker_directory(&policy, ".phalanx-cache-").unwrap_or_default(), policy.user);
        Self { policy: Arc::new(policy), cache, batches: Mutex::default() }
    }

    fn decode(&self, template: &[u8]) -> Result<Template, String> {
        let template = Template::decode(template, self.policy.item_bytes_max, &self.cache)?;
        if template.command.words.is_empty() || template.command.image.is_some() {
            return Err("a batch of the class `process` needs a program and no image".to_owned());
        }
        Ok(template)
    }

    fn batch(&self, run: &ItemRun) -> Result<Arc<Batch>, String> {
        let mut batches = lock(&self.batches);
        if let Some(batch) = batches.get(&run.batch).filter(|it| it.template.files.trees == run.uploads) {
            return Ok(batch.clone());
        }
        let mut template = self.decode(&run.template)?;
        template.files.trees.clone_from(&run.uploads);
        let doubt = batches.get(&run.batch).map(|outdated| outdated.doubt.clone()).unwrap_or_default();
        let python = Recipe::take(&mut template.command).map(|recipe| (recipe, Default::default()));
        let batch = Arc::new(Batch {
            template,
            python,
            idle: Mutex::default(),
            is_tested: false.into(),
            has_changed_share: false.into(),
            doubt,
        });
        tokio::spawn(Batch::end_idle_slots(Arc::downgrade(&batch)));
        // If the batch's uploads have changed, end the idle slots, which still have the old files.
        if let Some(outdated) = batches.insert(run.batch, batch.clone()) {
            tokio::spawn(async move { outdated.end_slots(Duration::ZERO).await });
        }
        Ok(batch)
    }

    /// Checks an invocation against the policy. The uploads are in `directory`.
    fn permit(
        &self,
        template: &Template,
        invocation: &Invocation,
        directory: &Path,
    ) -> Result<Permit, ProcessError> {
        // The policy works on strings, so it checks a lossy conversion. The program still gets the original bytes.
        let text = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).into_owned();
        let mut words = invocation.words.iter().map(text);
        let mut run = Run::new(words.next().unwrap_or_default()).arguments(words);
        run.environment =
            invocation.environment.iter().map(|(name, value)| (name.clone(), text(value))).collect();
        run.folder.clone_from(&template.command.directory);
        let name = invocation.words.first().and_then(|program| program.strip_prefix(b"./"));
        let upload = name.filter(|name| template.is_upload(name));
        if upload.is_none() {
            self.policy.check_item_program(&run)?;
        }
        self.policy.check_program(&run, upload.map(|upload| directory.join(as_path(upload))))
    }

    fn spawn_request(
        &self,
        template: &Template,
        mut invocation: Invocation,
        site: &Site,
        run: &ItemRun,
    ) -> Result<Request, ItemFailure> {
        let (secrets, files) = &site.secrets;
        invocation
            .environment
            .extend(files.variables(secrets).into_iter().map(|(name, text)| (name, text.into())));
        let permit = self.permit(template, &invocation, &site.path).map_err(not_started)?;
        let Invocation { words, mut environment, inputs, .. } = invocation;
        add_default_variables(&mut environment, &site.inherited, &self.policy, site);
        let limits = thread_limits(run, |name| environment.contains_key(name));
        environment.extend(limits.into_iter().map(|(name, count)| (name, count.into())));
        let is_in_shell_directory =
            self.policy.runs_items_in_shell_directory() && run.inheritance.directory && site.uploads == 0;
        let is_fresh = template.command.directory.is_none() && !is_in_shell_directory;
        let directory = if is_fresh { site.path.clone() } else { permit.directory };
        Ok(Request::Start(Spawn {
            program: permit.program.into_os_string().into_vec(),
            words,
            environment,
            directory,
            inputs: inputs
                .into_iter()
                .take(supervision::INPUTS_MAX)
                .map(|(file, _)| file.path.into())
                .collect(),
            has_private_frames: false,
        }))
    }

    async fn new_slot(&self, template: &Template, run: &ItemRun) -> Result<Box<Slot>, ItemFailure> {
        let invocation = template.expand(run, b"")?;
        if invocation.words.first().is_some_and(|program| program.starts_with(b"./")) {
            template.uploads(run).await?;
        }
        // Check the policy first, so that no file is created or fetched for an item that it refuses.
        let permit = self.permit(template, &invocation, Path::new("")).map_err(not_started)?;
        let directory = template.command.directory.as_ref();
        directory.iter().try_for_each(|it| self.policy.check_visible(it, &run.owner)).map_err(not_started)?;
        let writable = Vec::from_iter(directory.map(|_| permit.directory));
        let mut slot = start_slot(&self.policy, permit.limits, writable, template, run).await?;
        let files = SecretStore::new(&self.policy.logs).write("", &run.secrets, self.policy.user);
        let inherited = self.policy.inherited().filter(|(name, _)| run.inheritance.includes(name));
        slot.site.inherited = inherited.map(|(name, value)| (name.clone(), value.clone())).collect();
        slot.site.secrets = (run.secrets.clone(), files.map_err(not_started)?);
        Ok(slot)
    }

    async fn run_process(&self, batch: &Batch, run: &ItemRun) -> Result<ItemEnd, ItemFailure> {
        let (policy, template) = (&self.policy, &batch.template);
        let mut slot = loop {
            let Some(mut slot) = batch.take(run) else { break Box::pin(self.new_slot(template, run)).await? };
            if batch.refresh(&mut slot, run).await {
                break slot;
            }
        };
        let invocation = template.expand(run, slot.site.path.as_os_str().as_bytes())?;
        let mut capture =
            Capture::new(slot.site.spools.clone(), invocation.stdout_file.clone(), policy.item_bytes_max);
        files::stage_input(&slot.site, template, &invocation, run).await.map_err(before_start)?;
        if run.inputs.is_some() && slot.site.inputs.is_none() {
            let staged =
                files::stage_step_inputs(&slot.site, template, run, policy.item_bytes_max, SortedSet::new());
            Box::pin(staged).await.map_err(before_start)?;
        }
        let request = self.spawn_request(template, invocation, &slot.site, run)?;
        slot.send(&request).await;
        let started = Instant::now();
        let outcome = slot.watch(Attempt { capture: &mut capture, exchange: None, run }).await;

        let scan = batch.defer_scan(&slot, &outcome, run, started.elapsed());
        let outcome = if scan.is_some() { outcome } else { check_share(outcome, &mut slot).await };
        batch.has_changed_share.fetch_or(slot.site.scans.has_failed(), Ordering::Relaxed);

        let files = match outcome {
            Ok(Outcome::Exited { exit, remains }) if exit.is_success() => {
                let success =
                    Success { batch, run, capture: &mut capture, remains, awaits_scan: scan.is_some() };
                Box::pin(success.collect(slot, policy.item_bytes_max)).await
            }
            outcome => Box::pin(batch.salvage(slot, outcome, &mut capture, run)).await,
        };

        let mut files = match scan {
            Some(scan) => batch.await_scan(scan).await.and(files),
            None => files,
        };
        if let Err(failure @ ItemFailure { lacks_resources: true, cause: Cause::Storage, .. }) = &mut files
            && self.cache.yield_to(&template.files.lease).await
        {
            // The item has filled the disk faster than the cache could evict files. The cache has now freed space, so another
            // attempt may succeed.
            failure.cause = Cause::Shortage;
        }
        capture.finish(files, run).await
    }

    async fn run_pooled(&self, batch: &Batch, run: &ItemRun, pool: Pool) -> Result<ItemEnd, ItemFailure> {
        let template = &batch.template;
        let mut earlier_warning = batch.doubt.try_lock().ok().and_then(|mut doubt| doubt.take());
        loop {
            let mut exchange = Exchange::new(pool, run)?;
            let (mut slot, is_reused) = match batch.take(run) {
                Some(slot) => (slot, true),
                None => {
                    let mut slot = Box::pin(self.new_slot(template, run)).await?;
                    let request =
                        self.spawn_request(template, template.expand(run, b"")?, &slot.site, run)?;
                    slot.send(&request).await;
                    (slot, false)
                }
            };
            let mut capture = Capture::new(slot.site.spools.clone(), None, self.policy.item_bytes_max);
            let mut outcome = if is_reused && slot.has_output() {
                Err(stray_output())
            } else if is_reused && !slot.is_intact() {
                continue;
            } else {
                slot.watch(Attempt { capture: &mut capture, exchange: Some(&mut exchange), run }).await
            };
            if let Ok(Outcome::Exited { remains, .. }) = &outcome {
                earlier_warning = earlier_warning.or(remains.pool_warning());
            }
            capture.warning = earlier_warning.take().or(capture.warning.take());
            if !is_reused && matches!(outcome, Ok(Outcome::Responded)) {
                outcome = Box::pin(batch.inspect(&mut slot, &mut capture)).await.and(outcome);
            }
            // `Cause::Aborted` here means that the process has violated the protocol. With lines, the results of other items
            // may then be mismatched too, so add a warning. Frames need no warning, because each carries a number that ties
            // it to its item.
            if let (Pool::Lines, Err(ItemFailure { cause: Cause::Aborted, .. })) = (pool, &outcome) {
                capture.warning = None;
                capture.warn(WarningKind::ExtraLine, "");
            }
            let outcome = check_share(outcome, &mut slot).await;
            slot.is_spent |= !matches!(outcome, Ok(Outcome::Responded));
            let (output, failure) = match outcome {
                Ok(Outcome::Exited { exit, .. }) if !exchange.is_complete => {
                    // A reused process that has read nothing of this item has exited between two items. That is no failure,
                    // so run the item in another process.
                    if is_reused && slot.unread() == exchange.sent as u64 {
                        earlier_warning = capture.warning.take();
                        continue;
                    }
                    let mut failure = slot.failure(&capture, cause(exit));
                    if failure.message.is_empty() {
                        failure.message = "the pooled process exited without writing a result".to_owned();
                    }
                    (&exchange.response[..], Some(blame_disk(failure, &slot.site)))
                }
                Ok(_) => exchange.result(),
                Err(failure) => (&[][..], Some(failure)),
            };
            let written = capture.write(Stream::Stdout, output).await;
            capture.is_provisional = slot.is_opaque() && !slot.is_spent;
            batch.put(slot, run);
            return capture.finish(failure.map_or(written, Err).map(|()| Collected::default()), run).await;
        }
    }

    /// Returns the launcher for a batch's Python environment, or this one if the batch has none.
    async fn activated<'a>(&'a self, batch: &'a Batch, run: &ItemRun) -> Result<&'a Self, ItemFailure> {
        let Some((recipe, launcher)) = &batch.python else { return Ok(self) };
        let activate = || async {
            let environment = Environments::provide(&self.policy, (recipe, &batch.template), run).await?;
            let policy = self.policy.within(environment);
            Ok(Self { policy, cache: self.cache.clone(), batches: Mutex::default() })
        };
        Box::pin(launcher.get_or_try_init(activate)).await
    }

    async fn attempt(&self, run: &ItemRun) -> Result<ItemEnd, ItemFailure> {
        let batch = self.batch(run).map_err(not_started)?;
        let launcher = match self.activated(&batch, run).await {
            Ok(launcher) => launcher,
            Err(failure) => return Ok(blame_worker(failure.into())),
        };
        match batch.template.command.pool {
            Some(pool) => launcher.run_pooled(&batch, run, pool).await,
            None => Box::pin(launcher.run_process(&batch, run)).await,
        }
    }
}

/// Scans the shared files, and fails the item if they have changed, because the item may have read wrong data.
async fn check_share(outcome: Result<Outcome, ItemFailure>, slot: &mut Slot) -> Result<Outcome, ItemFailure> {
    let Some(share) = &slot.site.share else { return outcome };
    let checked = Box::pin(slot.site.scans.check_now(share, &slot.site.directory)).await;
    slot.is_spent |= checked.is_err();
    outcome.and_then(|outcome| checked.map(|()| outcome))
}

/// Starts a slot, and stages the template's uploads in it. With a cgroup or with isolation, the slot's memory is also limited
/// to the amount that the item needs.
async fn start_slot(
    policy: &Arc<Policy>,
    limits: Limits,
    mut writable: Vec<PathBuf>,
    template: &Template,
    run: &ItemRun,
) -> Result<Box<Slot>, ItemFailure> {
    let need = run.needs.get("memory").map(|bytes| bytes as u64).filter(|bytes| *bytes > 0);
    let (shared, own) = (policy.clone(), limits.min(Limits { memory_bytes: need, ..Limits::default() }));
    let (cache, user) = (template.files.cache.clone(), run.owner.clone());
    let mut site = blocking(move || Site::create(&shared, &user, own, cache)).await.map_err(before_start)?;
    if let Some(root) = policy.roots().first().filter(|_| site.is_disk_full()) {
        let (accounts, path) = (policy.disk_accounts.clone(), root.clone());
        let message = match blocking(move || Ok(accounts.largest_user(&path))).await? {
            Some(largest) => format!("the worker's disk is full: {largest}"),
            None => format!("the worker's disk is full; free space or inodes in {}", root.display()),
        };
        return Err(ItemFailure::new(Cause::Shortage, &message));
    }
    site.uploads = template.uploads(run).await?.len();
    site.share = Box::pin(template.share(run)).await.map_err(before_start)?;
    files::stage_uploads(&site, template, run).await.map_err(before_start)?;
    site.inputs = files::lasting_inputs(run).cloned();
    if site.inputs.is_some() {
        let staged = files::stage_step_inputs(&site, template, run, policy.item_bytes_max, SortedSet::new());
        Box::pin(staged).await.map_err(before_start)?;
    }
    let directories = [site.path.clone(), temporary::beside(&site.path)];
    site.account = policy.disk_account(run.owner.clone(), directories.to_vec(), site.shared_paths());
    writable.extend(directories.into_iter().chain([site.fifo()]));
    let restrictions = Restrictions {
        resources: policy.rlimits(limits, &site.groups),
        sampled_limits: policy.sampled_limits(own, &site.groups),
        sandbox: policy.sandbox(environments::readable(policy, &run.owner), writable),
    };
    let slot = Slot::start(site, policy, restrictions, template.command.pool.is_some(), run).await;
    slot.map(Box::new).map_err(|error| {
        not_started(described(format!("cannot start the item's supervisor process: {error}"), error))
    })
}

impl Fault for ProcessError {
    fn lacks_resources(&self) -> bool {
        matches!(self, Self::CannotStart(text) | Self::Disk(text) if reported(text).lacks_resources())
    }
}

/// Adds the environment variables that a program gets unless its batch sets them.
fn add_default_variables<'a>(
    environment: &mut BTreeMap<String, Vec<u8>>,
    inherited: impl IntoIterator<Item = (&'a String, &'a String)>,
    policy: &Policy,
    site: &Site,
) {
    for (name, value) in inherited {
        environment.entry(name.clone()).or_insert_with(|| value.clone().into());
    }
    environment.entry("PATH".to_owned()).or_insert_with(|| SEARCH.join(":").into());
    policy.activated.iter().for_each(|python| python.activate(environment));
    if let Some(path) = &site.temporary {
        environment.entry("TMPDIR".to_owned()).or_insert_with(|| path.as_os_str().as_bytes().to_vec());
        let options = environment.entry(temporary::JAVA_OPTIONS.to_owned()).or_default();
        options.splice(..0, temporary::java_option(path).into_bytes());
    }
    environment.entry("HOME".to_owned()).or_insert_with(|| site.path.as_os_str().as_bytes().to_vec());
}

/// Reports a program's failure as a lack of resources if the disk is full. Otherwise a worker with a full disk would fail
/// each item quickly, and so take and fail most items of the batch.
fn blame_disk(failure: ItemFailure, site: &Site) -> ItemFailure {
    if !site.is_disk_full() {
        return failure;
    }
    let message = format!("{} with a full disk: {}", failure.cause, failure.message);
    ItemFailure { lacks_resources: true, ..ItemFailure::new(Cause::Storage, message.trim_end_matches(": ")) }
}

fn cause(exit: Exit) -> Cause {
    match exit {
        Exit::Code(code) => Cause::Exit(code),
        Exit::Signal(signal) => Cause::Signal(signal),
    }
}

impl Launcher for ProcessLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        let mut template = self.decode(template)?;
        if Recipe::take(&mut template.command).is_some() {
            // The program cannot be checked yet, because it may be installed with the Python environment.
            return Ok(Environments::of(&self.policy).map(drop)?);
        }
        let mut program = template.command.words.iter().take(1).flat_map(|word| &word.0);
        if !program.all(|piece| matches!(piece, Piece::Text(_))) {
            // The program's name has a placeholder, so it can only be checked for each item.
            return Ok(());
        }
        self.permit(&template, &template.sample(), Path::new("")).map(drop).map_err(|error| error.to_string())
    }

    fn check_output_directory(&self, directory: &Path) -> Result<Option<UnixUser>, String> {
        self.policy.check_output_directory(directory)?;
        Ok(self.policy.user.map(|(user, group)| UnixUser {
            user,
            group,
            groups: self.policy.user_groups.clone(),
        }))
    }

    fn takes_secrets(&self) -> bool {
        true
    }

    fn cached(&self, owner: &str) -> Vec<(u64, ChunkHash)> {
        self.cache.large_blobs(owner)
    }

    fn fetches_inputs(&self) -> bool {
        true
    }

    fn items_max(&self) -> Option<usize> {
        Some(self.policy.programs_max as usize)
    }

    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move { self.attempt(&run).await.unwrap_or_else(ItemEnd::from) })
    }

    fn check_pool(&self, batch: BatchId) -> BoxFuture<'static, Option<ItemWarning>> {
        let batch = lock(&self.batches).get(&batch).cloned();
        Box::pin(async move {
            let batch = batch?;
            batch.end_slots(Duration::ZERO).await;
            batch.doubt.lock().await.take()
        })
    }

    fn release(&self, batch: BatchId) {
        let batch = lock(&self.batches).remove(&batch);
        drop(batch);
    }
}
