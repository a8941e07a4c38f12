//! The handle through which a node reads and writes the whole map.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::backup::Transfers;
use crate::command::{Command, Import, Merge, Outcome, Row, Version, encode};
use crate::driver::allowance::Allowance;
use crate::driver::queue::{Confirmed, Waiting};
use crate::driver::shared::{Input, Shared};
use crate::driver::{self, Settings};
use crate::error::{RecoverError, StateError};
use crate::message::{Request, Response};
use crate::network::{CHUNK_BYTES, REQUEST_TIMEOUT};
use crate::rules::group::GroupId;
use crate::status::StateStatus;
use crate::storage::map::{self, Changes, Header};
use crate::storage::{self, STATE, StorageError, machine};
use crate::transaction::{StateEntry, Transaction, weight};

/// How long a status waits for the leader to report the lag of the members.
const LAG_TIMEOUT: Duration = Duration::from_secs(1);

/// A control node's access to the cluster state. Cheap to clone. Its futures run on any executor.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) shared: Arc<Shared>,
    pub(crate) transfers: Transfers,
    writes: mpsc::Sender<Waiting>,
    reads: mpsc::Sender<Waiting>,
}

phalanx_base::opaque_debug!(Consensus);

impl Consensus {
    /// Starts the node's replica. It creates no file until the cluster has a group.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let (shared, [writes, reads]) = driver::start(settings);
        Self { shared, transfers: Transfers::default(), writes, reads }
    }

    /// Answers a request from another control node, which the caller has authenticated.
    pub async fn serve(&self, request: &[u8]) -> Bytes {
        match postcard::from_bytes(request) {
            Ok(request) => encode(&self.shared.serve(request).await),
            Err(_) => encode(&Response::Refused),
        }
    }

    /// Commits a transaction, and returns its revision. The local replica then has it, unless this node has just
    /// lost its leader. If the future is dropped, the transaction may still take effect.
    ///
    /// # Errors
    /// Returns [`StateError`] if the transaction was not committed, or if that is unknown.
    pub async fn commit(&self, transaction: Transaction) -> Result<u64, StateError> {
        transaction.check_size()?;
        self.execute(Command::Transaction(transaction)).await
    }

    /// Like [`commit`](Self::commit), for a transaction that the caller keeps below about 2 MiB.
    ///
    /// # Errors
    /// Returns [`StateError`] if the transaction was not committed, or if that is unknown.
    pub async fn commit_large(&self, transaction: Transaction) -> Result<u64, StateError> {
        self.execute(Command::Transaction(transaction)).await
    }

    /// Merges keys from outside the cluster state into it, each with the time of its last write in milliseconds since
    /// the Unix epoch. A key without a value was deleted. Of two versions of an object the later one wins, so an
    /// import can be repeated.
    ///
    /// # Errors
    /// Returns [`StateError`] unless all keys were merged.
    pub async fn import(&self, keys: Vec<(String, u64, Option<Bytes>)>) -> Result<(), StateError> {
        let row = |(key, timestamp, value)| Row { key, version: Version { revision: 0, timestamp }, value };
        let (mut rows, mut group) = (keys.into_iter().map(row).peekable(), None);
        loop {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            while let Some(row) = rows.next_if(|_| bytes < CHUNK_BYTES) {
                bytes += weight(&row.key, row.value.as_deref().unwrap_or_default());
                chunk.push(row);
            }
            // All versions count as older than a fork, so the ones that lose are not kept as conflicts.
            let merge = Merge { shared_revision: u64::MAX, revision: 0, is_parent: false, has_claims: false };
            let merge = rows.peek().is_none().then_some(merge);
            let source = format!("{} (upgrade)", self.shared.client.me);
            let import = Import { source, is_first: group.is_none(), rows: chunk, merge };
            let Confirmed { index, .. } = self.submit(&self.writes, Some(Command::Import(import))).await?;
            // Another group may lack the earlier chunks.
            let current = index.map(|(group, _)| group);
            if *group.get_or_insert(current) != current || !self.reach(index).await {
                return Err(StateError::Unknown);
            }
            if merge.is_some() {
                return Ok(());
            }
        }
    }

    pub(crate) async fn execute(&self, command: Command) -> Result<u64, StateError> {
        let mut outcome = match &command {
            Command::Transaction(transaction) if self.shared.quota() < self.allowance().quota => {
                Box::pin(self.refusal(transaction.clone())).await?
            }
            _ => None,
        };
        if outcome.is_none() {
            let confirmed = self.submit(&self.writes, Some(command)).await?;
            // Even after a failed condition, so that a local read then shows the reason.
            self.reach(confirmed.index).await;
            outcome = confirmed.outcome;
        }
        match outcome.ok_or(StateError::Unknown)? {
            Outcome::Committed { revision } => Ok(revision),
            Outcome::ConditionFailed { key } => Err(StateError::ConditionFailed { key }),
            Outcome::QuotaExceeded { quota } => Err(StateError::QuotaExceeded { quota }),
        }
    }

    /// Tests a transaction with a linearizable read, because full disks have no space to log the refused ones.
    async fn refusal(&self, transaction: Transaction) -> Result<Option<Outcome>, StateError> {
        self.catch_up().await?;
        let quota = self.shared.quota();
        self.read(move |reader| {
            let rows = reader.open_table(STATE)?;
            machine::refusal(&rows, &map::header(&rows)?, &transaction, quota)
        })
        .await
    }

    /// Waits until the local replica has every transaction that was committed before this call. A local read after
    /// it is linearizable.
    ///
    /// # Errors
    /// Returns [`StateError`] if there is no quorum, or this node cannot use its replica.
    pub async fn catch_up(&self) -> Result<(), StateError> {
        // The second round covers a leader that is lost just after it has answered.
        for _ in 0..2 {
            if self.reach(self.submit(&self.reads, None).await?.index).await {
                return Ok(());
            }
        }
        Err(self.local_status().no_quorum())
    }

    async fn submit(
        &self,
        queue: &mpsc::Sender<Waiting>,
        command: Option<Command>,
    ) -> Result<Confirmed, StateError> {
        if self.shared.inbox.is_closed() {
            return Err(StateError::Stopped);
        }
        let lost = if command.is_some() { StateError::Unknown } else { StateError::Stopped };
        let (reply, mut response) = oneshot::channel();
        queue
            .send(Waiting { command, since: Instant::now(), reply })
            .await
            .map_err(|_| StateError::Stopped)?;
        tokio::select! {
            biased;
            received = &mut response => received.unwrap_or(Err(lost)),
            () = queue.closed() => response.try_recv().unwrap_or(Err(lost)),
        }
    }

    /// Waits until the local replica has applied a log index. Returns false if the node loses its leader first.
    pub(crate) async fn reach(&self, index: Option<(GroupId, u64)>) -> bool {
        let Some((group, index)) = index else { return true };
        let has_applied = |header: &Arc<Header>| {
            header.group.as_ref().is_some_and(|own| own.id == group)
                && header.applied.is_some_and(|applied| applied.index >= index)
        };
        let (mut header, mut route) = (self.shared.storage.header(), self.shared.route.clone());
        tokio::select! {
            biased;
            applied = header.wait_for(has_applied) => applied.is_ok(),
            _ = route.wait_for(|route| route.facts.group != Some(group) || route.facts.leader.is_none()) => false,
        }
    }

    /// Returns the entry of a key in the local replica, which may be stale.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub async fn local_entry(&self, key: String) -> Result<Option<StateEntry>, StateError> {
        self.read(move |reader| map::entry(reader, &key)).await
    }

    /// Returns the entries whose keys start with `prefix` in the local replica, which may be stale.
    ///
    /// # Errors
    /// Returns [`StateError`] if the replica cannot be read.
    pub async fn local_entries(&self, prefix: String) -> Result<Vec<StateEntry>, StateError> {
        self.read(move |reader| map::entries(reader, &prefix)).await
    }

    /// Waits until the node has tried to open its replica, which looks empty until then.
    pub async fn opened(&self) {
        // After an error, the node has stopped and its database is closed.
        let _ = self.shared.route.clone().wait_for(|route| route.is_open).await;
    }

    pub(crate) async fn read<T: Default + Send + 'static>(
        &self,
        read: impl FnOnce(&redb::ReadTransaction) -> storage::Result<T> + Send + 'static,
    ) -> Result<T, StateError> {
        self.opened().await;
        self.shared.storage.read_published(read).await.map_err(|error| match error {
            StorageError::Closed => StateError::Stopped,
            error => StateError::Storage(error.to_string()),
        })
    }

    pub(crate) fn changes(&self) -> broadcast::Receiver<Arc<Changes>> {
        self.shared.storage.changes()
    }

    /// Waits until a key that starts with `prefix` may have changed in the local replica. Cancellation safe.
    pub(crate) async fn wait_for_change(
        &self,
        changes: &mut broadcast::Receiver<Arc<Changes>>,
        prefix: &str,
    ) -> Result<(), StateError> {
        loop {
            tokio::select! {
                biased;
                () = self.shared.inbox.closed() => return Err(StateError::Stopped),
                // After an error, this receiver has missed changes.
                changed = changes.recv() => if changed.ok().is_none_or(|changed| changed.affect(prefix)) {
                    return Ok(());
                },
            }
        }
    }

    /// Runs work that needs timers on the node's own executor.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.shared.client.spawn.spawn(Box::pin(work));
    }

    /// Sends a request to a node from the node's own executor.
    pub(crate) async fn request(&self, to: NodeId, request: Request, limit: Duration) -> Option<Response> {
        let (shared, (reply, response)) = (self.shared.clone(), oneshot::channel());
        self.spawn(async move { drop(reply.send(timeout(limit, shared.request(&to, request)).await)) });
        response.await.ok()?.ok()?.ok()
    }

    /// Returns this node's view, without the lag of the members.
    #[must_use]
    pub fn local_status(&self) -> StateStatus {
        let Header { revision, bytes, conflicts, .. } = **self.shared.storage.header().borrow();
        StateStatus { revision, bytes, conflicts, ..self.shared.status.borrow().clone() }
    }

    /// Returns the replica's share of the node's disk.
    #[must_use]
    pub fn allowance(&self) -> Allowance {
        self.shared.allowance()
    }

    /// Changes the replica's share of the node's disk.
    pub fn set_allowance(&self, allowance: Allowance) {
        self.shared.storage.limit_checkpoints(allowance.checkpoint_bytes);
        if self.shared.allowance.send_replace(allowance) != allowance {
            self.shared.wake.notify_one();
        }
    }

    /// Waits until the replica may have taken more disk space since the last call. Only one task may wait.
    pub async fn checkpointed(&self) {
        self.shared.storage.checkpointed().await;
    }

    /// Returns the ID of the group to which the local replica belongs. A takeover, a recovery or a merge changes it.
    #[must_use]
    pub fn group(&self) -> Option<u64> {
        self.shared.storage.header().borrow().group.as_ref().map(|group| group.id)
    }

    /// Returns a receiver that is notified when the mode, the leader, the members or a disk's health change.
    #[must_use]
    pub fn status_changes(&self) -> watch::Receiver<StateStatus> {
        self.shared.status.clone()
    }

    /// Returns this node's view, with the lag of the members if the leader responds within a second.
    pub async fn status(&self) -> StateStatus {
        let (mut status, group) = (self.local_status(), self.shared.route.borrow().facts.group);
        if let (Some(leader), Some(group)) = (status.leader.clone(), group)
            && let Some(Response::Lag(lags)) = self.request(leader, Request::Lag { group }, LAG_TIMEOUT).await
        {
            for member in &mut status.members {
                member.lag = lags.iter().find(|(id, _)| *id == member.id).map(|(_, lag)| *lag);
            }
        }
        status
    }

    /// Replaces a group that has lost its majority with one that continues from the most advanced reachable replica.
    /// Returns the node that has that replica. Acknowledged writes may be missing from it.
    ///
    /// # Errors
    /// Returns [`RecoverError`] if a reachable node has a leader, or the replicas cannot be compared.
    pub async fn recover(&self) -> Result<NodeId, RecoverError> {
        let (source, group) =
            self.shared.ask(Input::PlanRecovery).await.ok_or(RecoverError::Unavailable)??;
        match self.request(source.clone(), Request::Recover { group }, REQUEST_TIMEOUT).await {
            Some(Response::Done) => Ok(source),
            _ => Err(RecoverError::Unavailable),
        }
    }

    /// Hands over leadership, and this node's vote if the others need that, within five seconds. Reads and writes
    /// still work afterwards.
    pub async fn depart(&self) {
        self.shared.ask(Input::Depart).await;
    }

    /// Syncs and closes the replica.
    pub async fn close(&self) {
        self.shared.ask(Input::Close).await;
    }
}
