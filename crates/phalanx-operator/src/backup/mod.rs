//! Saves the cluster state with its files to a directory, and restores both.

mod maintenance;
pub(crate) mod manifest;
mod repository;
mod restore;
mod save;
mod session;
mod workers;

use std::fmt::{self, Display};
use std::fs::File;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, select};
use tokio::sync::oneshot;

pub use self::maintenance::{BackupVerdict, PrunedBackups};
pub use self::manifest::Backup;
use self::repository::Repository;
use crate::Client;
use crate::api::backup_age::RecordBackup;
use crate::api::{Context, Notice, Text};
use crate::forms::{ApiError, Code, TimeSpan};

/// The number of backups that a save keeps by default.
const KEEP: NonZeroUsize = NonZeroUsize::new(7).expect("7 is not zero");

/// The default age at which the latest backup counts as overdue. Eight days allow a weekly backup to be one day late.
const MAX_AGE: Duration = Duration::from_secs(8 * 24 * 60 * 60);

/// A directory of backups, in the format that `phalanx backup` uses.
///
/// A backup contains the cluster state, and the files of batches, schedules and artifacts. It is not encrypted, and does not
/// contain the cluster's secret. Saving and restoring need a tokio runtime, and a [`Client`] that is connected to a control
/// node as an admin.
///
/// # Examples
///
/// ```
/// use phalanx_operator::{BackupError, Backups, Client};
///
/// # async fn example(client: Client) -> Result<(), BackupError> {
/// let backups = Backups::new("/mnt/backups");
/// let saved = backups.save(&client).await?;
/// println!("saved {saved}");
///
/// // After a disaster, with a client of new nodes that have the old name and secret:
/// backups.restore(&client, None).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use]
pub struct Backups {
    directory: Arc<Path>,
    keep: NonZeroUsize,
    max_age: Duration,
    is_forced: bool,
    rechecks: bool,
    skips_damaged: bool,
    forgets_workers: bool,
    messages: Messages,
}

/// The receiver of progress reports, notes and warnings.
#[derive(Clone)]
struct Messages(Arc<dyn Fn(&str) + Send + Sync>);

impl Messages {
    fn send(&self, message: impl Display) {
        (self.0)(&message.to_string());
    }
}

/// An error from an operation of [`Backups`]. The message includes advice on what to do.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct BackupError {
    error: ApiError,
    backup: Option<Box<Backup>>,
}

impl BackupError {
    /// Returns the backup if it was saved or restored despite the error. In that case, either the backup is incomplete, or a
    /// step after the save or restore has failed.
    #[must_use]
    pub fn backup(&self) -> Option<&Backup> {
        self.backup.as_deref()
    }

    fn of(error: ApiError) -> Self {
        Self { error, backup: None }
    }
}

#[doc(hidden)]
impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        error.error
    }
}

/// Returns a backup that has been saved or restored. If `outcome`, the result of the later steps, is an error, returns that
/// error with the backup attached.
fn conclude(backup: Backup, outcome: Result<(), ApiError>) -> Result<Backup, BackupError> {
    match outcome {
        Ok(()) => Ok(backup),
        Err(error) => Err(BackupError { error, backup: Some(Box::new(backup)) }),
    }
}

impl Backups {
    /// Creates a handle for the backups in `directory`. The first save creates the directory.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into().into(),
            keep: KEEP,
            max_age: MAX_AGE,
            is_forced: false,
            rechecks: false,
            skips_damaged: false,
            forgets_workers: false,
            messages: Messages(Arc::new(|message| tracing::info!("{message}"))),
        }
    }

    /// Sets how many backups a save or [`prune`](Self::prune) keeps, besides the newest complete one. The default is 7.
    pub fn keep(self, count: NonZeroUsize) -> Self {
        Self { keep: count, ..self }
    }

    /// Sets how long after a save `phalanx doctor` reports that the next backup is overdue. The default is eight days. Zero
    /// disables the report.
    pub fn max_age(self, max_age: Duration) -> Self {
        Self { max_age, ..self }
    }

    /// Overrides two refusals. A save is refused if the cluster was created again since its newest backup. A restore is
    /// refused if the backup is of a cluster with another name.
    pub fn force(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Sets whether a save verifies the files that the directory already has, and replaces damaged ones.
    pub fn recheck(self, rechecks: bool) -> Self {
        Self { rechecks, ..self }
    }

    /// Sets whether a restore skips the files that are damaged in the backup. The items that need them fail.
    pub fn skip_damaged(self, skips_damaged: bool) -> Self {
        Self { skips_damaged, ..self }
    }

    /// Sets whether a restore makes the cluster forget the workers that are not connected, so that their tasks and items run
    /// again.
    pub fn forget_workers(self, forgets_workers: bool) -> Self {
        Self { forgets_workers, ..self }
    }

    /// Passes progress reports, notes and warnings to `receive`. By default, they are logged.
    #[doc(hidden)]
    pub fn on_message(self, receive: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { messages: Messages(Arc::new(receive)), ..self }
    }

    /// Adds a backup while the cluster runs, and then [prunes](Self::prune) the directory. Transfers only the files that the
    /// directory lacks. Dropping the future leaves the earlier backups unchanged.
    ///
    /// # Errors
    /// Fails if no backup was added, or the new one is [incomplete](BackupError::backup).
    pub fn save(&self, client: &Client) -> impl Future<Output = Result<Backup, BackupError>> + Send + use<> {
        self.save_until(client, Box::pin(std::future::pending()))
    }

    /// Like [`save`](Self::save), but gives up once `interrupt` completes.
    #[doc(hidden)]
    pub fn save_until(
        &self,
        client: &Client,
        interrupt: futures_util::future::BoxFuture<'static, ()>,
    ) -> impl Future<Output = Result<Backup, BackupError>> + Send + use<> {
        let options = self.clone();
        let cx = self.context(client);
        on_blocking_thread(move |dropped| {
            Box::pin(async move {
                let interrupt = select(interrupt, dropped).map(drop);
                let (repository, saved) =
                    save::save(&cx, &options, interrupt).await.map_err(BackupError::of)?;

                if saved.check_complete().is_ok() {
                    options.record_age(&cx.after_failover().await).await;
                }
                let outcome = options.prune_after(&repository, &saved);
                conclude(saved, outcome)
            })
        })
    }

    async fn record_age(&self, cx: &Context) {
        match cx.invoke(RecordBackup { max_age: Text(TimeSpan(self.max_age)) }).await {
            Err(error) if error.code == Code::Unsupported && [Duration::ZERO, MAX_AGE].contains(&self.max_age) => {}
            Err(error) if error.code == Code::Unsupported => self.messages.send(
                "warning: the control node is too old for --max-age, so `phalanx doctor` will not report an overdue backup",
            ),
            Err(error) => self.messages.send(format_args!(
                "warning: the cluster has not recorded this backup, so `phalanx doctor` may report it as overdue: {error}"
            )),
            Ok(()) => {}
        }
    }

    fn prune_after(&self, repository: &Repository, saved: &Backup) -> Result<(), ApiError> {
        let pruned = maintenance::prune(repository, self.keep.get(), Some(saved.number()), &self.messages)?;
        if !pruned.removed.is_empty() {
            self.messages.send(pruned);
        }

        let hint = "the cluster has lost these files or cannot reach them; see `phalanx doctor`, and restore or remove \
                    each listed batch, schedule or artifact";
        saved.check_complete().map_err(|error| error.with_hint(hint))
    }

    /// Restores the backup with this `number`, or the newest backup if `number` is `None`. Uploads the backup's files, and
    /// then replaces the cluster state. To resume an interrupted restore, call this method again.
    ///
    /// # Errors
    /// Fails if the state was not restored, or the backup is [incomplete](BackupError::backup).
    pub fn restore(
        &self,
        client: &Client,
        number: Option<u64>,
    ) -> impl Future<Output = Result<Backup, BackupError>> + Send + use<> {
        let options = self.clone();
        let cx = self.context(client);
        on_blocking_thread(move |dropped| {
            Box::pin(async move {
                tokio::select! {
                    biased;
                    _ = dropped => Err(BackupError::of(ApiError::failed("the restore was interrupted"))),
                    restored = Box::pin(options.restore_with(&cx, number)) => restored,
                }
            })
        })
    }

    async fn restore_with(&self, cx: &Context, number: Option<u64>) -> Result<Backup, BackupError> {
        let repository = self.open_shared().map_err(BackupError::of)?;
        let number = repository.select(number).map_err(BackupError::of)?.pop().unwrap_or_default();
        let restored =
            Box::pin(restore::restore(cx, &repository, number, self)).await.map_err(BackupError::of)?;

        let cx = cx.after_failover().await;
        restore::warn_of_wrong_secret(&cx, &self.messages).await;
        if !self.forgets_workers {
            workers::warn(&cx, &self.messages).await;
        } else if let Err(error) = workers::forget(&cx).await {
            let hint = "the backup is restored; see `phalanx doctor`, and run `phalanx node forget`";
            return conclude(restored, Err(error.with_hint(hint)));
        }

        let outcome =
            restored.check_complete().map_err(|error| error.with_hint("everything else is restored"));
        conclude(restored, outcome)
    }

    /// Describes each backup, oldest first. This method blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the directory cannot be read. The inner error concerns one backup.
    pub fn list(&self) -> Result<Vec<Result<Backup, BackupError>>, BackupError> {
        let repository = Repository::open(&self.directory, false).map_err(BackupError::of)?;
        let describe = |number| repository.load(number).map(|(manifest, _)| manifest.summary(number));
        let numbers = repository.numbers().map_err(BackupError::of)?;
        Ok(numbers.into_iter().map(|number| describe(number).map_err(BackupError::of)).collect())
    }

    /// Checks every byte of the backup with this `number`, or of all backups if `number` is `None`. This method blocks the
    /// calling thread.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or has no such backup.
    pub fn verify(&self, number: Option<u64>) -> Result<Vec<BackupVerdict>, BackupError> {
        let repository = self.open_shared().map_err(BackupError::of)?;
        let numbers = repository.select(number).map_err(BackupError::of)?;
        Ok(maintenance::verify(&repository, &numbers, &self.messages))
    }

    /// Removes all but the [kept](Self::keep) backups, and the files that no kept backup needs. This method blocks the
    /// calling thread.
    ///
    /// # Errors
    /// Fails if the directory is in use, or a kept backup is damaged.
    pub fn prune(&self) -> Result<PrunedBackups, BackupError> {
        let repository = Repository::open(&self.directory, true).and_then(|it| it.lock(File::try_lock));
        repository
            .and_then(|it| maintenance::prune(&it, self.keep.get(), None, &self.messages))
            .map_err(BackupError::of)
    }

    fn open_shared(&self) -> Result<Repository, ApiError> {
        Repository::open(&self.directory, false)?.lock(File::try_lock_shared)
    }

    fn context(&self, client: &Client) -> Context {
        let messages = self.messages.clone();
        Context::of(client.target.clone(), Arc::default()).with_notices(move |notice| {
            if let Notice::Warning(text) = notice {
                messages.send(format_args!("warning: {text}"));
            }
        })
    }
}

impl fmt::Debug for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backups").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// Runs the future that `work` creates on a blocking thread, because that future does blocking file I/O. The receiver that is
/// passed to `work` completes if the caller drops the returned future.
async fn on_blocking_thread(
    work: impl FnOnce(oneshot::Receiver<()>) -> LocalBoxFuture<'static, Result<Backup, BackupError>>
    + Send
    + 'static,
) -> Result<Backup, BackupError> {
    let (_guard, dropped) = oneshot::channel();
    let runtime = tokio::runtime::Handle::current();
    let outcome = tokio::task::spawn_blocking(move || runtime.block_on(work(dropped))).await;
    outcome.unwrap_or_else(|error| Err(BackupError::of(ApiError::failed(error))))
}
