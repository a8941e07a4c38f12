//! A control node's side of `follower`: judges the anchors of its peers, and has other control nodes judge its own.
//! A verdict depends only on local knowledge, so it never waits for consensus.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::anchor::{Anchor, Verdict};
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{AddressList, Generation, NodeId, Role, RosterState, Spawn};
use phalanx_jobs::Stream;
use phalanx_membership::ClusterView;
use phalanx_transport::{CloseReason, Link};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::follower::{
    FIRST_MESSAGE_TIMEOUT, OTHER_HISTORY, Report, close_if_open, has_reports, receive, send,
};
use super::node::{FLUSH_TIMEOUT, Node};
use crate::runtime::notice::Notice;
use phalanx_adapters::internal::{Trust, stream};

/// How long a control node waits before it demands a new epoch of the others, which learn of it a moment later.
const ANCHOR_DELAY: Duration = Duration::from_secs(2);

/// How long a worker is reported after its last refusal. A worker without an owner dials more often.
const REFUSAL_TTL: Duration = Duration::from_secs(90);

/// The interval between updates of the notice about refusing workers.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of refusing workers that are remembered.
const REFUSALS_MAX: usize = 1_024;

/// The state that a control node's links share.
#[derive(Default)]
pub(crate) struct Judge {
    controls: watch::Sender<AddressList>,
    /// The workers that refuse this node, each with its anchor and the time of its last refusal.
    refusals: watch::Sender<SortedMap<NodeId, (Option<Anchor>, Instant)>>,
    /// The control nodes that lack this node's anchor. The ring passes them over.
    pub(crate) foreign: watch::Sender<SortedMap<NodeId, Generation>>,
}

/// Closes a link whose stream of reports has ended. A peer that stops gracefully ends its streams before its links,
/// and would count as lost if this node closed first.
async fn close_after_peer(link: &Link) {
    let _ = timeout(FLUSH_TIMEOUT * 2, link.closed()).await;
    close_if_open(link);
}

impl Node {
    /// Starts tracking this node's anchor, and the addresses for its followers. The replica must be open.
    pub(crate) fn start_judge(self: &Arc<Self>) {
        let (mut lineage, mut view) = (self.control().state.lineage(), self.control().membership.view());
        self.set_anchor(lineage.borrow_and_update().judge(None));
        self.set_controls(&view.borrow_and_update());
        let node = self.clone();
        self.spawn.spawn(Box::pin(async move {
            let anchor = async {
                while lineage.changed().await.is_ok() {
                    let verdict = lineage.borrow_and_update().judge(None);
                    sleep(ANCHOR_DELAY).await;
                    node.set_anchor(verdict);
                }
            };
            let controls = async {
                while view.changed().await.is_ok() {
                    node.set_controls(&view.borrow_and_update());
                }
            };
            tokio::join!(anchor, controls, node.report_refusals());
        }));
    }

    fn set_anchor(&self, verdict: Verdict) {
        if let Verdict::Follow(anchor) = verdict {
            self.follower
                .bookmark
                .send_if_modified(|old| std::mem::replace(&mut old.anchor, anchor) != anchor);
        }
    }

    /// Lists each control node's first address before any second one. Stopped nodes come last, but may return.
    fn set_controls(&self, view: &ClusterView) {
        let mut ranked = Vec::new();
        for entry in view.roster.entries() {
            let is_gone = entry.state == RosterState::Gone;
            ranked.extend(entry.addresses.iter().enumerate().map(|(at, address)| ((is_gone, at), address)));
        }
        ranked.shared_sort_by_key(|(rank, _)| *rank);
        let first = ranked.into_iter().take(AddressList::LENGTH_MAX).map(|(_, address)| address.clone());
        let controls = AddressList::new(first).unwrap_or_default();
        self.control().judge.controls.send_if_modified(|old| std::mem::replace(old, controls) != *old);
    }

    async fn report_refusals(&self) {
        let (refusals, lineage) = (&self.control().judge.refusals, self.control().state.lineage());
        while refusals.subscribe().wait_for(|refusals| !refusals.is_empty()).await.is_ok() {
            let (since_unix_ms, mut shown) = (self.environment.wall_clock.unix_ms(), Vec::new());
            loop {
                let workers: Vec<_> = refusals.borrow().keys().cloned().collect();
                if workers.is_empty() {
                    break;
                }
                if std::mem::replace(&mut shown, workers.clone()) != workers {
                    self.notices.set(Notice::WorkersRefuse { since_unix_ms, workers });
                }
                sleep(NOTICE_INTERVAL).await;
                let lineage = lineage.borrow().clone();
                refusals.send_modify(|all| {
                    all.retain(|_, (anchor, at)| {
                        at.elapsed() < REFUSAL_TTL && lineage.judge(*anchor) == Verdict::Refuse
                    });
                });
            }
            self.notices.clear(|notice| matches!(notice, Notice::WorkersRefuse { .. }));
        }
    }

    /// Starts judging a worker or a login, and waits for the first verdict. Returns `None` if the link has ended,
    /// as it does when a worker refuses this node.
    pub(crate) async fn judge_follower(self: &Arc<Self>, link: &Link) -> Option<Trust> {
        if !has_reports(link) {
            return Some(Trust::default());
        }
        let ((verdicts, trust), node, judged) = (Trust::pending(), self.clone(), link.clone());
        self.spawn.spawn(Box::pin(async move {
            if let Ok(Ok((_, sender, receiver))) = timeout(FIRST_MESSAGE_TIMEOUT, judged.accept()).await {
                node.send_reports(&judged, stream(sender, receiver), verdicts).await;
            }
            close_after_peer(&judged).await;
        }));
        trust.decided().await.then_some(trust)
    }

    /// Answers a follower's stream until it ends, and publishes whether the follower accepts this node.
    pub(crate) async fn send_reports(
        &self,
        link: &Link,
        mut stream: Stream,
        verdicts: watch::Sender<Option<bool>>,
    ) -> Option<()> {
        let (mut lineage, mut controls) =
            (self.control().state.lineage(), self.control().judge.controls.subscribe());
        let (mut anchor, mut sent) =
            (timeout(FIRST_MESSAGE_TIMEOUT, receive(&mut stream)).await.ok()??, None);
        loop {
            self.control().state.witness(anchor);
            let verdict = lineage.borrow_and_update().judge(anchor);
            if link.peer().role == Role::Worker && !self.admit_worker(link, anchor, verdict) {
                return None;
            }
            verdicts.send_replace(Some(verdict != Verdict::Refuse));
            let report = Report { anchor, verdict, controls: controls.borrow_and_update().clone() };
            if sent.as_ref() != Some(&report) {
                send(&mut stream, &*sent.insert(report)).await?;
            }
            tokio::select! {
                biased;
                changed = lineage.changed() => changed.ok()?,
                next = receive(&mut stream) => anchor = next?,
                changed = controls.changed() => changed.ok()?,
            }
        }
    }

    /// Records a worker's verdict, and closes its link after a refusal. Returns whether the link stays open.
    fn admit_worker(&self, link: &Link, anchor: Option<Anchor>, verdict: Verdict) -> bool {
        let (worker, refuses) = (&link.peer().boot.node, verdict == Verdict::Refuse);
        self.control().judge.refusals.send_if_modified(|all| {
            let was_known = all.remove(worker).is_some();
            if refuses && all.len() < REFUSALS_MAX {
                all.insert(worker.clone(), (anchor, Instant::now()));
                if !was_known {
                    tracing::warn!(%worker, "a worker follows another history of the cluster state; see `phalanx doctor`");
                }
            }
            refuses
        });
        if refuses {
            let detail = "this control node has another history of the cluster state than the worker; if the \
                 node's is the right one, run `phalanx state keep` there, or give the worker a new join line";
            link.close(CloseReason::Application { code: OTHER_HISTORY, detail: detail.to_owned() });
        }
        !refuses
    }

    /// Returns whether another control node may give orders to this node's workers, for as long as `link` lasts.
    pub(crate) fn trust_in_control(self: &Arc<Self>, link: &Link) -> Trust {
        let ((verdicts, trust), node, link) = (Trust::pending(), self.clone(), link.clone());
        verdicts.send_replace((!self.follower.is_anchored()).then_some(true));
        self.spawn.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = link.closed() => {}
                _ = node.follow_control(&link, &verdicts) => close_after_peer(&link).await,
            }
        }));
        trust
    }

    async fn follow_control(&self, link: &Link, verdicts: &watch::Sender<Option<bool>>) -> Option<()> {
        let peer = &link.peer().boot;
        let publish = |is_trusted: bool| {
            let was_trusted = verdicts.send_replace(Some(is_trusted)) == Some(true);
            self.control().judge.foreign.send_if_modified(|all| match is_trusted {
                true => all.remove(&peer.node).is_some(),
                false => all.insert(peer.node.clone(), peer.generation) != Some(peer.generation),
            });
            // The built-in worker leaves its owner only when their link ends.
            if was_trusted && !is_trusted && self.worker.view().borrow().owner.as_ref() == Some(&peer.node) {
                close_if_open(link);
            }
        };
        let mut bookmark = self.follower.bookmark.subscribe();
        while !self.follower.is_anchored() || !has_reports(link) {
            publish(!self.follower.is_anchored());
            bookmark.changed().await.ok()?;
        }
        let (mut reports, mut verdict) = self.follower.subscribe(link).await?;
        loop {
            publish(verdict != Verdict::Refuse);
            verdict = reports.next().await?;
        }
    }
}
