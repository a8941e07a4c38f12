//! A copy of the cluster's worker list that is kept current by fetching only what has changed.
//!
//! Each control node logs the changes to the workers that it hosts. A feed has a cursor into each node's log, and
//! moves it only together with the changes, so a lost reply loses no change. A node that cannot serve the cursor
//! sends all of its workers. That is the case if it has restarted, has dropped part of its log, or is too old.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use super::control::ControlService;
use super::listing::{ListedNode, NodeSummary};
use crate::wire::{ChangeCursor, Changes};

/// The workers of one control node.
#[derive(Debug, Default)]
struct Host {
    cursor: ChangeCursor,
    workers: SortedMap<NodeId, ListedNode>,
}

impl Host {
    /// Applies a reply, and adds the workers that it changes to `changed`.
    fn apply(&mut self, listed: Vec<ListedNode>, changes: Option<Changes>, changed: &mut BTreeSet<NodeId>) {
        let (cursor, gone) = changes.map(|Changes { cursor, gone }| (cursor, gone)).unwrap_or_default();
        self.cursor = cursor;
        let gone = gone.unwrap_or_else(|| {
            let names: SortedSet<&NodeId> = listed.iter().map(|one| &one.node).collect();
            self.workers.keys().filter(|name| !names.contains(name)).cloned().collect()
        });
        changed.extend(gone.into_iter().filter(|name| self.workers.remove(name).is_some()));
        for worker in listed {
            if self.workers.get(&worker.node) != Some(&worker) {
                changed.insert(worker.node.clone());
                self.workers.insert(worker.node.clone(), worker);
            }
        }
    }
}

/// The result of [`WorkerFeed::refresh`].
#[derive(Debug, Default)]
pub struct Refreshed {
    /// The workers that have appeared, changed or disappeared.
    pub changed: BTreeSet<NodeId>,
    /// The control nodes that did not respond. Their workers have disappeared from the feed, but may be connected.
    pub silent: Vec<NodeId>,
}

/// The result of [`WorkerFeed::request`].
#[derive(Debug)]
pub struct HostReply {
    /// The control node that was asked.
    pub control: NodeId,
    /// `None` if it did not respond.
    hosted: Option<(Vec<ListedNode>, Option<Changes>)>,
}

/// The workers that [`ControlService::nodes`] would have returned at the last refresh.
#[derive(Debug, Default)]
pub struct WorkerFeed {
    hosts: SortedMap<NodeId, Host>,
}

impl WorkerFeed {
    /// Fetches the changes from all control nodes. Cancellation safe.
    pub async fn refresh(&mut self, service: &ControlService) -> Refreshed {
        let controls = service.owners().controls();
        let replies = join_all(controls.iter().map(|control| self.request(service, control))).await;

        let mut refreshed = Refreshed::default();
        self.drop_other_hosts(&controls, &mut refreshed);
        for reply in replies {
            self.apply(reply, &mut refreshed);
        }
        refreshed
    }

    /// Fetches the changes from one control node. Apply the reply before the next request to that node.
    pub fn request(
        &self,
        service: &ControlService,
        control: &NodeId,
    ) -> impl Future<Output = HostReply> + use<> {
        let cursor = self.hosts.get(control).map(|host| host.cursor.clone()).unwrap_or_default();
        let service = service.clone();
        let control = control.clone();
        async move { HostReply { hosted: service.hosted_by(&control, Some(cursor)).await, control } }
    }

    /// Applies the result of a [`request`](Self::request), and adds its effects to `refreshed`.
    pub fn apply(&mut self, HostReply { control, hosted }: HostReply, refreshed: &mut Refreshed) {
        match hosted {
            Some((listed, changes)) => {
                self.hosts.entry(control).or_default().apply(listed, changes, &mut refreshed.changed)
            }
            None => {
                refreshed.changed.extend(
                    self.hosts.remove(&control).into_iter().flat_map(|host| host.workers.into_keys()),
                );
                refreshed.silent.push(control);
            }
        }
    }

    /// Returns the current control nodes. Drops the workers of the others, and adds them to `refreshed`.
    pub fn retain_hosts(&mut self, service: &ControlService, refreshed: &mut Refreshed) -> Vec<NodeId> {
        let controls = service.owners().controls();
        self.drop_other_hosts(&controls, refreshed);
        controls
    }

    fn drop_other_hosts(&mut self, controls: &[NodeId], refreshed: &mut Refreshed) {
        for (_, host) in self.hosts.extract_if(|control, _| !controls.contains(control)) {
            refreshed.changed.extend(host.workers.into_keys());
        }
    }

    /// Returns a worker's summary. If two nodes host the worker, the higher generation wins, and then the higher
    /// fencing token.
    #[must_use]
    pub fn get(&self, worker: &NodeId) -> Option<NodeSummary> {
        self.node(worker).map(|node| node.summary.clone())
    }

    /// Like [`get`](Self::get), with the worker's release.
    #[must_use]
    pub fn node(&self, worker: &NodeId) -> Option<&ListedNode> {
        let claims = self.hosts.values().filter_map(|host| host.workers.get(worker));
        claims.max_by_key(|node| (node.generation, node.fence))
    }
}
