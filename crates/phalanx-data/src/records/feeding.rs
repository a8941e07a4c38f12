//! Brings an engine up to date with its replica, applying each record exactly once even if the engine has
//! lost state.

use std::fs;
use std::path::{Path, PathBuf};

use phalanx_jobs::AnyError;

use super::engine::{Engine, Stamped};
use crate::depot::{Depot, Numbered, Numbering};
use crate::part::PartOf;
use crate::stamp::Stamp;

/// The maximum bytes of records that are applied to an engine in one call.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The replica incarnation and floor that an engine was built for. If either changes, the engine must be
/// rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Basis {
    life: u64,
    floor: Stamp,
}

impl Basis {
    fn of(numbering: &Numbering) -> Self {
        Self { life: numbering.life, floor: numbering.orders.floor }
    }

    /// Returns the name of the directory for an engine of this epoch.
    fn folder(self) -> String {
        format!("{}-{}-{:x}", self.life, self.floor.ms, self.floor.lot)
    }
}

/// The open engine of one replica.
pub(super) struct Fed<E> {
    engine: E,
    basis: Basis,
    /// [`Depot::losses`] when the engine was opened: a rebuilt index numbers records differently.
    losses: u64,
}

/// Opens the engine of a replica, and deletes the directories of earlier epochs.
fn open<E: Engine>(parent: &Path, basis: Basis, losses: u64) -> Result<Fed<E>, AnyError> {
    let folder = parent.join(basis.folder());
    fs::create_dir_all(&folder)?;
    for other in fs::read_dir(parent)? {
        let other = other?.path();
        if other != folder {
            fs::remove_dir_all(other)?;
        }
    }
    let engine = E::open(&folder).or_else(|error| {
        tracing::warn!(engine = E::NAME, directory = %folder.display(), %error, "cannot open a record engine; rebuilding it");
        fs::remove_dir_all(&folder)?;
        fs::create_dir_all(&folder)?;
        E::open(&folder)
    })?;
    Ok(Fed { engine, basis, losses })
}

/// Decodes a batch of records. A batch that cannot be decoded, such as one from another version, yields no
/// records.
fn read<E: Engine>(of: &PartOf, numbered: &Numbered) -> Vec<Stamped<E::Write>> {
    let records: Vec<E::Write> = postcard::from_bytes(&numbered.content).unwrap_or_else(|error| {
        tracing::warn!(engine = E::NAME, %of, %error, "skipping records that cannot be decoded: they may belong to another engine or version");
        Vec::new()
    });
    records.into_iter().map(|record| Stamped { stamp: numbered.stamp, record }).collect()
}

/// Returns a replica's engine after applying all records that it lacks, or `None` if this worker has no such
/// replica. `cached` is the engine from the previous call.
pub(super) fn feed<E: Engine>(
    depot: &Depot,
    engines: &Path,
    of: &PartOf,
    now_ms: u64,
    kept: Option<Fed<E>>,
) -> Result<Option<Fed<E>>, AnyError> {
    let Some(numbering) = depot.numbering(of)? else { return Ok(None) };
    let (basis, losses) = (Basis::of(&numbering), depot.losses());
    let mut fed = match kept.filter(|kept| (kept.basis, kept.losses) == (basis, losses)) {
        Some(kept) => kept,
        None => open::<E>(&folder::<E>(engines, of), basis, losses)?,
    };
    if fed.engine.applied() > numbering.last {
        // The engine is ahead of its replica, which must have lost data. Rebuild the engine.
        let parent = folder::<E>(engines, of);
        drop(fed);
        fs::remove_dir_all(&parent)?;
        fed = open::<E>(&parent, basis, losses)?;
    }
    let begin_ms = numbering.orders.keep_ms.map(|keep_ms| now_ms.saturating_sub(keep_ms));
    loop {
        let next = depot.records(of, fed.engine.applied(), BATCH_BYTES_MAX)?;
        if depot.losses() != losses {
            return Err("the index was damaged and has been rebuilt".into());
        }
        let Some(last) = next.last() else { break };
        let is_alive = |record: &&Numbered| {
            record.stamp > basis.floor && begin_ms.is_none_or(|begin_ms| record.stamp.ms >= begin_ms)
        };
        let records: Vec<_> =
            next.iter().filter(is_alive).flat_map(|numbered| read::<E>(of, numbered)).collect();
        fed.engine.apply(last.number, &records)?;
        if fed.engine.applied() < last.number {
            return Err(format!(
                "the engine {} does not report the records that it has applied: check its `Engine::applied`",
                E::NAME
            )
            .into());
        }
    }
    if let Some(begin_ms) = begin_ms {
        fed.engine.forget(begin_ms)?;
    }
    Ok(Some(fed))
}

/// Returns the directory that holds the engines of a replica.
fn folder<E: Engine>(engines: &Path, of: &PartOf) -> PathBuf {
    engines
        .join(format!("{}-{}", E::NAME.replace(['/', '\0'], "_"), E::VERSION))
        .join(of.set.as_str())
        .join(of.part.to_string())
}

impl<E: Engine> Fed<E> {
    #[cfg(test)]
    pub(super) fn engine(&self) -> &E {
        &self.engine
    }

    pub(super) fn query(&self, query: &E::Query) -> Result<E::Found, AnyError> {
        self.engine.query(query)
    }
}
