//! Downloads, verifies and caches the artifacts of jobs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::TryStreamExt;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::artifact::{Artifact, Entry, EntryKind, INDEX_BYTES_MAX, Tree};
use phalanx_jobs::items::{ChunkHash, ChunkStore, ContentError, ItemFailure};
use phalanx_jobs::{JobClass, TaskContext};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use super::Spool;
use crate::health::{HealthCheck, Probe};

/// The environment variable and the placeholder for the directory that holds a task's artifacts.
const VARIABLE: &str = "PHALANX_ARTIFACTS";
const PLACEHOLDER: &str = "{artifacts}";

/// How long an artifact stays cached after its last task, for restarts and rollbacks.
const RETENTION: Duration = Duration::from_secs(600);

/// The number of cached artifacts at which the unused ones are dropped early.
const CACHED_MAX: usize = 32;

/// How long a download may make no progress. It outlasts a failover of the worker's control node.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

type Key = (ChunkHash, u64);
type Slot = Arc<OnceCell<(Arc<Spool>, Vec<Entry>)>>;

/// The downloaded artifacts of one driver, each with the number of tasks that have asked for it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct ArtifactCache(Arc<Mutex<SortedMap<Key, (Slot, u64)>>>);

/// The artifacts of one task, which stay cached while this value exists.
pub(crate) struct Shipment {
    cache: ArtifactCache,
    slots: Vec<(Key, Slot)>,
}

impl ArtifactCache {
    fn slots(&self) -> MutexGuard<'_, SortedMap<Key, (Slot, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Frees the disk space of the artifacts that no task uses.
    pub(crate) fn drop_unused(&self) {
        self.slots().retain(|_, (slot, _)| Arc::strong_count(slot) > 1);
    }

    /// Returns a task's artifacts, whose entries fit together and have at most `bytes_max` bytes. Downloads the missing
    /// ones into `directory`.
    pub(crate) async fn fetch<C: JobClass>(
        &self,
        cx: &TaskContext<C>,
        artifacts: &[Artifact],
        directory: &Path,
        bytes_max: u64,
    ) -> Result<Shipment, String> {
        let source = cx.artifact_source().ok_or("only the tasks of a job can have artifacts")?;
        if artifacts.iter().fold(0, |sum, artifact| artifact.len.saturating_add(sum)) > bytes_max {
            return Err(format!(
                "the artifacts exceed the worker's limit of {bytes_max} bytes (`item-bytes-max`)"
            ));
        }
        let (shipment, mut tree) = (self.reserve(artifacts), Tree::default());
        for (artifact, (_, slot)) in artifacts.iter().zip(&shipment.slots) {
            let name = &artifact.name;
            if !slot.initialized() {
                cx.log(format!("downloading the artifact {name} ({} bytes)", artifact.len)).await;
            }
            let store = source.chunks(artifact);
            let (_, entries) =
                slot.get_or_try_init(|| download(artifact, &*store, directory)).await.map_err(|failure| {
                    self.drop_unused();
                    format!("cannot fetch the artifact {name}: {}", describe(&failure))
                })?;
            let checked = entries.iter().try_for_each(|entry| tree.add(entry));
            checked.map_err(|why| format!("the artifact {name} is invalid: {why}"))?;
        }
        Ok(shipment)
    }

    fn reserve(&self, artifacts: &[Artifact]) -> Shipment {
        let mut cached = self.slots();
        let reserve = |artifact: &Artifact| {
            let key = (artifact.hash, artifact.len);
            let (slot, uses) = cached.entry(key).or_default();
            *uses += 1;
            (key, slot.clone())
        };
        let slots = artifacts.iter().map(reserve).collect();
        if cached.len() > CACHED_MAX {
            cached.retain(|_, (slot, _)| Arc::strong_count(slot) > 1);
        }
        Shipment { cache: self.clone(), slots }
    }
}

impl Shipment {
    /// Returns each entry, with the spool and the range that contain its bytes.
    pub(crate) fn entries(&self) -> Vec<(&Entry, &Arc<Spool>, Range<u64>)> {
        let mut all = Vec::new();
        for (spool, entries) in self.slots.iter().filter_map(|(_, slot)| slot.get()) {
            let mut start = 0;
            for entry in entries {
                all.push((entry, spool, start..start + len(entry)));
                start += len(entry);
            }
        }
        all
    }
}

impl Drop for Shipment {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        for (key, _) in self.slots.drain(..) {
            let uses = self.cache.slots().get(&key).map(|(_, uses)| *uses);
            let cache = self.cache.clone();
            runtime.spawn(async move {
                sleep(RETENTION).await;
                let is_idle = |slot: &Slot, now: u64| Some(now) == uses && Arc::strong_count(slot) == 1;
                cache.slots().retain(|other, (slot, now)| *other != key || !is_idle(slot, *now));
            });
        }
    }
}

fn len(entry: &Entry) -> u64 {
    if let EntryKind::File { len, .. } = entry.kind { len } else { 0 }
}

/// Returns the message of a failure in the code that artifacts share with batch items.
pub(crate) fn describe(failure: &ItemFailure) -> String {
    failure.message.replace("the item's files", "its files")
}

async fn download(
    artifact: &Artifact,
    store: &dyn ChunkStore,
    directory: &Path,
) -> Result<(Arc<Spool>, Vec<Entry>), ItemFailure> {
    let stalled = |_| {
        let seconds = STALL_TIMEOUT.as_secs();
        ContentError(format!("no control node has delivered it for {seconds} s: see `phalanx doctor`"))
    };
    let (mut spool, mut pieces) = (Spool::default(), artifact.content().stream(store));
    while let Some(piece) = timeout(STALL_TIMEOUT, pieces.try_next()).await.map_err(stalled)?? {
        spool.write(&piece, directory).await?;
    }
    let invalid = || ContentError("its format is unknown: upgrade the worker".to_owned());
    let index_end = spool.len().checked_sub(8).ok_or_else(invalid)?;
    let index_len = read(&spool, index_end..spool.len()).await?.try_into().map_err(|_| invalid())?;
    let index_len = Some(u64::from_le_bytes(index_len)).filter(|len| *len <= INDEX_BYTES_MAX);
    let index_start = index_len.and_then(|len| index_end.checked_sub(len)).ok_or_else(invalid)?;
    let index = read(&spool, index_start..index_end).await?;
    let entries: Vec<Entry> = postcard::from_bytes(&index).map_err(|_| invalid())?;
    if entries.iter().map(len).fold(0, u64::saturating_add) > index_start {
        return Err(invalid().into());
    }
    Ok((Arc::new(spool), entries))
}

async fn read(spool: &Spool, mut range: Range<u64>) -> Result<Vec<u8>, ItemFailure> {
    let mut bytes = Vec::new();
    while let Some(piece) = spool.read(&mut range).await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// Passes the `directory` of a task's artifacts to its arguments, environment and health check.
pub(crate) fn expand<'a>(
    directory: &str,
    arguments: impl Iterator<Item = &'a mut String>,
    environment: &mut BTreeMap<String, String>,
    health: Option<&mut HealthCheck>,
) {
    let expand = |text: &mut String| *text = text.replace(PLACEHOLDER, directory);
    arguments.for_each(expand);
    environment.values_mut().for_each(expand);
    if let Some(Probe::Command(words)) = health.map(|check| &mut check.probe) {
        words.iter_mut().for_each(expand);
    }
    environment.insert(VARIABLE.to_owned(), directory.to_owned());
}
