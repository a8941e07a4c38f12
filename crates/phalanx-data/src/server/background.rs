//! The store's background thread: opens a large index, then scrubs, compacts and checkpoints.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::Clock;
use crate::maintenance::Cursor;
use crate::shard::PartOf;
use crate::store::{ENTRY_COST_BYTES, ReplicaStore, ReplicaStoreError};

const TICK: Duration = Duration::from_secs(1);

/// The bytes that the scrub reads per tick.
const SCRUB_BYTES: u64 = 8 << 20;

/// The interval between two passes of the scrub, in milliseconds.
const SCRUB_INTERVAL_MS: u64 = 24 * 60 * 60 * 1_000;

/// A handle to the store's background thread. Dropping it stops the thread.
pub(super) struct Background {
    store: Arc<ReplicaStore>,
    running: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Background {
    /// Starts the thread. The returned receiver gets the result of opening the index.
    pub(super) fn start(
        store: Arc<ReplicaStore>,
        clock: Clock,
    ) -> io::Result<(Self, Receiver<Result<(), ReplicaStoreError>>)> {
        let ((stop, stopped), (opened, result)) = (mpsc::sync_channel(0), mpsc::sync_channel(1));
        let thread_store = store.clone();
        let thread = thread::Builder::new().name("phalanx-store".to_owned()).spawn(move || {
            let outcome = thread_store.open_index();
            if let Err(error) = &outcome {
                tracing::error!(%error, "cannot open the data store");
            }
            let _ = opened.send(outcome);
            run(&thread_store, &clock, &stopped);
        })?;
        Ok((Self { store, running: Some((stop, thread)) }, result))
    }
}

impl Drop for Background {
    /// Waits for the thread to exit, so that the directory can be opened again. Does not wait if the thread
    /// is in the middle of a long check or compaction.
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            if !self.store.is_busy() {
                let _ = thread.join();
            }
        }
    }
}

fn run(store: &ReplicaStore, clock: &Clock, stopped: &Receiver<()>) {
    let (mut scrub, mut commits) = (Scrub::load(store), 0);
    while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        store.detect_vanished_index();
        if !store.health().is_available {
            // The next request tries to reopen a closed index.
            continue;
        }
        store.keep_reserve();
        store.compact_if_useful();
        let outcomes = [
            store.checkpoint_if_idle(commits).map(|now| commits = now),
            store.measure_fullness(),
            store.sweep(|| stopped.try_recv() == Err(TryRecvError::Disconnected)),
            scrub.step(store, clock()),
        ];
        for error in outcomes.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "maintenance of the data store failed and will be retried");
        }
    }
}

/// The progress of the scrub. It is saved without a sync: losing it only starts a new pass.
#[derive(Default, Serialize, Deserialize)]
struct Scrub {
    /// The shard being scrubbed, and the position in it; `None` between passes.
    at: Option<(PartOf, Option<Cursor>)>,
    finished_ms: u64,
}

impl Scrub {
    fn path(store: &ReplicaStore) -> PathBuf {
        store.directory().join("scrub")
    }

    fn load(store: &ReplicaStore) -> Self {
        let saved = fs::read(Self::path(store)).ok();
        saved.and_then(|saved| postcard::from_bytes(&saved).ok()).unwrap_or_default()
    }

    fn step(&mut self, store: &ReplicaStore, now_ms: u64) -> Result<(), ReplicaStoreError> {
        if self.at.is_none() && now_ms.abs_diff(self.finished_ms) < SCRUB_INTERVAL_MS {
            return Ok(());
        }
        let shard_after = |after: Option<&PartOf>| {
            store.known_shards(after, 1).map(|(mut shards, _)| shards.pop().map(|shard_id| (shard_id, None)))
        };
        if self.at.is_none() {
            self.at = shard_after(None)?;
        }
        let mut left = SCRUB_BYTES;
        while let Some((shard_id, cursor)) = self.at.clone().filter(|_| left > 0) {
            let verified = match store.verify(&shard_id, cursor, left) {
                Err(error @ ReplicaStoreError::Busy { .. }) => return Err(error),
                // One unreadable file must not stop the scrub of all later shards.
                verified => verified
                    .inspect_err(|error| tracing::warn!(shard = %shard_id, %error, "cannot scrub a shard")),
            };
            let verified = verified.unwrap_or_default();
            let cost = verified.bytes.max((verified.objects + 1) * ENTRY_COST_BYTES);
            left = if verified.next.is_some() { 0 } else { left.saturating_sub(cost) };
            self.at = match verified.next {
                Some(next) => Some((shard_id, Some(next))),
                None => shard_after(Some(&shard_id))?,
            };
        }
        if self.at.is_none() {
            self.finished_ms = now_ms;
        }
        let _ = fs::write(Self::path(store), postcard::to_vec(self).unwrap_or_default());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::{me, open, put};

    #[test]
    fn the_scrub_finds_damage_that_nobody_reads_and_pauses_between_passes() {
        let directory = tempfile::TempDir::new().unwrap();
        let store = open(&directory);
        let writes: Vec<_> = (0..600).map(|number| put(&format!("n{number}"), 5, b"meow")).collect();
        store.write(10, &me(), &writes).unwrap();
        let damage = |at: usize| store.inject_damage(&writes[at].of, &writes[at].name, false).unwrap();
        let step = |now_ms| {
            let mut scrub = Scrub::load(&store);
            scrub.step(&store, now_ms).unwrap();
            (scrub.at.is_some(), store.health().quarantined)
        };
        damage(7);
        assert!(step(SCRUB_INTERVAL_MS).0, "one step is throttled");
        assert_eq!(step(SCRUB_INTERVAL_MS), (false, 1));
        damage(8);
        assert_eq!(step(SCRUB_INTERVAL_MS + 1), (false, 1));
        step(2 * SCRUB_INTERVAL_MS);
        assert_eq!(step(2 * SCRUB_INTERVAL_MS), (false, 2));
    }
}
