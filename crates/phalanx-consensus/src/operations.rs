//! The commands with which an operator creates, checks and chooses a history.

use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::NodeId;
use tokio::sync::watch;

use crate::command::{Command, Proposal};
use crate::driver::shared::Input;
use crate::error::{HistoryError, StateError};
use crate::handle::Consensus;
use crate::message::{Request, Response};
use crate::network::REQUEST_TIMEOUT;
use crate::rules::anchor::{Anchor, Lineage};
use crate::rules::group::GroupId;
use crate::transaction::Transaction;

/// How long a comparison waits for the hashes of the other replicas.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// How far a follower's decision may be ahead of this history's: about 280 years. A false anchor therefore cannot use
/// up the range of times.
const WITNESS_AHEAD_MS_MAX: u64 = 1 << 43;

impl Consensus {
    /// Records the anchor of a worker or a login. Its holder then accepts the next decision that an operator makes on
    /// this node, whatever the clocks show.
    pub fn witness(&self, anchor: Option<Anchor>) {
        let limit = self.shared.storage.header().borrow().history.decided_ms + WITNESS_AHEAD_MS_MAX;
        if let Some(anchor) = anchor.filter(|anchor| anchor.decided_ms <= limit) {
            self.shared.witnessed_ms.fetch_max(anchor.decided_ms, Ordering::Relaxed);
        }
    }

    /// Returns the command that orders a decision after those of other histories, unless it is known to be later.
    pub(crate) fn overrule(&self) -> Option<Command> {
        let witnessed_ms = self.shared.witnessed_ms.load(Ordering::Relaxed);
        let is_later = witnessed_ms >= self.shared.storage.header().borrow().history.decided_ms.max(1);
        (is_later && self.has_epochs()).then_some(Command::Overrule(witnessed_ms))
    }

    /// Returns this node's knowledge of the history. It changes before requests reach a new leader or group.
    #[must_use]
    pub fn lineage(&self) -> watch::Receiver<Lineage> {
        self.shared.lineage.clone()
    }

    /// Creates the cluster's first group, with this node as its only voter.
    ///
    /// # Errors
    /// Returns [`HistoryError`] if a reachable node has state or may have some, or if this node cannot store it.
    pub async fn create(&self) -> Result<(), HistoryError> {
        self.shared.ask(Input::Create).await.ok_or(StateError::Stopped)?
    }

    /// Makes the group strict, which cannot be undone.
    ///
    /// # Errors
    /// Returns [`HistoryError`] unless the group has epochs and durable voters, and all members are reachable.
    pub async fn make_strict(&self) -> Result<(), HistoryError> {
        self.check_writable().await?;
        self.shared.ask(Input::CheckStrict).await.ok_or(StateError::Stopped)??;
        Ok(self.execute(Command::MakeStrict).await.map(drop)?)
    }

    /// Chooses this node's history. The nodes of all rivals save theirs and join, and workers and logins accept it.
    /// Returns the number of rivals.
    ///
    /// # Errors
    /// Returns [`HistoryError`] if the group has no epochs, or the decision was not committed.
    pub async fn keep(&self) -> Result<usize, HistoryError> {
        let rivals = self.rivals();
        if !self.has_epochs() && self.group().is_some() {
            return Err(HistoryError::NoEpochs);
        }
        self.decide(vec![Command::Keep(rivals.clone())]).await?;
        Ok(rivals.len())
    }

    /// Makes the nodes of all rival groups join this node's group, and import their objects. Returns the number of
    /// those groups. The nodes move shortly afterwards.
    ///
    /// # Errors
    /// Returns [`StateError`] if the decision was not committed.
    pub async fn absorb_rivals(&self) -> Result<usize, StateError> {
        let rivals = self.rivals();
        if !rivals.is_empty() {
            self.decide(rivals.iter().copied().map(Command::Absorb).collect()).await?;
        }
        Ok(rivals.len())
    }

    /// Lets a strict group do without the vote of a node that is gone for good. Other groups need no such command.
    ///
    /// # Errors
    /// Returns [`StateError`] if the removal was not committed.
    pub async fn remove_voter(&self, node: &NodeId) -> Result<(), StateError> {
        let status = self.local_status();
        for voter in status.members.iter().filter(|it| status.is_strict && it.is_voter && it.node == *node) {
            self.execute(Command::RemoveVoter(voter.id)).await?;
        }
        Ok(())
    }

    /// Commits a transaction that changes no key.
    ///
    /// # Errors
    /// Returns [`StateError`] if the cluster cannot commit.
    pub async fn check_writable(&self) -> Result<(), StateError> {
        self.commit(Transaction::new()).await.map(drop)
    }

    /// Compares the hashes of the reachable replicas at one log index. The status then shows a mismatch as a fork.
    /// Does nothing if the group has no epochs, or a fork is already known.
    ///
    /// # Errors
    /// Returns [`StateError`] if the cluster cannot commit.
    pub async fn compare_replicas(&self) -> Result<(), StateError> {
        if !self.has_epochs() || !self.local_status().forked.is_empty() {
            return Ok(());
        }
        self.execute(Command::Compare).await?;
        let index = self.shared.storage.header().borrow().history.compared.map(|(index, _)| index);
        let (mut route, (done, waited)) = (self.shared.route.clone(), tokio::sync::oneshot::channel::<()>());
        self.spawn(async move {
            let _ =
                tokio::time::timeout(COMPARE_TIMEOUT, route.wait_for(|it| it.facts.compared >= index)).await;
            drop(done);
        });
        let _ = waited.await;
        Ok(())
    }

    fn has_epochs(&self) -> bool {
        self.shared.storage.header().borrow().history.has_epochs()
    }

    fn rivals(&self) -> Vec<GroupId> {
        self.shared.route.borrow().facts.rivals.clone()
    }

    /// Sends commands straight to the leader, because the queue of writes is blocked until they take effect.
    async fn decide(&self, mut commands: Vec<Command>) -> Result<(), StateError> {
        commands.extend(self.overrule());
        let route = self.shared.route.borrow().facts.clone();
        let (leader, group) = route.leader.zip(route.group).ok_or_else(|| self.local_status().no_quorum())?;
        let proposal = Proposal { client: self.shared.entropy.bits64(), sequence: 1, commands };
        match self.request(leader, Request::Propose { group, proposal }, REQUEST_TIMEOUT).await {
            Some(Response::Committed { index, .. }) => {
                self.reach(Some((group, index))).await;
                self.shared.wake.notify_one();
                Ok(())
            }
            Some(Response::Refused) => Err(self.local_status().no_quorum()),
            _ => Err(StateError::Unknown),
        }
    }
}
