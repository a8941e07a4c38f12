//! The background audit, which checks and repairs the files of the whole cluster.
//!
//! The [coordinator](super::coordination) runs three tasks:
//!
//! | task | work | finding |
//! |---|---|---|
//! | [`copies`] | compares the nodes' lists of chunks, adds missing copies, and deletes surplus ones | *short* |
//! | [`references`] | checks that every chunk to which the cluster state refers exists | *lost* or *unavailable* |
//! | [`scrub`] | has the nodes read every copy | |
//!
//! The first two examine all holders whenever the [`Topology`] changes, and single ones when a node has a [`Concern`].
//! The losses and the position of the scrub are in the [`Ledger`]. A new coordinator derives everything else again.

mod budget;
pub(super) mod copies;
mod ledger;
mod references;
mod scrub;
mod triggers;

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join4, select};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, NodeId};
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::items::BatchId;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_membership::ClusterView;
use phalanx_node::WallClock;
use phalanx_node::internal::ControlContext;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::budget::Budget;
use self::ledger::Ledger;
use self::triggers::Topology;
use super::NodeState;
use super::cache_holders::storage_ids;
use super::coordination::{AuditClass, Call, Findings};
use super::director::Director;
use super::disk::{Concern, Disk, Signals};
use super::maintenance::{Context, RETRY_INTERVAL};
use super::replicas::Replicas;
use super::transfer::encode;
use crate::model::backup::AuditCursor;

/// How long the audit lets a change of the topology settle, because nodes often start or stop together.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// How long a query for the findings waits for pending work, and the interval at which it looks.
const QUERY_WAIT: Duration = Duration::from_secs(6);
const QUERY_INTERVAL: Duration = Duration::from_millis(50);

/// The holders that wait for one task. A holder that is added while the task examines it gets another turn.
#[derive(Default)]
struct Queue {
    waiting: BTreeSet<BatchId>,
    is_busy: bool,
}

impl Queue {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.is_busy
    }
}

/// The coordinator's work in one topology.
#[derive(Default)]
struct Agenda {
    /// Set once the copies of all holders have been counted.
    counted_in: Option<Topology>,
    counts: Queue,
    repairs: Queue,
    /// The checks of references, from the most urgent. Each stays here until it has an outcome.
    checks: VecDeque<(BatchId, AuditCursor)>,
    /// The holders with a sign of a loss, each with whether a check has begun since that sign.
    suspects: SortedMap<BatchId, bool>,
    /// The holders whose last check had no outcome, each with whether an unreachable node explains that.
    undecided: SortedMap<BatchId, bool>,
    /// The holders with lost files for which a search was requested. Their checks repeat, and the search must not.
    searched: BTreeSet<BatchId>,
}

impl Agenda {
    fn is_idle(&self) -> bool {
        self.counts.is_idle() && self.repairs.is_idle() && self.checks.is_empty()
    }

    /// Puts the check of a suspect holder first. One that is in progress continues, and another follows it.
    fn check_first(&mut self, holder: BatchId) {
        self.suspects.insert(holder, false);
        let position = self.checks.iter().position(|(other, _)| *other == holder);
        let check = position.and_then(|position| self.checks.remove(position));
        self.checks.push_front(check.unwrap_or((holder, AuditCursor::default())));
    }

    fn check_last(&mut self, holders: impl IntoIterator<Item = BatchId>) {
        let queued = BTreeSet::from_iter(self.checks.iter().map(|(holder, _)| *holder));
        let new = holders.into_iter().filter(|holder| !queued.contains(holder));
        self.checks.extend(new.map(|holder| (holder, AuditCursor::default())));
    }
}

/// A control node's part in the audit.
pub(super) struct Auditor {
    replicas: Arc<Replicas>,
    director: Director,
    state: Consensus,
    view: watch::Receiver<Arc<ClusterView>>,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    pub(super) ledger: Ledger,
    agenda: watch::Sender<Agenda>,
    budget: Budget,
    /// When this node first saw each unreachable node in that state.
    outages: Mutex<SortedMap<NodeId, Instant>>,
}

impl Auditor {
    pub(super) fn new(cx: &mut ControlContext, director: Director) -> Arc<Self> {
        let auditor = Arc::new(Self {
            replicas: director.replicas.clone(),
            director,
            state: cx.control.state.clone(),
            view: cx.control.membership.view(),
            clock: cx.node.environment.wall_clock.clone(),
            entropy: cx.node.environment.entropy.clone(),
            ledger: Ledger::new(cx),
            agenda: watch::Sender::default(),
            budget: Budget::default(),
            outages: Mutex::default(),
        });
        cx.class::<AuditClass>(Handler(auditor.clone()));
        auditor
    }

    fn signals(&self) -> &Signals {
        &self.replicas.local.signals
    }

    /// Returns whether this node's replica can be trusted to list the holders.
    fn can_coordinate(&self) -> bool {
        let status = self.state.local_status();
        self.state.group().is_some() && status.storage_error.is_none() && status.obstacle.is_none()
    }

    fn has_holders(&self) -> bool {
        self.signals().entries.get().is_some_and(|entries| !entries.borrow().is_empty())
            || !storage_ids(&self.director.records).is_empty()
    }

    pub(super) async fn run(self: Arc<Self>, cx: Arc<NodeState>) {
        let mut entries = cx.catalog.entries();
        let mut records = cx.records.changes();
        loop {
            // Without holders there is no timer.
            while !self.has_holders() {
                tokio::select! {
                    biased;
                    Ok(()) = entries.changed() => {}
                    Ok(()) = records.changed() => {}
                    else => return,
                }
            }

            let topology = self.topology();
            tokio::select! {
                biased;
                () = self.follow_changes(&cx, &topology) => {}
                () = Box::pin(self.coordinate(&cx, &topology)) => {}
            }
            self.agenda.send_replace(Agenda::default());

            // Puts may have missed a node that only this one has taken for dead.
            for holder in self.replicas.written.send_replace(BTreeSet::new()) {
                self.signals().miss(holder);
            }
        }
    }

    /// Runs the tasks as soon as this node is the coordinator. Returns when another node takes over.
    async fn coordinate(&self, cx: &NodeState, topology: &Topology) {
        sleep(SETTLE_DELAY).await;
        while !topology.is_surveyed || !self.director.peers.is_coordinator().await {
            self.signals().short.send_replace(BTreeSet::new());
            self.agenda.send_replace(Agenda::default());
            sleep(RETRY_INTERVAL).await;
        }

        let holders = BTreeSet::from_iter(cx.batches().into_keys());
        self.agenda.send_modify(|agenda| {
            agenda.check_last(holders.iter().copied());
            agenda.counts.waiting = holders;
        });
        let tasks = join4(
            self.count_copies(topology),
            self.repair_copies(cx, topology),
            self.check_references(cx, topology),
            self.scrub(cx, topology),
        );

        let deposition = async {
            sleep(RETRY_INTERVAL).await;
            while self.director.peers.is_coordinator().await {
                sleep(RETRY_INTERVAL).await;
            }
        };
        select(pin!(tasks), pin!(deposition)).await;
    }

    /// Waits until the agenda has work.
    async fn wait_for(&self, has_work: impl FnMut(&Agenda) -> bool) {
        drop(self.agenda.subscribe().wait_for(has_work).await);
    }

    /// Returns the findings if this node is the coordinator. Waits briefly for the work that may change them.
    async fn findings(&self) -> Option<Findings> {
        let deadline = Instant::now() + QUERY_WAIT;
        // The disk logs its own errors.
        drop(timeout(SETTLE_DELAY, self.replicas.local.disk.run(Disk::detect_losses)).await);
        if !self.can_coordinate() || !self.director.peers.is_coordinator().await {
            return None;
        }

        // The operator may just have cured a fault.
        self.repeat_failed_checks();

        let is_counted = || !self.has_holders() || self.is_counted();
        while self.has_holders() && Instant::now() < deadline {
            sleep(QUERY_INTERVAL).await;
            if is_counted() && !self.has_concerns() && self.agenda.borrow().is_idle() {
                break;
            }
        }

        let is_complete = is_counted() && self.agenda.borrow().suspects.is_empty();
        Some(Findings { is_complete, ..self.current_findings() })
    }

    /// Returns whether this node has counted the copies of all holders in the current topology.
    fn is_counted(&self) -> bool {
        self.agenda.borrow().counted_in == Some(self.topology())
    }

    fn has_concerns(&self) -> bool {
        !self.signals().unsent.borrow().is_empty() || !self.signals().received.borrow().is_empty()
    }

    fn current_findings(&self) -> Findings {
        let is_current = self.is_counted() && !self.has_concerns();
        let agenda = self.agenda.borrow();
        let unavailable = agenda.undecided.iter().filter(|(_, is_unavailable)| **is_unavailable);
        Findings {
            lost: self.ledger.lost(),
            unavailable: unavailable.map(|(holder, _)| *holder).collect(),
            short: self.signals().short.borrow().iter().copied().collect(),
            is_complete: is_current && agenda.counts.is_idle(),
        }
    }
}

struct Handler(Arc<Auditor>);

impl JobHandler<AuditClass> for Handler {
    async fn request(&self, cx: RequestContext, request: Bytes) -> Result<Bytes, Nothing> {
        match postcard::from_bytes(&request) {
            Ok(Call::Report(concerns)) => {
                let signals = self.0.signals();
                for (holder, concern) in concerns {
                    match concern {
                        Concern::Garbage => signals.unswept.send_if_modified(|it| it.insert(holder)),
                        _ => signals.received.send_if_modified(|it| it.insert((holder, concern))),
                    };
                }
                Ok(Bytes::new())
            }
            Ok(Call::Probe) => Ok(encode(&self.0.can_coordinate())),
            Ok(Call::Findings) => Ok(encode(&self.0.findings().await)),
            Ok(Call::CurrentFindings) => Ok(encode(&self.0.current_findings())),
            Err(_) => cx.refuse().await,
        }
    }
}
