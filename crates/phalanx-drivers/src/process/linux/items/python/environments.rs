//! Builds Python environments with uv, and caches them for each user.
//!
//! A build runs in its own *slot*, the kind of supervisor process and directory in which items run. It therefore runs as
//! the same user and with the same limits as the worker's programs.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_jobs::items::{BatchId, Cause, Command, Content, Item, ItemEnd, ItemFailure, ItemRun};
use tokio::time::Instant;

use crate::items::{Capture, Template, before_start, blocking, lock, not_started};
use crate::process::linux::items::directory::Directory;
use crate::process::linux::items::site::{create_base, worker_directory};
use crate::process::linux::items::slot::{Attempt, Outcome};
use crate::process::linux::items::supervision::{Request, Spawn};
use crate::process::linux::items::{add_default_variables, cause, files, start_slot};
use crate::process::linux::policy::Policy;

const BUILD_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How long a failed build is remembered. During this time, the batch's other items fail with the same error instead of
/// building again.
const FAILURE_LIFETIME: Duration = Duration::from_secs(30);

/// The extension of a *stamp*: an empty file next to a cache entry, which marks the entry as complete. The stamp's
/// modification time is the time at which the entry was last used.
const STAMP: &str = "used";

/// The shell script that builds an environment. `$0` is the path of uv, `$1` the environment's directory, and `$2` the
/// requested Python. If uv fails, the script prints uv's error as one line, which becomes the message of the failure. It
/// cuts the middle out of a long error, because the cause is at the end.
///
/// The override drops every requirement of `phalanx`, because that name may belong to another project on an index.
const BUILD: &str = r#"set -f
echo "phalanx; python_version < '0'" > overrides.txt
log=$("$0" venv -q --no-project --python "$2" "$1" 2>&1 &&
    "$0" pip install -q --python "$1" -r in/requirements.txt --override overrides.txt 2>&1) && exit
echo ${log%%hint:*} | sed -E 's/^(.{200}).{5,}(.{170})$/\1 ... \2/' >&2
exit 1"#;

/// The description of an environment.
pub(in crate::process) struct Recipe {
    /// The text of a `requirements.txt`.
    pub(super) requirements: Content,
    /// The Python interpreter to use: a path, a version or a range of versions.
    pub(super) python: String,
    /// Whether the packages come from the batch's files.
    pub(super) has_wheels: bool,
}

impl Recipe {
    /// Removes the Python requirements from a command, and returns them as a recipe. Returns `None` if there are none.
    pub(in crate::process) fn take(command: &mut Command) -> Option<Self> {
        let word = command.environment.remove(Command::REQUIREMENTS)?;
        let bytes = word.expand(0, &Item::default(), &Default::default(), b"");
        let text = String::from_utf8_lossy(&bytes);
        let python = text.lines().find_map(|line| line.strip_prefix("# python: ")).unwrap_or("3").to_owned();
        let has_wheels = text.lines().any(|line| line == "--no-index");
        Some(Self { requirements: Content::Inline(bytes.into()), python, has_wheels })
    }
}

/// A directory in the cache: an environment, or the packages or interpreters that uv has downloaded for a user. An entry is
/// not evicted while an `Arc` outside the cache refers to it.
#[derive(Debug)]
pub(in crate::process) struct Entry {
    pub(in crate::process) path: PathBuf,
    /// The batch, the expiry time and the error of the last failed build. This lock is also held while the directory is
    /// built or removed.
    failure: tokio::sync::Mutex<Option<(BatchId, Instant, ItemFailure)>>,
}

// `Policy` holds an entry, and is unwind safe in the released API. `failure` is only ever replaced as a whole, so a
// panic cannot leave it inconsistent.
impl RefUnwindSafe for Entry {}

impl Entry {
    /// Returns the path of a program that the environment has installed.
    pub(in crate::process) fn program(&self, name: &str) -> Option<PathBuf> {
        Some(self.path.join("bin").join(name)).filter(|path| !name.contains('/') && path.is_file())
    }

    /// Changes environment variables as the script `activate` does.
    pub(in crate::process) fn activate(&self, variables: &mut BTreeMap<String, Vec<u8>>) {
        variables.insert("VIRTUAL_ENV".to_owned(), bytes(&self.path));
        prepend_path(variables, &self.path.join("bin"));
    }

    /// Marks the entry as complete and recently used.
    fn stamp(&self, base: &Directory) -> io::Result<()> {
        fs::write(base.entry(self.name()).with_extension(STAMP), "")
    }

    fn name(&self) -> &Path {
        self.path.file_name().unwrap_or_default().as_ref()
    }

    fn remove(&self, base: &Directory) -> io::Result<()> {
        base.remove(&self.path.with_extension(STAMP))?;
        base.remove(&self.path)
    }

    /// Returns whether the environment is complete. If it is, updates the time of its last use.
    async fn reuse(self: &Arc<Self>, policy: &Arc<Policy>) -> bool {
        let (this, policy) = (self.clone(), policy.clone());
        let check = move || {
            let base = open(&policy)?;
            base.entry(this.name()).with_extension(STAMP).metadata()?;
            this.path.join("bin/python").metadata()?;
            this.stamp(&base)
        };
        blocking(check).await.is_ok()
    }
}

/// A worker's cache of environments.
#[derive(Debug)]
pub(in crate::process) struct Environments {
    pub(super) uv: String,
    bytes_max: u64,
    entries: Mutex<SortedMap<PathBuf, Arc<Entry>>>,
}

impl Environments {
    pub(in crate::process) fn new(uv: String, bytes_max: u64) -> Self {
        Self { uv, bytes_max, entries: Mutex::default() }
    }

    /// Returns the worker's cache. If the worker cannot build environments, returns the message with which it refuses
    /// batches that have requirements.
    pub(in crate::process) fn of(policy: &Policy) -> Result<&Arc<Self>, &'static str> {
        let refusal = "the worker cannot build Python environments: install uv on it, and set drivers.python.uv; if \
                       the worker was started with --ssh, --slurm or --as-me, put uv in its PATH instead";
        policy.environments.as_ref().ok_or(refusal)
    }

    fn entry(&self, path: PathBuf) -> Arc<Entry> {
        let new = |path: &PathBuf| Arc::new(Entry { path: path.clone(), failure: None.into() });
        lock(&self.entries).entry(path).or_insert_with_key(new).clone()
    }

    fn locate(&self, policy: &Policy, recipe: &Recipe, files: &Template, run: &ItemRun) -> Arc<Entry> {
        let shared = files.files.trees.as_ref().and_then(|trees| trees.shared.as_ref());
        let wheels = recipe.has_wheels.then(|| shared.ok_or((&files.command.uploads, &files.files.trees)));
        self.entry(path(policy, "env", &(&run.owner, &recipe.python, &recipe.requirements, wheels)))
    }

    /// Returns the environment if it is cached.
    pub(super) async fn cached(
        policy: &Arc<Policy>,
        (recipe, files): (&Recipe, &Template),
        run: &ItemRun,
    ) -> Option<Arc<Entry>> {
        let entry = policy.environments.as_ref()?.locate(policy, recipe, files, run);
        let _guard = entry.failure.lock().await;
        entry.reuse(policy).await.then(|| entry.clone())
    }

    /// Returns the environment, and builds it first unless it is cached. The build runs in a directory with the uploads of
    /// `files`, which may include wheels.
    pub(in crate::process) async fn provide(
        policy: &Arc<Policy>,
        (recipe, files): (&Recipe, &Template),
        run: &ItemRun,
    ) -> Result<Arc<Entry>, ItemFailure> {
        let this = Self::of(policy).map_err(not_started)?;
        // While `output` is `None`, clients show the attempt as being prepared.
        run.probe.lock().output = None;
        let entry = this.locate(policy, recipe, files, run);
        let mut last = entry.failure.lock().await;
        if entry.reuse(policy).await {
            return Ok(entry.clone());
        }
        if let Some((_, _, failure)) = last.as_ref().filter(|it| it.0 == run.batch && Instant::now() < it.1) {
            return Err(failure.clone());
        }
        let built = Box::pin(this.build(policy, &entry, (recipe, files), run)).await;
        // Report a storage failure as a failure to start, because another worker's disk may be large enough for the wheels.
        let built = built.map_err(|failure| match failure.cause {
            Cause::Storage => ItemFailure::new(Cause::NotStarted, &failure.message),
            _ => failure,
        });
        let lasting = built.clone().err().filter(|failure| failure.cause == Cause::NotStarted);
        *last = lasting.map(|failure| (run.batch, Instant::now() + FAILURE_LIFETIME, failure));
        let (this, policy, own, is_built) = (this.clone(), policy.clone(), entry.clone(), built.is_ok());
        let finish = move || {
            let base = open(&policy)?;
            if let Err(error) = this.evict(&policy, &base) {
                tracing::warn!(%error, "cannot remove unused Python environments");
            }
            if !is_built {
                return own.remove(&base);
            }
            // Sync before writing the stamp, so that a power failure cannot leave a stamp next to empty files. A local run
            // skips this, because its cache is not used again after a power failure.
            if !policy.runs_items_in_shell_directory() {
                rustix::fs::syncfs(&base.0)?;
            }
            own.stamp(&base)
        };
        built.and(blocking(finish).await.map_err(before_start)).map(|()| entry.clone())
    }

    async fn build(
        &self,
        policy: &Arc<Policy>,
        entry: &Arc<Entry>,
        (recipe, files): (&Recipe, &Template),
        run: &ItemRun,
    ) -> Result<(), ItemFailure> {
        let (needs, probe) = Default::default();
        let run = &ItemRun { timeout: Some(BUILD_TIMEOUT), needs, probe, ..run.clone() };
        let [downloads, pythons] = ["uv", "python"].map(|kind| self.entry(path(policy, kind, &run.owner)));
        // Wait for an eviction of the downloads that may have begun before this reference protected them.
        drop(downloads.failure.lock().await);
        let (shared, entries) = (policy.clone(), [entry, &downloads, &pythons].map(Arc::clone));
        let create = move || {
            let base = open(&shared)?;
            entries[0].remove(&base)?;
            entries.iter().try_for_each(|it| base.descend(it.name(), Some(shared.user)).map(drop))?;
            entries[1].stamp(&base)
        };
        blocking(create).await.map_err(before_start)?;
        let writable = [entry, &downloads, &pythons].map(|it| it.path.clone()).into();
        let mut slot = start_slot(policy, policy.limits, writable, files, run).await?;
        let file = files::create(&slot.site, b"in/requirements.txt", false, policy.user).await;
        let text = recipe.requirements.read(&*run.store).await?;
        files::append(file.map_err(before_start)?, text).await.map_err(before_start)?;
        let mut environment = build_variables(policy, recipe, [&downloads.path, &pythons.path]);
        add_default_variables(&mut environment, policy.inherited(), policy, &slot.site);
        let words =
            ["sh", "-c", BUILD, &self.uv, &entry.path.to_string_lossy(), &recipe.python].map(Vec::from);
        let request = Request::Start(Spawn {
            program: "/bin/sh".into(),
            words: words.into(),
            environment,
            directory: slot.site.path.clone(),
            inputs: Vec::new(),
            has_private_frames: false,
        });
        slot.send(&request).await;
        let mut capture = Capture::new(slot.site.spools.clone(), None, policy.item_bytes_max);
        let why = match slot.watch(Attempt { capture: &mut capture, exchange: None, run }).await {
            Ok(Outcome::Exited { exit, .. }) if !exit.is_success() => capture.failure(cause(exit)).message,
            Ok(_) => return Ok(()),
            Err(failure @ ItemFailure { cause: Cause::Cancelled | Cause::Shortage, .. }) => {
                return Err(failure);
            }
            Err(failure) => failure.cause.to_string(),
        };
        let advice = if recipe.has_wheels {
            ""
        } else {
            " (if the worker is offline, install Python on it and send wheels)"
        };
        Err(ItemFailure::new(Cause::NotStarted, &format!("uv cannot build the environment: {why}{advice}")))
    }

    /// Removes unused entries, the least recently used first, until the cache is within its limit. Blocks.
    fn evict(&self, policy: &Policy, base: &Directory) -> io::Result<()> {
        let names =
            fs::read_dir(base.entry(""))?.flatten().filter_map(|it| it.file_name().into_string().ok());
        // Never evict the interpreters that uv has downloaded, because environments link to them.
        let mut names: Vec<_> =
            names.filter(|it| !it.ends_with(STAMP) && !it.starts_with("python")).collect();
        names.shared_sort_by_cached_key(|it| {
            base.entry(it).with_extension(STAMP).metadata().ok()?.modified().ok()
        });
        for name in names {
            let entry = self.entry(directory(policy).join(name));
            let Ok(_guard) = entry.failure.try_lock() else { continue };
            if Arc::strong_count(&entry) > 2 {
                continue;
            } else if usage(base)? <= self.bytes_max {
                break;
            }
            entry.remove(base)?;
        }
        Ok(())
    }
}

/// Returns the paths that a user's slot must be able to read: uv, the activated environment, and the downloaded
/// interpreters to which the environment links.
pub(in crate::process) fn readable(policy: &Policy, user: &str) -> Vec<PathBuf> {
    let activated = policy.activated.iter().flat_map(|it| [it.path.clone(), path(policy, "python", &user)]);
    activated.chain(policy.environments.iter().map(|it| PathBuf::from(&it.uv))).collect()
}

/// Returns the environment variables for uv. They include the variables of the agent's own process that configure package
/// indexes, proxies and certificates.
fn build_variables(
    policy: &Policy,
    recipe: &Recipe,
    [downloads, pythons]: [&Path; 2],
) -> BTreeMap<String, Vec<u8>> {
    let own = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, bytes(value))));
    let is_setting = |name: &str| {
        name.starts_with("UV_") || name.starts_with("SSL_CERT_") || name.to_uppercase().ends_with("_PROXY")
    };
    let mut variables: BTreeMap<_, _> = own.filter(|(name, _)| is_setting(name)).collect();
    if policy.isolation.is_some() {
        // With a common cache, the environments of all users would have hard links to the same files.
        variables.remove("UV_CACHE_DIR");
    }
    let mut set = |name: &str, value: Vec<u8>| _ = variables.entry(name.to_owned()).or_insert(value);
    // If programs inherit `HOME`, the worker runs as its only user. uv then uses that user's own directories, so that the
    // downloads outlive a temporary worker. Otherwise the downloads go into this cache.
    if !policy.inherited().any(|(name, _)| name == "HOME") {
        set("UV_CACHE_DIR", bytes(downloads));
        set("UV_PYTHON_INSTALL_DIR", bytes(pythons));
    }
    if !policy.runs_items_in_shell_directory() {
        set("UV_COMPILE_BYTECODE", "1".into());
    }
    if recipe.has_wheels {
        // uv caches a local wheel under its path, which differs for each build.
        set("UV_NO_CACHE", "1".into());
        set("TMPDIR", bytes(downloads));
    }
    variables
}

/// Returns the disk usage of a directory in bytes. uv creates hard links, so the size of a file is divided among its links.
fn usage(base: &Directory) -> io::Result<u64> {
    let mut bytes = 0;
    base.walk(&mut |_, _, metadata| {
        bytes += metadata.blocks() * 512 / metadata.nlink().max(1);
        Ok(true)
    })?;
    Ok(bytes)
}

fn directory(policy: &Policy) -> PathBuf {
    worker_directory(policy, ".phalanx-python-").unwrap_or_default()
}

fn open(policy: &Policy) -> io::Result<Directory> {
    create_base(&directory(policy), policy)
}

fn path(policy: &Policy, kind: &str, key: &impl serde::Serialize) -> PathBuf {
    let hash = blake3::hash(&postcard::to_vec(key).expect("a vector has no size limit"));
    directory(policy).join(format!("{kind}-{:.32}", hash.to_hex().as_str()))
}

fn bytes(path: impl AsRef<Path>) -> Vec<u8> {
    path.as_ref().as_os_str().as_bytes().to_vec()
}

pub(super) fn prepend_path(variables: &mut BTreeMap<String, Vec<u8>>, directory: &Path) {
    if let Some(search) = variables.get_mut("PATH") {
        search.splice(..0, bytes(directory).into_iter().chain(*b":"));
    }
}

/// Marks the worker as unfit if Python could not start, so that another worker gets the item.
pub(in crate::process) fn blame_worker(mut end: ItemEnd) -> ItemEnd {
    if end.failure.as_ref().is_some_and(|failure| failure.cause == Cause::NotStarted) {
        end.set_unfit();
    }
    end
}
