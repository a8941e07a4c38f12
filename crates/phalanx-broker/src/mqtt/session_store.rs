//! Connects durable sessions to the cluster state: follows their keys in the local replica, and commits the
//! broker's transactions.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Spawn};
use phalanx_consensus::internal::{Consensus, KeyChanges, MQTT, View};
use phalanx_consensus::{StateError, Transaction};
use phalanx_mqtt::internal::{StateWrite, StorageMode, StoredEntry, WriteResult};
use phalanx_node::internal::RecordsStatus;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The prefix of the markers. A node's marker names its last transaction, and each transaction is conditional
/// on it, so the node can find out whether a transaction has taken effect, and keep it from doing so later.
const MARKERS: &str = "mqtt/node/";

/// The log may use this fraction of the state's quota, and so may the session records.
const QUOTA_DIVISOR: u64 = 4;

/// The delay before a failed read or write is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a node trusts its replica after the leader has confirmed it. A new durable session or subscription
/// waits equally long for a node that does not confirm it.
pub(super) const LEASE: Duration = Duration::from_secs(2);

/// The first byte of a request to apply a revision. Other requests about clients start with 1.
const APPLY: u8 = 0x80;

/// The maximum number of waiting requests to apply a revision. Further ones time out at their senders.
const REQUESTS_MAX: usize = 1_024;

/// The reply channel of another control node's request.
pub(super) type Reply = oneshot::Sender<Option<Bytes>>;

/// News from the cluster state.
#[derive(Default)]
pub(crate) struct Update {
    pub(super) mode: StorageMode,
    pub(super) entries: Vec<StoredEntry>,
    pub(super) result: Option<WriteResult>,
    /// The requests of other nodes that are fulfilled once the broker has applied `entries`.
    pub(super) replies: Vec<Reply>,
}

/// The broker's handle to the task that does the I/O. The task ends when the handle is dropped.
pub(crate) struct SessionStore {
    /// The broker has one write in flight, so this channel is never full.
    writes: mpsc::Sender<StateWrite>,
    requests: mpsc::Sender<(u64, Reply)>,
    updates: mpsc::Receiver<Update>,
}

impl SessionStore {
    /// Starts the task. Its first update has the contents of the local replica, and needs no other node.
    pub(crate) fn start(
        spawn: &dyn Spawn,
        boot: &Boot,
        state: Consensus,
        status: watch::Receiver<RecordsStatus>,
        has_listener: watch::Receiver<bool>,
        has_disk: bool,
    ) -> Self {
        let ((writes, write_inbox), (outbox, updates)) = (mpsc::channel(1), mpsc::channel(1));
        let (requests, request_inbox) = mpsc::channel(REQUESTS_MAX);
        let (changes, revisions) = (state.key_changes(), SortedMap::new());
        let replica = Replica {
            state,
            changes,
            revisions,
            is_complete: false,
            has_disk,
            has_sessions: false,
            has_listener,
            lease: Instant::now(),
        };
        let marker =
            Marker { key: format!("{MARKERS}{}", boot.node), boot: boot.clone(), count: 0, revision: None };
        spawn.spawn_topics(Box::pin(run(replica, marker, status, write_inbox, request_inbox, outbox)));
        Self { writes, requests, updates }
    }

    /// Commits a transaction. A later update has the outcome.
    pub(super) fn write(&self, write: StateWrite) {
        // The task ends only with the node.
        let _ = self.writes.try_send(write);
    }

    /// Returns the request that makes another node reply once it has applied `revision`.
    pub(super) fn apply_request(revision: u64) -> Bytes {
        [&[APPLY][..], &revision.to_be_bytes()].concat().into()
    }

    /// Handles an [`apply_request`](Self::apply_request). Returns `reply` for any other request.
    pub(super) fn handle_request(&self, request: &[u8], reply: Reply) -> Option<Reply> {
        let Some(Ok(revision)) = request.strip_prefix(&[APPLY]).map(TryInto::try_into) else {
            return Some(reply);
        };
        let _ = self.requests.try_send((u64::from_be_bytes(revision), reply));
        None
    }

    /// Waits for the next update. Cancellation safe.
    pub(super) async fn next(&mut self) -> Option<Update> {
        self.updates.recv().await
    }
}

async fn run(
    mut replica: Replica,
    marker: Marker,
    mut status: watch::Receiver<RecordsStatus>,
    mut writes: mpsc::Receiver<StateWrite>,
    mut requests: mpsc::Receiver<(u64, Reply)>,
    updates: mpsc::Sender<Update>,
) {
    let state = replica.state.clone();
    let mut state_status = state.status_changes();
    let (mut marker, mut commit) = (Some(marker), pending().boxed());
    let mut catch_ups = FuturesUnordered::<BoxFuture<'static, Option<Reply>>>::new();
    let (mut update, mut reported) = (Update::default(), None::<StorageMode>);
    let (mut has_failed, mut health_change) = (false, failure(state.clone()).boxed());
    let mut renewal = renew(state.clone(), Instant::now()).boxed();
    loop {
        let records = *status.borrow_and_update();
        let entries = replica.read().await;
        let is_read = entries.is_some();
        let quota = state_status.borrow_and_update().quota;
        let capacity = usize::try_from(quota / QUOTA_DIVISOR).unwrap_or(usize::MAX);
        let lacks_required_quorum = state_status.borrow().is_strict && !records.has_quorum;
        let last = StorageMode { capacity, lacks_required_quorum, ..reported.unwrap_or_default() };
        let mode = replica.mode(last, records, is_read, has_failed);
        update.entries = entries.unwrap_or_default();
        let has_news = !update.entries.is_empty() || update.result.is_some() || !update.replies.is_empty();
        if reported.replace(mode) != Some(mode) || (is_read && has_news) {
            // An outcome must not overtake the changes of its transaction.
            let news = if is_read { std::mem::take(&mut update) } else { Update::default() };
            if updates.send(Update { mode, ..news }).await.is_err() {
                return;
            }
        }
        tokio::select! {
            biased;
            () = &mut health_change => {
                has_failed = !has_failed;
                let state = state.clone();
                health_change = if has_failed { recovery(state).boxed() } else { failure(state).boxed() };
            }
            (used, result) = &mut commit => {
                (marker, commit, update.result) = (Some(used), pending().boxed(), Some(result));
            }
            write = writes.recv() => {
                let (Some(write), Some(marker)) = (write, marker.take()) else { return };
                commit = marker.commit(state.clone(), write).boxed();
            }
            Some(reply) = catch_ups.next() => update.replies.extend(reply),
            Some((revision, reply)) = requests.recv() => {
                // A stopped replica learns only from this request that a session was stored.
                replica.has_sessions = true;
                let state = state.clone();
                catch_ups.push(async move { reach(&state, revision).await.then_some(reply) }.boxed());
            }
            lease = &mut renewal, if mode.lease.is_some() => {
                (replica.lease, renewal) = (lease, renew(state.clone(), lease - LEASE * 3 / 4).boxed());
            }
            Ok(()) = replica.has_listener.changed() => {}
            Ok(()) = status.changed() => {}
            Ok(()) = state_status.changed() => {}
            () = sleep(RETRY_DELAY), if !is_read => {}
            () = replica.changes.changed(), if is_read => {}
        }
    }
}

/// Catches up with the leader, beginning at `at`. Returns the end of the new lease.
async fn renew(state: Consensus, mut at: Instant) -> Instant {
    loop {
        sleep_until(at).await;
        let began_at = Instant::now();
        if state.catch_up().await.is_ok() {
            return began_at + LEASE;
        }
        at = began_at + RETRY_DELAY;
    }
}

/// Waits until a storage error stops the local replica.
async fn failure(state: Consensus) {
    let has_ended = state.status_changes().wait_for(|status| status.storage_error.is_some()).await.is_err();
    if has_ended {
        pending::<()>().await;
    }
}

/// Waits until the local replica works again, and has the writes that it missed.
async fn recovery(state: Consensus) {
    while state.local_status().storage_error.is_some() || state.catch_up().await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

/// Returns whether the local replica has `revision`, after one attempt to catch up.
async fn reach(state: &Consensus, revision: u64) -> bool {
    state.local_status().revision >= revision || state.catch_up().await.is_ok()
}

struct Replica {
    state: Consensus,
    changes: KeyChanges,
    /// The revision of each key that the broker has been given.
    revisions: SortedMap<String, u64>,
    /// Whether `changes` has every key that differs from `revisions`.
    is_complete: bool,
    has_disk: bool,
    /// Whether this process has learned of any durable session.
    has_sessions: bool,
    has_listener: watch::Receiver<bool>,
    /// The end of the latest lease.
    lease: Instant,
}

impl Replica {
    /// Returns the mode that follows `last`. `is_read` is whether the latest read has succeeded, and `has_failed`
    /// whether a storage error has stopped the replica.
    fn mode(
        &self,
        last: StorageMode,
        records: RecordsStatus,
        is_read: bool,
        has_failed: bool,
    ) -> StorageMode {
        let RecordsStatus { is_on_raft, has_settled, has_quorum, .. } = records;
        // A node without a disk may be part of a cluster that never has a quorum.
        let needs_quorum = self.has_disk && (self.has_sessions || !self.is_complete);
        let has_caught_up = has_quorum || !is_on_raft || (has_settled && !needs_quorum);
        // Topics need no quorum unless the node has a reason to expect durable sessions.
        let expects_sessions =
            is_on_raft && (self.has_sessions || (self.has_disk && *self.has_listener.borrow()));
        let is_alone = match self.state.status_changes().borrow().members.len() {
            0 => has_failed,
            count => count == 1,
        };
        // A lease must not overtake the changes that it covers.
        let lease = last.lease.filter(|_| !is_read).unwrap_or(self.lease.into_std());
        StorageMode {
            lease: (expects_sessions && !is_alone).then_some(lease),
            is_current: last.is_current || (has_caught_up && (is_read || !self.has_disk)),
            is_behind: expects_sessions && (has_failed || (!is_read && last.is_behind)),
            creates_sessions: self.has_disk && is_on_raft,
            ..last
        }
    }

    /// Returns the keys that have changed since the last call, or `None` if the replica cannot be read.
    async fn read(&mut self) -> Option<Vec<StoredEntry>> {
        let mut keys = SortedSet::new();
        self.is_complete &= self.changes.drain(|key| keys.extend(is_followed(key).then(|| key.to_owned())));
        if self.is_complete && keys.is_empty() {
            return Some(Vec::new());
        }
        let known = (!self.is_complete).then(|| self.revisions.clone());
        self.is_complete = false;
        let read = self.state.local_view(move |view| match known {
            Some(known) => read_all(view, known),
            None => keys.into_iter().map(|key| read_key(view, key)).collect(),
        });
        // A node that is joining a group has no state for a moment, which does not mean that sessions ended.
        let Some(mut entries) = read.await.ok()? else { return Some(Vec::new()) };
        self.is_complete = true;
        entries.retain(|StoredEntry { key, stored }| match stored {
            Some((revision, _)) => self.revisions.insert(key.clone(), *revision) != Some(*revision),
            None => self.revisions.remove(key).is_some(),
        });
        self.has_sessions |= !self.revisions.is_empty();
        Some(entries)
    }
}

fn is_followed(key: &str) -> bool {
    key.starts_with(MQTT) && !key.starts_with(MARKERS)
}

fn read_key(view: &View, key: String) -> Result<StoredEntry, StateError> {
    Ok(StoredEntry { stored: view.entry(&key)?.map(|entry| (entry.revision, entry.value)), key })
}

/// Returns the keys whose revisions differ from `known`.
fn read_all(view: &View, mut known: SortedMap<String, u64>) -> Result<Vec<StoredEntry>, StateError> {
    let (mut entries, mut start) = (Vec::new(), String::new());
    while let Some(entry) = view.seek(MQTT, &start)? {
        start = format!("{}\0", entry.key);
        if is_followed(&entry.key) && known.remove(&entry.key) != Some(entry.revision) {
            entries.push(StoredEntry { key: entry.key, stored: Some((entry.revision, entry.value)) });
        }
    }
    entries.extend(known.into_keys().map(|key| StoredEntry { key, stored: None }));
    Ok(entries)
}

struct Marker {
    key: String,
    boot: Boot,
    /// The number of names that this process has given to transactions.
    count: u64,
    /// The key's revision, as far as this process knows.
    revision: Option<u64>,
}

impl Marker {
    /// Commits a transaction, and returns its definite outcome.
    ///
    /// A transaction with an unknown outcome is not repeated, because its publishers may have left by the time that
    /// there is a quorum again. An empty *fence* takes its place, and only one of the two can change the marker.
    async fn commit(mut self, state: Consensus, write: StateWrite) -> (Self, WriteResult) {
        let name = self.next_name();
        let fence = self.next_name();
        let mut is_in_doubt = false;

        let result = loop {
            let transaction = if is_in_doubt {
                self.transaction(&fence, &StateWrite::default())
            } else {
                self.transaction(&name, &write)
            };

            match state.commit_large(transaction).await {
                Ok(revision) if is_in_doubt => {
                    self.revision = Some(revision);
                    break WriteResult::Failed;
                }
                Ok(revision) => {
                    self.revision = Some(revision);
                    while !reach(&state, revision).await {
                        sleep(RETRY_DELAY).await;
                    }
                    break WriteResult::Committed(revision);
                }
                Err(StateError::ConditionFailed { key, .. }) if key == self.key => {
                    if state.catch_up().await.is_ok()
                        && let Ok(entry) = state.local_entry(key).await
                    {
                        self.revision = entry.as_ref().map(|entry| entry.revision);
                        match entry {
                            Some(entry) if entry.value == name => {
                                break WriteResult::Committed(entry.revision);
                            }
                            Some(entry) if entry.value == fence => break WriteResult::Failed,
                            _ => continue,
                        }
                    }
                }
                // The marker is the first condition, so no earlier attempt has taken effect.
                Err(StateError::ConditionFailed { .. }) => break WriteResult::Conflict,
                Err(StateError::QuotaExceeded { .. }) => break WriteResult::Full,
                Err(StateError::Unknown) => is_in_doubt = true,
                Err(_) if is_in_doubt => {}
                Err(_) => break WriteResult::Failed,
            }
            sleep(RETRY_DELAY).await;
        };
        (self, result)
    }

    fn next_name(&mut self) -> Bytes {
        self.count += 1;
        format!("{:?} {}", self.boot.generation, self.count).into()
    }

    fn transaction(&self, name: &Bytes, write: &StateWrite) -> Transaction {
        let mut transaction = Transaction::new().put(&self.key, name.clone());
        for (key, revision) in [&(self.key.clone(), self.revision)].into_iter().chain(&write.conditions) {
            transaction = match revision {
                Some(revision) => transaction.if_revision(key, *revision),
                None => transaction.if_absent(key),
            };
        }
        write.changes.iter().fold(transaction, |transaction, (key, value)| match value {
            Some(value) => transaction.put(key, value.clone()),
            None => transaction.delete(key),
        })
    }
}
