//! Brings an engine up to date with its replica, applying each record exactly once even if the engine has
//! lost state.

use std::fs;
use std::path::{Path, PathBuf};

use phalanx_jobs::AnyError;

use super::engine::{Engine, Stamped};
use crate::shard::PartOf;
use crate::store::{Numbered, Numbering, ReplicaStore};
use crate::timestamp::Stamp;

/// The maximum bytes of records that are applied to an engine in one call.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The state of the replica that a query engine was built for. `incarnation` counts how often the replica was
/// released, and `floor` is when the data set was last removed. If either changes, the engine must be
/// rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EngineEpoch {
    incarnation: u64,
    floor: Stamp,
}

impl EngineEpoch {
    fn from_sequence(numbering: &Numbering) -> Self {
        Self { incarnation: numbering.life, floor: numbering.orders.floor }
    }

    /// Returns the name of the directory in which a record engine that was built for this epoch stores its
    /// files.
    fn directory(self) -> String {
        format!("{}-{}-{:x}", self.incarnation, self.floor.ms, self.floor.lot)
    }
}

/// The query engine of one replica, while it is open.
pub(super) struct OpenEngine<E> {
    engine: E,
    epoch: EngineEpoch,
    /// The value of [`ReplicaStore::losses`] when the engine was opened. A change in that value means that
    /// the index was rebuilt, after which records have different numbers.
    losses: u64,
}

/// Opens a replica's record engine in the directory for `epoch`. Deletes the directories of earlier epochs,
/// whose engines are outdated.
fn open<E: Engine>(parent: &Path, epoch: EngineEpoch, losses: u64) -> Result<OpenEngine<E>, AnyError> {
    let directory = parent.join(epoch.directory());
    fs::create_dir_all(&directory)?;
    for other in fs::read_dir(parent)? {
        let other = other?.path();
        if other != directory {
            fs::remove_dir_all(other)?;
        }
    }
    let engine = E::open(&directory).or_else(|error| {
        tracing::warn!(engine = E::NAME, directory = %directory.display(), %error, "cannot open a record engine; rebuilding it");
        fs::remove_dir_all(&directory)?;
        fs::create_dir_all(&directory)?;
        E::open(&directory)
    })?;
    Ok(OpenEngine { engine, epoch, losses })
}

/// Decodes a batch of records. A batch that cannot be decoded, such as one from another version, yields no
/// records.
fn read<E: Engine>(shard_id: &PartOf, numbered: &Numbered) -> Vec<Stamped<E::Write>> {
    let records: Vec<E::Write> = postcard::from_bytes(&numbered.content).unwrap_or_else(|error| {
        tracing::warn!(engine = E::NAME, %shard_id, %error, "skipping records that cannot be decoded: they may belong to another engine or version");
        Vec::new()
    });
    records.into_iter().map(|record| Stamped { stamp: numbered.stamp, record }).collect()
}

/// Returns a replica's engine after applying all records that it lacks, or `None` if this worker has no such
/// replica. `cached` is the engine from the previous call.
pub(super) fn catch_up<E: Engine>(
    store: &ReplicaStore,
    engines: &Path,
    shard_id: &PartOf,
    now_ms: u64,
    cached: Option<OpenEngine<E>>,
) -> Result<Option<OpenEngine<E>>, AnyError> {
    let Some(numbering) = store.numbering(shard_id)? else { return Ok(None) };
    let (epoch, losses) = (EngineEpoch::from_sequence(&numbering), store.losses());
    let mut engine_state = match cached.filter(|cached| (cached.epoch, cached.losses) == (epoch, losses)) {
        Some(cached) => cached,
        None => open::<E>(&directory::<E>(engines, shard_id), epoch, losses)?,
    };
    if engine_state.engine.applied() > numbering.last {
        // The engine is ahead of its replica, which must have lost data. Rebuild the engine.
        let parent = directory::<E>(engines, shard_id);
        drop(engine_state);
        fs::remove_dir_all(&parent)?;
        engine_state = open::<E>(&parent, epoch, losses)?;
    }
    let begin_ms = numbering.orders.keep_ms.map(|keep_ms| now_ms.saturating_sub(keep_ms));
    loop {
        let next = store.records(shard_id, engine_state.engine.applied(), BATCH_BYTES_MAX)?;
        if store.losses() != losses {
            return Err("the index was damaged and has been rebuilt".into());
        }
        let Some(last) = next.last() else { break };
        let is_alive = |record: &&Numbered| {
            record.stamp > epoch.floor && begin_ms.is_none_or(|begin_ms| record.stamp.ms >= begin_ms)
        };
        let records: Vec<_> =
            next.iter().filter(is_alive).flat_map(|numbered| read::<E>(shard_id, numbered)).collect();
        engine_state.engine.apply(last.number, &records)?;
        if engine_state.engine.applied() < last.number {
            return Err(format!(
                "the engine {} does not report the records that it has applied: check its `Engine::applied`",
                E::NAME
            )
            .into());
        }
    }
    if let Some(begin_ms) = begin_ms {
        engine_state.engine.forget(begin_ms)?;
    }
    Ok(Some(engine_state))
}

/// Returns the directory that holds the engines of a replica.
fn directory<E: Engine>(engines: &Path, shard_id: &PartOf) -> PathBuf {
    engines
        .join(format!("{}-{}", E::NAME.replace(['/', '\0'], "_"), E::VERSION))
        .join(shard_id.set.as_str())
        .join(shard_id.part.to_string())
}

impl<E: Engine> OpenEngine<E> {
    #[cfg(test)]
    pub(super) fn engine(&self) -> &E {
        &self.engine
    }

    pub(super) fn query(&self, query: &E::Query) -> Result<E::Found, AnyError> {
        self.engine.query(query)
    }
}
