//! Gives an engine what it lacks of its copy: each record once, whatever was lost in between.

use std::fs;
use std::path::{Path, PathBuf};

use phalanx_jobs::AnyError;

use super::engine::{Engine, Stamped};
use crate::depot::{Depot, Numbered, Numbering};
use crate::part::PartOf;
use crate::stamp::Stamp;

/// How many bytes of records an engine is given at one time.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// What an engine was made for. In another life of its copy, and after the set was removed, it is of no use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Basis {
    life: u64,
    floor: Stamp,
}

impl Basis {
    fn of(numbering: &Numbering) -> Self {
        Self { life: numbering.life, floor: numbering.orders.floor }
    }

    /// The folder of an engine that was made for it.
    fn folder(self) -> String {
        format!("{}-{}-{:x}", self.life, self.floor.ms, self.floor.lot)
    }
}

/// The engine of one copy.
pub(super) struct Fed<E> {
    engine: E,
    basis: Basis,
    /// [`Depot::losses`] when the engine was opened: a rebuilt index numbers records differently.
    losses: u64,
}

/// Opens the engine of a copy, and removes what is left of earlier ones.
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
        tracing::warn!(engine = E::NAME, folder = %folder.display(), %error, "an engine is built anew");
        fs::remove_dir_all(&folder)?;
        fs::create_dir_all(&folder)?;
        E::open(&folder)
    })?;
    Ok(Fed { engine, basis, losses })
}

/// The records of an entry; an entry that another version has written has none that this one knows.
fn read<E: Engine>(of: &PartOf, numbered: &Numbered) -> Vec<Stamped<E::Write>> {
    let records: Vec<E::Write> = postcard::from_bytes(&numbered.content).unwrap_or_else(|error| {
        tracing::warn!(engine = E::NAME, %of, %error, "records are left out: they are of another kind or version");
        Vec::new()
    });
    records.into_iter().map(|record| Stamped { stamp: numbered.stamp, record }).collect()
}

/// An engine with all that its copy has now; `None` where this worker has no such copy. `kept` is the engine as it was left before.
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
        // Its copy was lost, and it was not.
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
            return Err(format!("the engine {} does not say what it has applied", E::NAME).into());
        }
    }
    if let Some(begin_ms) = begin_ms {
        fed.engine.forget(begin_ms)?;
    }
    Ok(Some(fed))
}

/// Where the engines of a copy are.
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
