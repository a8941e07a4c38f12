//! Finds the control node that hosts a worker: first in the cache, then through the directory and placement,
//! and finally by querying all control nodes.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId};
use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use super::control::ControlService;
use super::peers;
use crate::outcome::Reason;
use crate::wire::Hosting;

/// How long another control node may take to report whether it hosts a worker.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

impl ControlService {
    /// Returns the worker's cached location: the fast path of [`locate`](Self::locate).
    pub(super) fn known_location(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        if self.0.peers.is_closed() {
            return None;
        }
        self.cached_location(worker)
    }

    /// Runs [`locate`](Self::locate) with the deadline `until`. Repeats a failed lookup if the worker has moved
    /// meanwhile: the lookup may have queried the worker's new control node just before the worker attached there.
    pub(super) async fn locate_by(
        &self,
        until: Instant,
        worker: &NodeId,
        tried: Option<&NodeId>,
    ) -> Result<(NodeId, Generation), Reason> {
        loop {
            let listed = self.0.directory.location(worker);
            let located = timeout_at(until.into(), self.locate(worker, tried)).await;
            let located = located.map_err(|_| Reason::DeadlineExceeded)?;
            if located.is_ok() || self.0.directory.location(worker) == listed {
                return located;
            }
        }
    }

    /// Returns the control node that hosts a worker, and the worker's generation.
    ///
    /// First queries the node that the location directory names, unless that is `tried`, a node that has
    /// already failed. Next queries the control node that should currently host the worker. Finally queries
    /// all other control nodes, because the worker may be moving or may have failed over to a standby.
    pub(super) async fn locate(
        &self,
        worker: &NodeId,
        tried: Option<&NodeId>,
    ) -> Result<(NodeId, Generation), Reason> {
        if self.0.peers.is_closed() {
            return Err(Reason::ShuttingDown);
        }
        if let Some(location) = self.cached_location(worker) {
            return Ok(location);
        }

        let owners = self.owners();
        let Some(acting) = owners.acting(worker) else { return Err(Reason::NotHosted) };
        let named = self.0.directory.location(worker).filter(|named| {
            // Skip a node that is down, because waiting for it would use up the caller's time.
            Some(named) != tried && *named != acting.node && !owners.is_down(named)
        });

        let mut responses = Vec::new();
        for control in named.into_iter().chain([acting.node]) {
            let response = self.hosting(&control, worker).await;
            if let Some(Hosting::Hosted { generation, .. }) = response {
                self.cache_location(worker, Some((control.clone(), generation)));
                return Ok((control, generation));
            }
            responses.push((response, control));
        }

        self.locate_anywhere(worker, &[owners.controls(), owners.foreign()].concat(), responses).await
    }

    /// Finds the worker's host by querying all control nodes that are not in `queried`. The last entry of
    /// `queried` must be the control node that is currently supposed to host the worker.
    async fn locate_anywhere(
        &self,
        worker: &NodeId,
        controls: &[NodeId],
        queried: Vec<(Option<Hosting>, NodeId)>,
    ) -> Result<(NodeId, Generation), Reason> {
        // If the acting owner has lost the worker, report that even if other nodes are unreachable.
        let lost = queried.last().is_some_and(|(response, _)| *response == Some(Hosting::NotConnected));

        let is_queried = |control: &NodeId| queried.iter().any(|(_, node)| node == control);
        let others = controls.iter().filter(|control| !is_queried(control));
        let queries =
            others.map(|control| async move { (self.hosting(control, worker).await, control.clone()) });
        let responses: Vec<(Option<Hosting>, NodeId)> =
            join_all(queries).await.into_iter().chain(queried).collect();

        match responses.iter().max() {
            Some((Some(Hosting::Hosted { generation, .. }), control)) => {
                self.cache_location(worker, Some((control.clone(), *generation)));
                return Ok((control.clone(), *generation));
            }
            Some((Some(Hosting::Between), _)) => return Err(Reason::NotHosted),
            _ => {}
        }

        // An unreachable node might host the worker. If several are unreachable, prefer the acting owner in
        // the error.
        if !lost
            && let Some((_, unreachable)) = responses.iter().rev().find(|(response, _)| response.is_none())
        {
            return Err(Reason::OwnerUnreachable(unreachable.clone()));
        }

        match responses.into_iter().max() {
            Some((Some(Hosting::NotConnected), _)) => Err(Reason::NotConnected),
            _ if self.has_new_roster() => Err(Reason::NotHosted),
            _ => Err(Reason::NotFound),
        }
    }

    /// Returns the control node that currently hosts a worker, bypassing the cache. First asks the nodes that
    /// the location directory and the hash ring point to. If neither hosts the worker, asks all control
    /// nodes.
    ///
    /// # Errors
    /// Returns [`Reason::NotConnected`] if a control node has lost the worker, or [`Reason::NotFound`] if
    /// none knows it. Any other reason means that the host cannot be determined, for example because a node
    /// is unreachable or the worker is moving.
    pub async fn host_of(&self, worker: &NodeId) -> Result<NodeId, Reason> {
        self.cache_location(worker, None);
        self.locate(worker, None).await.map(|(host, _)| host)
    }

    /// Queries whether `control` hosts a worker. Returns `None` if it does not respond.
    async fn hosting(&self, control: &NodeId, worker: &NodeId) -> Option<Hosting> {
        if *control == self.0.boot.node {
            return Some(self.0.local.hosting(worker).await);
        }
        self.0.location_lookups.fetch_add(1, Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        let input = peers::Input::Locate { control: control.clone(), worker: worker.clone(), reply };
        self.0.peers.send(input).await.ok()?;
        timeout(LOCATE_TIMEOUT, response).await.ok()?.ok()
    }
}

// A control node's cache of the locations of the workers that it calls.

/// The maximum number of cached locations. A full cache is cleared, since a miss costs only one lookup.
const LOCATIONS_MAX: usize = 65_536;

/// A cache of each worker's last known host and generation.
#[derive(Debug, Default)]
pub(super) struct Locations(SortedMap<NodeId, (NodeId, Generation)>);

impl Locations {
    pub(super) fn find(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        self.0.get(worker).cloned()
    }

    pub(super) fn set(&mut self, worker: &NodeId, location: Option<(NodeId, Generation)>) {
        match location {
            Some(location) => {
                if self.0.len() >= LOCATIONS_MAX && !self.0.contains_key(worker) {
                    self.0.clear();
                }
                self.0.insert(worker.clone(), location);
            }
            None => drop(self.0.remove(worker)),
        }
    }
}

#[cfg(test)]
mod tests;
