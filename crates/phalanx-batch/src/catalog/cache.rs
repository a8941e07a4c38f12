//! The in-memory copy of the batches' headers and progress, and the task that keeps it in step with the replica.
//!
//! The task reads only the batches whose keys have changed, and never their items or results.

use std::sync::Arc;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_consensus::StateError;
use phalanx_consensus::internal::{CONFLICTS, Consensus, KeyChanges, View};
use phalanx_jobs::items::BatchId;
use phalanx_node::internal::{ControlContext, RecordsStatus};
use tokio::sync::{mpsc, oneshot, watch};

use super::ItemLoss;
use super::layout::{BATCHES, LOST, Stored, batch_of, child_key};
use crate::model::entry::Entry;
use crate::model::error::BatchError;

/// The capacity of the queue of callers that wait for an update.
const WAITERS_MAX: usize = 1_024;

/// The number of signals among which the batches and pipelines are distributed.
const SIGNALS: usize = 256;

type Waiter = oneshot::Sender<Result<(), StateError>>;

/// Batches by ID. `None` stands for one that does not exist, and an error for one that cannot be decoded.
type Loaded = SortedMap<BatchId, Option<Result<Stored, BatchError>>>;

/// The batches in the local replica.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) batches: SortedMap<BatchId, Arc<Stored>>,
    pub(super) unreadable: SortedMap<BatchId, BatchError>,
    /// The steps, each after its pipeline's ID and its position.
    pub(super) steps: SortedSet<(BatchId, usize, BatchId)>,
    /// The space that the batches take in the cluster state.
    pub(super) bytes: u64,
    /// Whether a batch that is missing here has been removed, or was created after the node last caught up.
    pub(super) is_known: bool,
}

pub(super) struct Cache {
    pub(super) contents: watch::Receiver<Contents>,
    pub(super) entries: watch::Receiver<SortedMap<BatchId, Entry>>,
    signals: Vec<watch::Receiver<()>>,
    waiters: mpsc::Sender<Waiter>,
}

/// Returns the number of the signal for a batch, which all steps of a pipeline share.
fn signal_of(id: BatchId, entry: &Entry) -> usize {
    (entry.header.spec.group_id(id).0 % SIGNALS as u64) as usize
}

impl Cache {
    pub(super) fn start(cx: &ControlContext) -> Self {
        let (waiters, queue) = mpsc::channel(WAITERS_MAX);
        let follower = Follower {
            state: cx.control.state.clone(),
            changes: cx.control.state.key_changes(),
            contents: watch::Sender::default(),
            entries: watch::Sender::default(),
            signals: Vec::from_iter((0..SIGNALS).map(|_| watch::Sender::new(()))),
            needs_all: true,
            has_caught_up: false,
        };
        let (contents, entries) = (follower.contents.subscribe(), follower.entries.subscribe());
        let signals = follower.signals.iter().map(watch::Sender::subscribe).collect();
        cx.spawn(follower.run(queue, cx.control.records.status()));
        Self { contents, entries, signals, waiters }
    }

    pub(super) fn signal(&self, id: BatchId, entry: &Entry) -> watch::Receiver<()> {
        self.signals[signal_of(id, entry)].clone()
    }

    /// Waits until the copy has everything that the local replica had before this call.
    pub(super) async fn update(&self) -> Result<(), StateError> {
        let (waiter, mut updated) = oneshot::channel();
        self.waiters.send(waiter).await.map_err(|_| StateError::Stopped)?;
        tokio::select! {
            biased;
            updated = &mut updated => updated.unwrap_or(Err(StateError::Stopped)),
            () = self.waiters.closed() => Err(StateError::Stopped),
        }
    }
}

struct Follower {
    state: Consensus,
    changes: KeyChanges,
    contents: watch::Sender<Contents>,
    entries: watch::Sender<SortedMap<BatchId, Entry>>,
    signals: Vec<watch::Sender<()>>,
    /// Whether any batch may have changed.
    needs_all: bool,
    has_caught_up: bool,
}

impl Follower {
    async fn run(mut self, mut queue: mpsc::Receiver<Waiter>, mut status: watch::Receiver<RecordsStatus>) {
        let mut waiters: Vec<Waiter> = Vec::new();
        loop {
            self.has_caught_up |= status.borrow_and_update().has_quorum;
            let updated = self.update().await;
            self.needs_all |= updated.is_err();
            for waiter in waiters.drain(..) {
                let _ = waiter.send(updated.clone());
            }
            tokio::select! {
                biased;
                count = queue.recv_many(&mut waiters, WAITERS_MAX) => if count == 0 {
                    return;
                },
                () = self.changes.changed() => {}
                Ok(()) = status.changed(), if !self.has_caught_up => {}
            }
        }
    }

    async fn update(&mut self) -> Result<(), StateError> {
        // The value is whether the root has changed.
        let mut changed = SortedMap::<BatchId, bool>::new();
        self.needs_all |= !self.changes.drain(|key| {
            let conflict = key.strip_prefix(CONFLICTS).and_then(|key| key.split_once('/'));
            if let Some((id, is_root)) = batch_of(conflict.map_or(key, |(_, key)| key)) {
                *changed.entry(id).or_default() |= is_root;
            }
        });
        let needs_all = self.needs_all;
        let wanted: Vec<(BatchId, Option<Arc<Stored>>)> = {
            let Contents { batches, unreadable, .. } = &*self.contents.borrow();
            if needs_all {
                changed = batches.keys().chain(unreadable.keys()).map(|id| (*id, true)).collect();
            }
            changed
                .into_iter()
                .map(|(id, is_root)| (id, batches.get(&id).filter(|_| !is_root).cloned()))
                .collect()
        };
        let loaded = match needs_all || !wanted.is_empty() {
            true => self.state.local_view(move |view| load(view, wanted, needs_all)).await?,
            false => Some(Loaded::new()),
        };
        // A node that has discarded its replica keeps the copy, so that its batches do not look removed.
        self.needs_all = loaded.is_none();
        self.publish(loaded.unwrap_or_default());
        Ok(())
    }

    fn publish(&self, loaded: Loaded) {
        let (mut changed, mut is_changed) = (Vec::new(), !loaded.is_empty());
        let mut signals = SortedSet::new();

        // A reader that finds `is_known` must also find the entries, so those are locked first.
        self.entries.send_if_modified(|entries| {
            self.contents.send_if_modified(|contents| {
                for (id, batch) in loaded {
                    changed.push((id, contents.replace(id, batch)));
                }
                let is_known = self.has_caught_up
                    && contents.unreadable.is_empty()
                    && (!self.needs_all || contents.batches.is_empty());
                is_changed |= std::mem::replace(&mut contents.is_known, is_known) != is_known;
                is_changed
            });
            for (id, entry) in changed {
                let earlier = match entry {
                    Some(entry) => entries.insert(id, entry),
                    None => entries.remove(&id),
                };
                signals.extend(earlier.as_ref().or(entries.get(&id)).map(|entry| signal_of(id, entry)));
            }
            is_changed
        });

        for signal in signals {
            self.signals[signal].send_replace(());
        }
    }
}

impl Contents {
    fn replace(&mut self, id: BatchId, batch: Option<Result<Stored, BatchError>>) -> Option<Entry> {
        let place =
            |it: &Stored| it.root.spec.step.as_ref().map(|step| (step.pipeline_id, step.position, id));
        if let Some(old) = self.batches.remove(&id) {
            self.bytes -= old.bytes();
            if let Some(place) = place(&old) {
                self.steps.remove(&place);
            }
        }
        let was_unreadable = self.unreadable.remove(&id).is_some();
        match batch? {
            Ok(stored) => {
                self.bytes += stored.bytes();
                self.steps.extend(place(&stored));
                Some(self.batches.entry(id).or_insert(Arc::new(stored)).entry.clone())
            }
            Err(error) => {
                if !was_unreadable {
                    tracing::warn!(batch = %id, %error, "cannot read a batch, so this node does not serve it");
                }
                self.unreadable.insert(id, error);
                None
            }
        }
    }
}

/// Reads the wanted batches, and all others too if `needs_all`.
fn load(
    view: &View,
    wanted: Vec<(BatchId, Option<Arc<Stored>>)>,
    needs_all: bool,
) -> Result<Loaded, StateError> {
    let (mut wanted, mut start) = (SortedMap::from_iter(wanted), String::new());
    while needs_all && let Some(found) = view.seek(BATCHES, &start)? {
        wanted.extend(batch_of(&found.key).map(|(id, _)| (id, None)));
        // The keys of a batch continue its root with a zero byte, so this skips them.
        start = format!("{}\x01", found.key.split('\0').next().unwrap_or_default());
    }
    let (mut loaded, mut losses) = (Loaded::new(), None);
    for (id, known) in wanted {
        let mut batch = Stored::read(view, id, known.as_deref())?;
        if let Some(Ok(Stored { entry, .. })) = &mut batch
            && entry.ending().is_some()
        {
            let losses = match &mut losses {
                Some(losses) => losses,
                unread => unread.insert(ItemLoss::find(view)?),
            };
            entry.has_lost_items =
                losses.values().any(|loss| loss.id == id) || view.entry(&child_key(id, LOST))?.is_some();
        }
        loaded.insert(id, batch);
    }
    Ok(loaded)
}
