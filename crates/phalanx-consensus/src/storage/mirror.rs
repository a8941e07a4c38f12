//! Keeps an in-memory copy of the framework's own keys in step with the replica.

use redb::ReadTransaction;

use super::Result;
use super::map::{self, Changes};
use crate::transaction::StateEntry;

/// The prefix of the keys of the framework's services.
pub const CORE: &str = "core/";

/// The key prefix under which the framework's services store *claims*. Like a lock, a claim is valid only in the Raft
/// group that granted it.
pub const CORE_CLAIMS: &str = "claim/core/";

/// The prefix of revoked credentials. A replica syncs a change to them, so that it cannot forget one in a crash.
pub(super) const REVOCATIONS: &str = "core/revocations/";

/// A copy of the keys under [`CORE`] and [`CORE_CLAIMS`]. It receives each change in order, before a write or a
/// linearizable read returns, and holds up the replica meanwhile. It is not called while the node has no state.
pub trait Mirror: Send + Sync + 'static {
    /// Applies changes that took effect together. A key without an entry was deleted.
    fn changed(&self, keys: Vec<(String, Option<StateEntry>)>);
    /// Replaces all entries.
    fn replaced(&self, entries: Vec<StateEntry>);
}

pub(super) fn is_affected(changes: &Changes) -> bool {
    changes.affect(CORE) || changes.affect(CORE_CLAIMS)
}

pub(super) fn update(mirror: &dyn Mirror, reader: &ReadTransaction, changes: &Changes) -> Result<()> {
    match changes {
        Changes::Keys(keys) => {
            let keys = keys.iter().filter(|key| key.starts_with(CORE) || key.starts_with(CORE_CLAIMS));
            mirror
                .changed(keys.map(|key| Ok((key.clone(), map::entry(reader, key)?))).collect::<Result<_>>()?);
        }
        Changes::Everything => {
            mirror.replaced([map::entries(reader, CORE)?, map::entries(reader, CORE_CLAIMS)?].concat());
        }
    }
    Ok(())
}
