//! The pool of warm interpreters, which outlive the batch that started them.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::Resources;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{
    BatchId, Cause, Content, Item, ItemEnd, ItemFailure, ItemRun, Launcher, NamedFile, Pool, Word,
};
use tokio::time::{Instant, sleep};

use super::deliveries::Deliveries;
use super::environments::{Environments, Recipe, blame_worker, prepend_path};
use super::interpreter::{Interpreter, OUTPUT_FILES_VARIABLE, Response};
use super::shared_values;
use crate::items::{Cache, Capture, THREAD_VARIABLES, Template, not_started, threads};
use crate::output::Stream;
use crate::process::linux::isolation::denial_hint;
use crate::process::linux::items::supervision::{Request, Spawn};
use crate::process::linux::items::{IDLE_TIMEOUT, add_default_variables, lock, start_slot};
use crate::process::linux::policy::{Permit, Policy};
use crate::secrets::SecretStore;

/// The upload that an interpreter executes, and the one with the function that a batch's items call.
const RUNTIME: &str = "runtime.zip";
const FUNCTION: &str = "function";

/// The uploads from which an environment is built.
const REQUIREMENTS: &str = "requirements.txt";
const WHEELS: &[u8] = b"wheels/";

/// The exit of an interpreter whose installed packages differ from the client's.
const OTHER_PACKAGES: Cause = Cause::Exit(78);

/// The size up to which an output is part of the item's result, which saves the synced write of a chunk.
const INLINE_OUTPUT_BYTES_MAX: usize = 32 << 10;

/// The time between two checks for interpreters that have been idle for too long.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The [`Launcher`] of the Python class.
pub(super) struct PythonLauncher {
    pub(super) version: String,
    pub(super) deliveries: Deliveries,
    policy: Arc<Policy>,
    cache: Arc<Cache>,
    permit: Permit,
    idle_timeout: Duration,
    /// The number of idle interpreters at which a new one evicts the oldest.
    idle_max: usize,
    batches: Mutex<SortedMap<BatchId, Arc<Batch>>>,
    idle: Mutex<IdleList>,
}

impl std::fmt::Debug for PythonLauncher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PythonLauncher").field("version", &self.version).finish_non_exhaustive()
    }
}

/// A batch's template, split so that a warm interpreter fetches only the function.
struct Batch {
    runtime: Template,
    function: Template,
    wheels: Template,
    /// The client's environment, if this worker builds environments.
    recipe: Option<Recipe>,
    /// Whether the installed interpreter is known to differ from that environment.
    needs_environment: AtomicBool,
}

/// Everything that an item must have in common with an interpreter's earlier items.
#[derive(PartialEq)]
struct Key {
    owner: String,
    uploads: Vec<NamedFile>,
    /// The batch's environment variables, and those of the devices.
    environment: BTreeMap<String, Vec<u8>>,
    secrets: Arc<SecretValues>,
    needs: Arc<Resources>,
    /// The variable's name and the ID of each device.
    devices: SortedSet<(String, String)>,
}

#[derive(Default)]
struct IdleList {
    /// The interpreters with their expiry times, least recently used first.
    entries: Vec<(Key, Interpreter, Instant)>,
    has_timer: bool,
}

impl Key {
    fn new(batch: &Batch, run: &ItemRun) -> Result<Self, ItemFailure> {
        let mut environment = batch.runtime.expand(run, b"")?.environment;
        environment.remove("PHALANX_BATCH");
        let devices = run.devices.iter().flat_map(|(name, ids)| {
            ids.split(',').filter(|id| !id.is_empty()).map(move |id| (name.clone(), id.to_owned()))
        });
        Ok(Self {
            owner: run.owner.clone(),
            uploads: batch.runtime.command.uploads.clone(),
            environment,
            secrets: run.secrets.clone(),
            needs: run.needs.clone(),
            devices: devices.collect(),
        })
    }
}

impl PythonLauncher {
    pub(super) fn new(
        policy: Policy,
        cache: Arc<Cache>,
        permit: Permit,
        version: String,
        idle_timeout: Duration,
    ) -> Self {
        Self {
            version,
            deliveries: Deliveries::default(),
            policy: Arc::new(policy),
            cache,
            permit,
            idle_timeout,
            idle_max: std::thread::available_parallelism().map_or(1, usize::from) * 2,
            batches: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    fn decode(&self, template: &[u8]) -> Result<Batch, String> {
        let part = |is_kept: fn(&Bytes) -> bool| {
            let mut part = Template::decode(template, self.policy.item_bytes_max, &self.cache)?;
            part.command.uploads.retain(|upload| is_kept(&upload.path));
            part.command.pool = Some(Pool::Frames);
            Ok::<_, String>(part)
        };
        let runtime = part(|path| path != FUNCTION && !path.starts_with(WHEELS))?;
        let (function, wheels) = (part(|path| path == FUNCTION)?, part(|path| path.starts_with(WHEELS))?);
        if !runtime.command.uploads.iter().any(|upload| upload.path == RUNTIME) {
            return Err("a batch of the class `python` must be submitted by the Python package".to_owned());
        }
        let text = |word: &Word| {
            String::from_utf8_lossy(&word.expand(0, &Item::default(), &Default::default(), b"")).into_owned()
        };
        let (own, wanted) = (&self.version, runtime.command.words.first().map(text).unwrap_or_default());
        let requirements = runtime.command.uploads.iter().find(|upload| upload.path == REQUIREMENTS);
        let recipe = requirements.filter(|_| self.policy.environments.is_some()).map(|upload| Recipe {
            requirements: upload.content.clone(),
            python: if wanted == *own { self.permit.program.display().to_string() } else { wanted.clone() },
            has_wheels: !wheels.command.uploads.is_empty(),
        });
        if recipe.is_none() && own.is_empty() {
            return Err("the worker has no Python installed, and the client sends no environment".to_owned());
        } else if recipe.is_none() && wanted != *own {
            return Err(format!("the worker runs Python {own}, but the client runs Python {wanted:.16}"));
        }
        Ok(Batch { needs_environment: (wanted != *own).into(), recipe, wheels, runtime, function })
    }

    fn batch(&self, run: &ItemRun) -> Result<Arc<Batch>, String> {
        let mut batches = lock(&self.batches);
        if let Some(batch) = batches.get(&run.batch) {
            return Ok(batch.clone());
        }
        let batch = Arc::new(self.decode(&run.template)?);
        batches.insert(run.batch, batch.clone());
        Ok(batch)
    }

    /// Returns the most recently used interpreter for `key`. If there is none, makes room for a new one.
    fn take(&self, key: &Key) -> Option<Interpreter> {
        let entries = &mut lock(&self.idle).entries;
        if let Some(position) = entries.iter().rposition(|entry| entry.0 == *key) {
            return Some(entries.remove(position).1);
        }
        // An idle interpreter keeps its memory on a GPU.
        entries.retain(|entry| entry.0.devices.is_disjoint(&key.devices));
        if entries.len() >= self.idle_max {
            entries.remove(0);
        }
        None
    }

    fn put(self: &Arc<Self>, key: Key, interpreter: Interpreter) {
        if interpreter.slot.is_spent {
            return;
        }
        // Tasks and items of other classes may need the devices next.
        let limit =
            if key.devices.is_empty() { self.idle_timeout } else { self.idle_timeout.min(IDLE_TIMEOUT) };
        let Some(expiry) = Instant::now().checked_add(limit) else { return };
        let mut idle = lock(&self.idle);
        idle.entries.push((key, interpreter, expiry));
        if !std::mem::replace(&mut idle.has_timer, true) {
            tokio::spawn(Self::expire(Arc::downgrade(self)));
        }
    }

    /// Ends the idle interpreters whose [`RUNTIME`] has this token.
    pub(super) fn dismiss(&self, token: u128) {
        let has_token = |upload: &NamedFile| upload.path == RUNTIME && upload.content.token() == token;
        lock(&self.idle).entries.retain(|entry| !entry.0.uploads.iter().any(has_token));
    }

    /// Ends idle interpreters until none is left.
    async fn expire(this: Weak<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let Some(this) = this.upgrade() else { return };
            let mut idle = lock(&this.idle);
            idle.entries.retain(|entry| Instant::now() < entry.2);
            idle.has_timer = !idle.entries.is_empty();
            if !idle.has_timer {
                return;
            }
        }
    }

    /// Returns the policy of a new interpreter, and the value of its `PHALANX_PACKAGES`. Unless the environment is
    /// cached, the installed interpreter first checks whether it has the same packages.
    async fn activate(&self, batch: &Batch, run: &ItemRun) -> Result<(Arc<Policy>, &str), ItemFailure> {
        let policy = &self.policy;
        let Some(recipe) = &batch.recipe else { return Ok((policy.clone(), "installed")) };
        let environment = match batch.needs_environment.load(Ordering::Relaxed) {
            true => Some(Environments::provide(policy, (recipe, &batch.wheels), run).await?),
            false => Environments::cached(policy, (recipe, &batch.wheels), run).await,
        };
        Ok(environment.map_or((policy.clone(), "replaceable"), |it| (policy.within(it), "built")))
    }

    async fn start(&self, batch: &Batch, key: &Key, run: &ItemRun) -> Result<Interpreter, ItemFailure> {
        let (ref policy, packages) = self.activate(batch, run).await?;
        let mut slot = start_slot(policy, self.permit.limits, Vec::new(), &batch.runtime, run).await?;
        let mut environment = key.environment.clone();
        let files =
            SecretStore::new(&policy.logs).write("", &key.secrets, policy.user).map_err(not_started)?;
        environment.extend(files.variables(&key.secrets).into_iter().map(|(name, text)| (name, text.into())));
        slot.site.secrets = (key.secrets.clone(), files);
        for feature in [shared_values::VARIABLE, OUTPUT_FILES_VARIABLE] {
            environment.insert(feature.to_owned(), "1".into());
        }
        add_default_variables(&mut environment, policy.inherited(), policy, &slot.site);
        for name in THREAD_VARIABLES {
            environment.entry(name.to_owned()).or_insert_with(|| threads(run).to_string().into());
        }
        environment.insert("PHALANX_PACKAGES".to_owned(), packages.into());
        let built = policy.activated.as_ref().map(|it| it.path.join("bin/python"));
        if let (None, Some(directory)) = (&built, self.permit.program.parent()) {
            prepend_path(&mut environment, directory);
        }
        let program = built.as_ref().unwrap_or(&self.permit.program).as_os_str().as_bytes().to_vec();
        let runtime = slot.site.path.join(RUNTIME).as_os_str().as_bytes().to_vec();
        let directory =
            if policy.runs_items_in_shell_directory() { &self.permit.directory } else { &slot.site.path };
        let request = Request::Start(Spawn {
            // With `-u`, the output of C code is unbuffered too, and so is logged with the right item.
            words: vec![program.clone(), b"-u".to_vec(), runtime],
            program,
            environment,
            directory: directory.clone(),
            inputs: Vec::new(),
            has_private_frames: true,
        });
        Interpreter::start(slot, &request, policy).await
    }

    /// Returns an interpreter, and whether it is warm.
    async fn get(&self, batch: &Batch, key: &Key, run: &ItemRun) -> Result<(Interpreter, bool), ItemFailure> {
        while let Some(mut interpreter) = self.take(key) {
            if interpreter.slot.is_intact() {
                return Ok((interpreter, true));
            }
        }
        Ok((Box::pin(self.start(batch, key, run)).await?, false))
    }

    async fn attempt(self: &Arc<Self>, run: &ItemRun) -> Result<ItemEnd, ItemFailure> {
        let batch = self.batch(run).map_err(not_started)?;
        let key = Key::new(&batch, run)?;
        let (mut interpreter, mut is_warm) = self.get(&batch, &key, run).await?;
        let (mut capture, _spool_directory) = interpreter.capture(self.policy.item_bytes_max);
        let mut crashes = Vec::new();
        let failure = loop {
            match interpreter.run(run, &batch.function, &self.deliveries, &crashes, &mut capture).await? {
                Response::Result(output, failure) => {
                    let finishing = self.finish(&batch, key, interpreter, capture, (output, failure), run);
                    return Box::pin(finishing).await;
                }
                Response::Unread(_) if is_warm => {}
                Response::Unread(ItemFailure { cause: OTHER_PACKAGES, message, .. }) => {
                    if batch.recipe.is_none() || interpreter.environment.is_some() {
                        return Err(ItemFailure::new(Cause::NotStarted, &message));
                    }
                    batch.needs_environment.store(true, Ordering::Relaxed);
                }
                Response::Unread(ItemFailure { cause, message, .. }) => {
                    let message = format!("Python ended at startup ({cause}): {message}");
                    break ItemFailure::new(Cause::NotStarted, &message);
                }
                // The item runs again without that call. Its other calls are not to blame.
                Response::Crashed(position, ItemFailure { cause, message, .. }) => {
                    let known = format!("{position}\n");
                    if crashes.iter().any(|crash: &Bytes| crash.starts_with(known.as_bytes())) {
                        break ItemFailure::new(cause, &message);
                    }
                    crashes.push(format!("{known}{cause}\n{message}").into());
                }
                Response::Failed(failure) => break failure,
            }
            drop(interpreter);
            (interpreter, is_warm) = self.get(&batch, &key, run).await?;
        };
        drop(interpreter);
        capture.finish(Err(failure), run).await
    }

    /// Returns the interpreter to the pool, and stores its response.
    async fn finish(
        self: &Arc<Self>,
        batch: &Batch,
        key: Key,
        mut interpreter: Interpreter,
        mut capture: Capture,
        (output, failure): (Bytes, Option<ItemFailure>),
        run: &ItemRun,
    ) -> Result<ItemEnd, ItemFailure> {
        // A response that has at most the line with the failure's message refers to a file.
        let file = match output.first() {
            None | Some(b'\n') => Some(interpreter.take_result(self.policy.item_bytes_max).await?),
            Some(_) => None,
        };
        // Another worker would build the same environment.
        let is_unfit = failure.is_some() && interpreter.environment.is_none() && interpreter.lacks_module();
        if interpreter.slot.has_sandbox
            && let Some(hint) = failure.as_ref().and_then(|it| denial_hint(it.message.as_bytes()))
        {
            capture.write(Stream::Stderr, format!("phalanx: {hint}\n").as_bytes()).await?;
        }

        let outcome = match failure {
            Some(failure) => Err(failure),
            None => Ok(interpreter.take_files(&batch.function, run, self.policy.item_bytes_max).await?),
        };
        self.put(key, interpreter);

        // An executor has no summary, but shows the output of its calls.
        if let Some(warning) = &capture.warning {
            let line = format!("phalanx: warning: {}\n", warning.describe("a call"));
            capture.write(Stream::Stderr, line.as_bytes()).await?;
        }
        let mut end = capture.finish(outcome, run).await?;
        end.output = match file {
            Some(file) => file.store(0..file.len(), run).await?,
            None if output.len() <= INLINE_OUTPUT_BYTES_MAX => Content::Inline(output),
            None => Content::write(&*run.store, &output).await?,
        };
        if is_unfit {
            end.set_unfit();
        }
        Ok(end)
    }
}

impl Launcher for PythonLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        self.decode(template).map(drop)
    }

    fn takes_secrets(&self) -> bool {
        true
    }

    fn items_max(&self) -> Option<usize> {
        Some(self.policy.programs_max as usize)
    }

    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move { blame_worker(self.attempt(&run).await.unwrap_or_else(ItemEnd::from)) })
    }

    fn release(&self, batch: BatchId) {
        let batch = lock(&self.batches).remove(&batch);
        drop(batch);
    }
}
