//! Watches the cluster for changes, and schedules the audit work that each change requires.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use phalanx_base::Boot;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, timeout};

use super::{Agenda, Auditor};
use crate::store::NodeState;
use crate::store::director::Survey;
use crate::store::disk::{Concern, Concerns, Inventory};
use crate::store::maintenance::Context;
use crate::store::placement::Listed;
use crate::store::policy::{Site, Status, Tier};

const TICK: Duration = Duration::from_secs(1);

/// How long repair waits for an unreachable node to return. Also the longest time that counting a holder's copies is
/// postponed while chunks are still being written to the holder.
const REPAIR_DELAY: Duration = Duration::from_secs(300);

/// The number of chunks that one worker gains before another, which has gained none, is suspected of missing its writes.
const DIVERGENCE_CHUNKS: u64 = 16;

/// The state of the nodes that store files. A change of this state may affect the files of every holder.
#[derive(Clone, PartialEq)]
pub(in crate::store) struct Topology {
    pub(in crate::store) sites: Vec<Site>,
    pub(super) workers: Vec<Listed>,
    /// Whether this node knows the status of every storage worker.
    pub(super) is_surveyed: bool,
    /// The current boot of each control node. A restart counts as a change, because the node may have a new disk.
    boots: Vec<Boot>,
    group: Option<u64>,
}

/// A holder whose chunks are on storage workers. Its writers bypass the control nodes, which therefore never learn that a
/// copy was not written.
#[derive(Default)]
struct Tracked {
    /// The number of chunks on each worker.
    chunks: Vec<u64>,
    /// When `chunks` first changed after the last count of the holder's copies was scheduled.
    changed_at: Option<Instant>,
    /// The value of `chunks` when that count was scheduled.
    counted: Vec<u64>,
}

impl Tracked {
    /// Returns whether a worker that should accept chunks has gained none since the last count, although another has gained many.
    fn has_diverged(&self, survey: &Survey) -> bool {
        let accepts = |inventory: &Inventory| inventory.has_space && !inventory.is_sealed;
        let mut gains = Vec::new();
        for (position, (_, inventory)) in survey.iter().enumerate() {
            if inventory.as_ref().is_some_and(accepts) {
                let before = self.counted.get(position).copied().unwrap_or(0);
                gains.push(self.chunks[position].saturating_sub(before));
            }
        }
        gains.contains(&0) && gains.iter().any(|gain| *gain >= DIVERGENCE_CHUNKS)
    }
}

impl Auditor {
    pub(in crate::store) fn topology(&self) -> Topology {
        let survey = self.director.survey.borrow().clone();
        let mut sites = self.replicas.sites();
        let mut is_surveyed = true;
        for site in sites.iter_mut().filter(|site| site.tier == Tier::Worker) {
            match survey.iter().find(|(worker, _)| worker.node == site.node) {
                Some((_, Some(_))) => {}
                Some((_, None)) => site.status = Status::Down,
                None => is_surveyed = false,
            }
        }

        let mut outages = self.outages.lock().unwrap_or_else(PoisonError::into_inner);
        outages.retain(|node, _| sites.iter().any(|site| site.node == *node && !site.is_reachable()));
        for site in sites.iter_mut().filter(|site| !site.is_reachable()) {
            if outages.entry(site.node.clone()).or_insert_with(Instant::now).elapsed() < REPAIR_DELAY {
                site.status = Status::Away;
            }
        }

        let boots = self.view.borrow().members.iter().map(|member| member.boot.clone()).collect();
        let network = &self.replicas.network;
        Topology { sites, workers: network.workers(), is_surveyed, boots, group: network.group() }
    }

    /// Watches for changes that affect individual holders, and adds the resulting work to the agenda. Returns when the
    /// topology changes, or when no holder is left.
    pub(super) async fn follow_changes(&self, cx: &NodeState, topology: &Topology) {
        let mut concerns = self.signals().received.subscribe();
        let mut surveys = self.director.survey.subscribe();
        let mut entries = cx.catalog.entries();
        let mut known = BTreeSet::from_iter(entries.borrow_and_update().keys().copied());
        let mut tracked = SortedMap::new();
        surveys.mark_changed();

        while self.has_holders() && self.topology() == *topology {
            self.agenda.send_modify(|agenda| {
                for (holder, concern) in self.signals().received.send_replace(Concerns::new()) {
                    match concern {
                        Concern::Copies => agenda.counts.waiting.extend([holder]),
                        // The failed reads of a check raise this concern too. Ignore it for a holder whose files are known to
                        // be lost, or the check would repeat forever.
                        Concern::References if !self.ledger.is_lost(holder) => agenda.check_first(holder),
                        Concern::References | Concern::Garbage => {}
                    }
                }

                if surveys.has_changed().unwrap_or(false) {
                    track_workers(cx, &surveys.borrow_and_update(), &mut tracked, agenda);
                }

                // Audit each new batch that is not running. Such a batch may have been restored from a snapshot, or it may
                // have run while this node's replica of the cluster state was lagging.
                if entries.has_changed().unwrap_or(false) {
                    let entries = entries.borrow_and_update();
                    let new =
                        entries.iter().filter(|(id, entry)| !known.contains(id) && !entry.is_scheduled());
                    let holders = BTreeSet::from_iter(new.map(|(id, it)| it.header.spec.group_id(*id)));
                    agenda.counts.waiting.extend(&holders);
                    agenda.check_last(holders);
                    known = entries.keys().copied().collect();
                }
            });
            drop(timeout(TICK, concerns.wait_for(|concerns| !concerns.is_empty())).await);
        }
    }
}

/// Compares each holder's chunk counts on the storage workers with those of the previous survey.
///
/// If a worker has fewer chunks than before, schedules a check of the holder's references. After any change, schedules a
/// count of the holder's copies once the writes have paused or have bypassed a worker, or after `REPAIR_DELAY` at the latest.
fn track_workers(
    cx: &NodeState,
    survey: &Survey,
    tracked: &mut SortedMap<BatchId, Tracked>,
    agenda: &mut Agenda,
) {
    if survey.is_empty() {
        return;
    }
    let holders = cx.batches();
    tracked.retain(|holder, _| holders.contains_key(holder));

    for holder in holders.into_keys() {
        let usages = survey.iter().map(|(_, inventory)| inventory.as_ref()?.holders.get(&holder)?.as_ref());
        let chunks = Vec::from_iter(usages.map(|state| state.map_or(0, |(_, usage)| usage.chunks)));
        let tracked = tracked.entry(holder).or_default();

        if chunks.iter().zip(&tracked.chunks).any(|(now, before)| now < before) {
            agenda.check_first(holder);
        }
        let is_quiet = chunks == tracked.chunks;
        if !is_quiet && chunks.iter().any(|count| *count > 0) {
            tracked.changed_at.get_or_insert_with(Instant::now);
        }
        tracked.chunks = chunks;

        let is_due = is_quiet || tracked.has_diverged(survey);
        if tracked.changed_at.take_if(|at| is_due || at.elapsed() >= REPAIR_DELAY).is_some() {
            agenda.counts.waiting.insert(holder);
            tracked.counted.clone_from(&tracked.chunks);
        }
    }
}
