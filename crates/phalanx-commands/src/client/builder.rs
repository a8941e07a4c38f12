//! The builder that checks, submits or schedules a batch of commands.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use phalanx_base::{Entropy, Resources};
use phalanx_batch::internal::Start;
use phalanx_batch::{BatchError, Batches, ScheduleStatus};
use phalanx_jobs::items::BatchId;
use phalanx_transport::SystemEntropy;

use super::batch::CommandBatch;
use super::local::LocalSettings;
use crate::error::invalid;
use crate::form::{CacheSetting, ItemValues};
use crate::staging::definition::{Definition, LocalAccess};
use crate::staging::forecast::{finished, is_complete, make_temporary};
use crate::staging::part::{Part, expand_command};
use crate::staging::schedule::Template;
use crate::staging::submission::submit;
use crate::staging::warnings::WarningSink;
use crate::thread::on_thread;

/// The limit on [`DryRun::commands`].
const COMMANDS_MAX: usize = 1_000;

/// A builder for a batch that runs a command for each item, as `phalanx batch run` does.
///
/// The methods cover the common settings. For any other setting, a pipeline or a schedule, start from the
/// [text of a batch file](Self::from_toml). Without a source of items, the command runs once. The futures of this type
/// and of [`CommandBatch`] need a Tokio runtime.
///
/// # Examples
///
/// ```
/// use phalanx_commands::CommandBatchBuilder;
///
/// # async fn example(batches: phalanx_batch::Batches) -> Result<(), phalanx_batch::BatchError> {
/// let resize = CommandBatchBuilder::new(["convert", "{in}", "-resize", "200", "{out}"]);
/// let batch = resize.each("photos").retries(2).submit(&batches).await?;
/// let state = batch.save_files("thumbs").await?;
/// assert_eq!(state, phalanx_batch::BatchState::Succeeded);
/// # Ok(()) }
/// ```
#[must_use = "nothing runs until the batch is submitted"]
pub struct CommandBatchBuilder(Box<Definition>);

/// The outcome of [`CommandBatchBuilder::dry_run`]. It omits the items that steps get from other steps.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DryRun {
    /// The number of items, including those whose results are cached.
    pub items: u64,
    /// The program and the arguments of the first 1,000 items.
    pub commands: Vec<Vec<OsString>>,
}

/// The outcome of [`CommandBatchBuilder::forecast`], summed over the steps of a pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheForecast {
    /// The number of items that have a cached result.
    pub cached: u64,
    /// The number of items that would run.
    pub would_run: u64,
    /// Whether all items are counted. Otherwise more may run, depending on the results of earlier steps.
    pub is_complete: bool,
}

impl CommandBatchBuilder {
    /// Creates a builder for a program and its arguments. No shell is involved.
    ///
    /// The placeholders are those of `phalanx batch run`: `{}` is the item, `{in}` is its file, and `{out}` is a path for
    /// its result.
    pub fn new(command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut builder = Self(Box::default());
        builder.0.form.command = command.into_iter().map(Into::into).collect();
        builder
    }

    /// Parses the text of a batch file, whose keys are the flags of `phalanx batch run`. Paths are relative to the current
    /// directory, and `params` overrides the file's parameters. A directory in the key `out` saves nothing: call
    /// [`CommandBatch::save_files`].
    ///
    /// # Errors
    /// Fails with the line of each invalid key or value.
    pub fn from_toml(text: &str, params: &[(&str, &str)]) -> Result<Self, BatchError> {
        Ok(Self(Box::new(Definition::parse("batch file", text.as_bytes(), &owned(params))?)))
    }

    /// Like [`from_toml`](Self::from_toml), but reads a file. Its paths, and those passed to this builder and to
    /// [`CommandBatch::replace_files`], are relative to the file's directory.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn from_file(path: impl AsRef<Path>, params: &[(&str, &str)]) -> Result<Self, BatchError> {
        Ok(Self(Box::new(Definition::read(path.as_ref(), &owned(params))?)))
    }

    /// Sets the name, which must be unique in the cluster. The default is a random one.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.0.form.name = Some(name.into());
        self
    }

    /// Selects a set of defaults. With 2027, the results and their names depend neither on the cache nor on the kind of
    /// cluster. Submitting fails for an unknown edition.
    pub fn edition(mut self, year: u32) -> Self {
        self.0.form.edition = Some(year);
        self
    }

    /// Sets the items, one for each value. A second call replaces them.
    pub fn items(mut self, values: impl IntoIterator<Item = impl ToString>) -> Self {
        self.0.form.items = Some(values.into_iter().map(|it| ItemValues::One(it.to_string())).collect());
        self
    }

    /// Runs one item for each regular file below a directory, and sends the file to the worker as `{in}`. A second call
    /// replaces the directory.
    ///
    /// A URL such as `s3://bucket/prefix` stands for its objects, which the workers download. The keys come from the
    /// vault's secret `s3`.
    pub fn each(mut self, directory: impl Into<PathBuf>) -> Self {
        self.0.form.local.each = Some(directory.into());
        self
    }

    /// Reads the input files where they are, and has the workers save the results in `directory`. Both must be on a file
    /// system that this machine shares with the workers, at the same paths. The batch ends once all files are saved.
    pub fn in_place(mut self, directory: impl Into<PathBuf>) -> Self {
        self.0.form.local.in_place = true;
        self.0.form.local.out = Some(directory.into());
        self
    }

    /// Has the workers upload the files of the results below a URL such as `s3://bucket/prefix`, with the keys in the
    /// vault's secret `s3`. The batch succeeds only once all files are in the bucket.
    pub fn publish_to(mut self, url: impl Into<String>) -> Self {
        self.0.form.out = Some(url.into());
        self
    }

    /// Keeps the batch open for [more items](CommandBatch::add) until it is [closed](phalanx_batch::Batch::close). Without a
    /// source of items, the queue starts empty.
    pub fn queue(mut self) -> Self {
        self.0.form.open = true;
        self
    }

    /// Copies a file or directory into the working directory of every item. A relative path without `..` keeps its name
    /// there, and any other path keeps its last component.
    pub fn upload(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.form.local.upload.push(path.into());
        self
    }

    /// Like [`upload`](Self::upload), for data that items only read. The items on a worker use one copy.
    pub fn share(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.form.local.share.push(path.into());
        self
    }

    /// Sets the resources that a worker reserves for each item. An item needs one core unless `needs` sets the cores.
    #[allow(clippy::needless_pass_by_value, reason = "the signature of `BatchBuilder::needs`")]
    pub fn needs(mut self, needs: Resources) -> Self {
        self.0.form.needs.extend(needs.iter().map(|(name, amount)| (name.to_owned(), amount)));
        self
    }

    /// After an out-of-memory kill, runs the item again with twice the memory that it [needs](Self::needs), up to `bytes`.
    pub fn max_memory(mut self, bytes: u64) -> Self {
        self.0.form.max_memory = Some(bytes);
        self
    }

    /// Sets how often a failed item runs again. The default is 0.
    pub fn retries(mut self, count: u32) -> Self {
        self.0.form.retries = Some(count);
        self
    }

    /// Reuses the results of earlier items with the same command, values, files and `salt`. The cache does not notice
    /// changes of installed programs, so change the salt with them.
    pub fn cache(mut self, salt: &str) -> Self {
        self.0.form.cache = Some(CacheSetting::Salt(salt.to_owned()));
        self
    }

    /// Sends a notice however the batch ends. By default, only a failure gives one.
    pub fn notify(mut self) -> Self {
        self.0.form.notify = true;
        self
    }

    /// Turns warnings into failures. A warning about the input fails the submission, and one about a result fails the item.
    pub fn strict(mut self) -> Self {
        self.0.form.strict = true;
        self
    }

    /// Sets the handler of the warnings about the command and its input, such as that for a skipped symbolic link. By
    /// default they are logged with `tracing`. [`CommandBatch::warnings`] returns the warnings about results.
    pub fn on_warning(mut self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.0.warnings = WarningSink::new(handler);
        self
    }

    /// Checks the batch, its local files, and that a worker could run it. Stores and runs nothing.
    ///
    /// # Errors
    /// Fails if one of the checks does.
    pub async fn dry_run(self, batches: &Batches) -> Result<DryRun, BatchError> {
        let batches = batches.clone();
        let (id, name) = self.identity();
        on_thread(move || async move {
            self.0.form.schedule().map_err(|error| self.0.locate(&error))?;
            let mut run = DryRun { items: 0, commands: Vec::new() };
            for part in self.prepare(id, &name).await? {
                part.check(&batches, &self.0.warnings).await?;
                part.visit_items::<BatchError>(self.0.form.open, |spec, command, index, item| {
                    let words = expand_command(spec, command, index, item)?;
                    if run.commands.len() < COMMANDS_MAX {
                        run.commands.push(words.into_iter().map(OsString::from_vec).collect());
                    }
                    run.items += 1;
                    Ok(())
                })
                .await?;
            }
            Ok(run)
        })
        .await
    }

    /// Counts the items that have a [cached](Self::cache) result, and runs none. The lookup uses a temporary batch, which
    /// stays until it expires if the future is dropped.
    ///
    /// # Errors
    /// Like [`submit`](Self::submit), and if the batch does not use the cache.
    pub async fn forecast(self, batches: &Batches) -> Result<CacheForecast, BatchError> {
        let batches = batches.clone();
        let (id, name) = self.identity();
        on_thread(move || async move {
            let mut parts = self.prepare(id, &name).await?;
            if !parts.iter().any(|part| part.spec.is_cached()) {
                return Err(invalid("the batch does not use the cache: set `cache`, or call `dry_run`"));
            }
            make_temporary(&batches, &mut parts).await?;
            let _marker = parts[0].marker.clone();

            let status =
                match submit(&batches, &self.0.warnings, id, parts, Some(Start { is_open: false })).await {
                    Ok(_) => finished(&batches, id).await,
                    Err(error) => Err(error),
                };
            batches.withdraw(id).await;

            let status = status?;
            let steps = status.parts();
            Ok(CacheForecast {
                cached: steps.iter().map(|step| step.totals.cached()).sum(),
                would_run: steps.iter().map(|step| step.totals.failed).sum(),
                is_complete: steps.iter().all(is_complete),
            })
        })
        .await
    }

    /// Stores the batch and its files in the cluster, and starts it. No item runs before all of them are stored.
    ///
    /// If the future is dropped earlier, the incomplete batch stays until it expires, is removed or is submitted again.
    ///
    /// # Errors
    /// Fails if the batch is invalid or refused, or if a file cannot be sent. After an outage the batch may exist all the
    /// same. Check its state with [`Batches::describe`], because an incomplete batch never starts.
    pub async fn submit(self, batches: &Batches) -> Result<CommandBatch, BatchError> {
        if self.0.form.every.is_some() {
            return Err(invalid(
                "the batch file sets `every`: call `schedule`, or remove the key to run it once",
            ));
        }

        let batches = batches.clone();
        let (id, name) = self.identity();
        on_thread(move || async move {
            let parts = self.prepare(id, &name).await?;
            let local = LocalSettings::of(&self.0, &parts);
            submit(&batches, &self.0.warnings, id, parts, Some(Start { is_open: self.0.form.open })).await?;
            Ok(CommandBatch::new(&batches, id, name, local))
        })
        .await
    }

    /// Creates or updates the schedule that the batch file's key `every` describes. Local files are sent now, and every run
    /// uses those copies.
    ///
    /// # Errors
    /// Like [`submit`](Self::submit), and if the schedule is missing or invalid.
    pub async fn schedule(self, batches: &Batches) -> Result<ScheduleStatus, BatchError> {
        let batches = batches.clone();
        on_thread(move || async move {
            let template =
                Template::prepare(&self.0, Some(LocalAccess::new(self.0.out().as_deref()))).await?;
            template.apply(&batches, &self.0.warnings).await
        })
        .await
    }

    /// Returns a new ID, and the batch's name.
    fn identity(&self) -> (BatchId, String) {
        let id = BatchId(SystemEntropy::new().bits64());
        (id, self.0.form.name.clone().unwrap_or_else(|| format!("batch-{id}")))
    }

    async fn prepare(&self, id: BatchId, name: &str) -> Result<Vec<Part>, BatchError> {
        self.0.prepare(name, id, Some(LocalAccess::new(self.0.out().as_deref()))).await
    }
}

impl fmt::Debug for CommandBatchBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandBatchBuilder").field("name", &self.0.form.name).finish_non_exhaustive()
    }
}

fn owned(params: &[(&str, &str)]) -> Vec<(String, String)> {
    params.iter().map(|&(name, value)| (name.into(), value.into())).collect()
}
