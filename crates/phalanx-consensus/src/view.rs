//! Consistent reads of several keys of the local replica, for services that keep too much data to mirror it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use redb::ReadOnlyTable;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use crate::command::Version;
use crate::error::StateError;
use crate::handle::Consensus;
use crate::storage::map::{self, Changes, KEY, row_key};
use crate::storage::{STATE, StorageError, decode};
use crate::transaction::StateEntry;

/// The local replica at one revision.
pub struct View(ReadOnlyTable<&'static [u8], &'static [u8]>);

phalanx_base::opaque_debug!(View);

impl View {
    /// Returns the entry of a key.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub fn entry(&self, key: &str) -> Result<Option<StateEntry>, StateError> {
        let found = map::get(&self.0, key).map_err(|error| unreadable(&error))?;
        Ok(found.map(|(version, value)| StateEntry {
            key: key.to_owned(),
            value,
            revision: version.revision,
        }))
    }

    /// Returns the first entry whose key starts with `prefix` and is not less than `start`.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub fn seek(&self, prefix: &str, start: &str) -> Result<Option<StateEntry>, StateError> {
        let (start, mut found) = (row_key(KEY, start.max(prefix)), None);
        map::scan_from(&self.0, &row_key(KEY, prefix), Bound::Included(&start), |key, row| {
            let (Version { revision, .. }, value): (Version, Bytes) = decode(row)?;
            found = Some(StateEntry { key: map::text(&key[1..])?.to_owned(), value, revision });
            Ok(false)
        })
        .map_err(|error| unreadable(&error))?;
        Ok(found)
    }

    /// Returns the entries whose keys start with `prefix`.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub fn entries(&self, prefix: &str) -> Result<Vec<StateEntry>, StateError> {
        let mut entries = Vec::new();
        let mut start = String::new();
        while let Some(entry) = self.seek(prefix, &start)? {
            start = format!("{}\0", entry.key);
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn unreadable(error: &StorageError) -> StateError {
    StateError::Storage(error.to_string())
}

/// The keys that change in the local replica. A change is queued before its commit, a catch-up, or a read
/// that has seen it returns.
pub struct KeyChanges {
    receiver: Receiver<Arc<Changes>>,
    received: Option<Arc<Changes>>,
}

phalanx_base::opaque_debug!(KeyChanges);

impl KeyChanges {
    /// Waits until a change is queued. Cancellation safe.
    pub async fn changed(&mut self) {
        if self.received.is_none() {
            self.received =
                Some(self.receiver.recv().await.unwrap_or_else(|_| Arc::new(Changes::Everything)));
        }
    }

    /// Passes the queued keys to `visit`. Returns false if any other key may have changed too.
    pub fn drain(&mut self, mut visit: impl FnMut(&str)) -> bool {
        let mut is_complete = true;
        loop {
            match self.received.take().map_or_else(|| self.receiver.try_recv(), Ok).as_deref() {
                Ok(Changes::Keys(keys)) => keys.iter().for_each(|key| visit(key)),
                Ok(Changes::Everything) | Err(TryRecvError::Lagged(_)) => is_complete = false,
                Err(_) => return is_complete,
            }
        }
    }
}

impl Consensus {
    /// Runs `read` on the local replica, which may be stale, on a thread that may block briefly. Returns `None` if
    /// this node has no state.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub async fn local_view<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<Option<T>, StateError> {
        let viewed = self.read(move |reader| {
            let view = View(reader.open_table(STATE)?);
            Ok(map::header(&view.0)?.group.map(|_| read(&view)))
        });
        viewed.await?.transpose()
    }

    /// Subscribes to the keys that change from now on.
    #[must_use]
    pub fn key_changes(&self) -> KeyChanges {
        KeyChanges { receiver: self.changes(), received: None }
    }
}
