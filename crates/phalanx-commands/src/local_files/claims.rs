//! Decides how long each output of a local run is kept, and holds items back while too many outputs are unread.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::Spec;
use phalanx_jobs::items::{BatchId, Command, Feed, ItemEnd};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::lock;
use super::store::Output;

/// When a result has waited this long for its upload, the run stops starting items. If the upload never succeeds, the run
/// fails and loses its results, so any further work would be wasted.
const UPLOAD_LAG_MAX: Duration = Duration::from_secs(3);

/// The purpose for which a batch needs an output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    Print,
    Save,
    /// The output of an earlier step is the input of one item.
    Each,
    /// The output of an earlier step is in `{inputs}`.
    After,
}

/// How a batch relates to the other steps of its pipeline, each of which is a batch too.
#[derive(Default)]
struct Role {
    /// Whether another step depends on the batch, so that its successes are not printed.
    is_upstream: bool,
    is_saved: bool,
    /// Whether the files are saved in a bucket.
    is_uploaded: bool,
    writes_files: bool,
    /// Whether a step takes the outputs or their lines as values. The node reads those from its own store.
    needs_chunks: bool,
    consumers: SortedSet<(BatchId, Use)>,
    /// The batch's dependencies: the steps that must succeed before its first item starts.
    after: Vec<BatchId>,
}

#[derive(Default)]
struct State {
    roles: SortedMap<BatchId, Role>,
    /// The key ends with the item's index, or for a later step with the file's number.
    held: SortedMap<(BatchId, Use, u64), Vec<Arc<Output>>>,
    /// For each active reader, the size of the outputs since it last caught up. Outputs that wait for their turn with
    /// `--keep-order` do not count, because they may wait for an item that has yet to start.
    backlogs: SortedMap<(BatchId, Use), u64>,
    /// The time of the first success since the uploads last caught up.
    uploading_since: Option<Instant>,
}

impl State {
    fn has_backlog(&self, bytes_max: u64) -> bool {
        self.backlogs.values().any(|bytes| *bytes > bytes_max)
            || self.uploading_since.is_some_and(|since| since.elapsed() > UPLOAD_LAG_MAX)
    }
}

/// The outputs that are still needed.
#[derive(Default)]
pub struct Claims {
    state: Mutex<State>,
    caught_up: Notify,
    /// Each admitted attempt holds a clone.
    running: Arc<()>,
}

impl Claims {
    /// Adds a batch or a step, before any item runs. `is_saved` says whether the run saves its files.
    pub fn add_batch(&self, id: BatchId, spec: &Spec, command: &Command, is_saved: bool) {
        let roles = &mut lock(&self.state).roles;
        let role = roles.entry(id).or_default();
        role.is_saved = is_saved;
        role.is_uploaded = is_saved && spec.route().results.is_published();
        role.writes_files = command.writes_files();

        let Some(step) = &spec.step else { return };
        role.after = step.after.iter().map(|name| step.id_of(name)).collect();
        for name in step.upstream() {
            let (role, is_each) =
                (roles.entry(step.id_of(name)).or_default(), step.each.as_ref() == Some(name));
            role.is_upstream = true;
            role.needs_chunks |= is_each && (command.pool.is_some() || spec.layout().feed == Feed::Line);
            let is_joined = spec.joined_steps().contains(name);
            role.consumers.extend((is_each || is_joined).then_some((id, Use::Each)));
            role.consumers.extend(
                (spec.awaited_steps().contains(&name) && command.reads_inputs()).then_some((id, Use::After)),
            );
        }
    }

    pub(super) fn needs_chunks(&self, batch: BatchId) -> bool {
        lock(&self.state).roles.get(&batch).is_none_or(|role| role.needs_chunks)
    }

    /// Waits until no reader is more than `bytes_max` behind, and no upload is late. The attempt runs until the result is dropped.
    pub(super) async fn admit(&self, batch: BatchId, bytes_max: u64) -> Arc<()> {
        loop {
            let caught_up = self.caught_up.notified();
            if !lock(&self.state).has_backlog(bytes_max) {
                break;
            }
            caught_up.await;
        }
        let State { roles, held, .. } = &mut *lock(&self.state);
        for succeeded in roles.entry(batch).or_default().after.drain(..) {
            // The step needs its inputs no longer, but its files may still wait for the reader that saves them.
            held.retain(|(holder, purpose, _), _| *holder != succeeded || *purpose == Use::Save);
        }
        self.running.clone()
    }

    pub fn has_running_items(&self) -> bool {
        Arc::strong_count(&self.running) > 1
    }

    /// Keeps those `outputs` of an attempt that are needed. `inputs` are the numbers of the item's input files.
    pub(super) fn finish(
        &self,
        (batch, index): (BatchId, u64),
        inputs: &[u64],
        end: &ItemEnd,
        outputs: Vec<Output>,
    ) {
        let is_stream = |it: &Arc<Output>| it.content == end.output || it.content == end.log;
        let (streams, mut files): (Vec<_>, Vec<_>) = outputs.into_iter().map(Arc::new).partition(is_stream);
        let State { roles, held, backlogs, uploading_since } = &mut *lock(&self.state);
        let role = roles.entry(batch).or_default();
        // With `--strict`, a warning fails the attempt later.
        let has_succeeded = end.failure.is_none() && end.warning().is_none();
        if has_succeeded && role.is_uploaded {
            uploading_since.get_or_insert_with(Instant::now);
        }
        for &input in inputs.iter().filter(|_| has_succeeded) {
            held.remove(&(batch, Use::Each, input));
        }
        let mut claim = |holder, purpose, key, outputs: &[Arc<Output>]| {
            for output in outputs {
                held.entry((holder, purpose, key)).or_default().push(output.clone());
                backlogs.entry((holder, purpose)).and_modify(|bytes| *bytes += output.content.size());
            }
        };
        if !role.is_upstream || !has_succeeded {
            claim(batch, Use::Print, index, &streams);
        }
        if end.failure.is_some() {
            return;
        }
        if files.is_empty() && !role.writes_files {
            files.extend(streams.iter().find(|it| it.content == end.output).cloned());
        }
        if role.is_saved {
            claim(batch, Use::Save, index, &files);
        }
        for &(consumer, purpose) in &role.consumers {
            files.iter().for_each(|file| claim(consumer, purpose, file.number, std::slice::from_ref(file)));
        }
    }

    /// Notes that an item's final result has been printed or saved.
    pub fn release(&self, batch: BatchId, purpose: Use, index: u64) {
        lock(&self.state).held.remove(&(batch, purpose, index));
    }

    /// Notes that all recorded results of a batch have been uploaded.
    pub(super) fn note_uploaded(&self, batch: BatchId) {
        lock(&self.state).uploading_since = None;
        self.note_caught_up(batch, Use::Save, false);
    }

    /// Notes that a reader has started, or has received all recorded results. After `is_end`, no item waits for it.
    pub fn note_caught_up(&self, batch: BatchId, purpose: Use, is_end: bool) {
        match is_end {
            true => lock(&self.state).backlogs.remove(&(batch, purpose)),
            false => lock(&self.state).backlogs.insert((batch, purpose), 0),
        };
        self.caught_up.notify_waiters();
    }
}
