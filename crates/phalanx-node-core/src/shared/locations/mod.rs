//! The replicated directory of which control node hosts each worker.
//!
//! A worker's host writes a record under the worker's name. Records are ordered by the worker's generation
//! and fencing token, so the latest one wins regardless of arrival order. A move therefore costs only one
//! write, because the new host's record supersedes the former host's.

mod lost_tasks;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::future::{pending, ready};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_base::{Boot, Fence, Generation, NodeId, Role};
use phalanx_jobs::internal::WorkerHistory;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{ControlService, Directory, LOST_PROXY_KEPT};
use phalanx_metadata::{Entry, Key, Order, Rule};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

pub(crate) use self::lost_tasks::{LostTasks, TABLE as LOST_TASKS};
use super::hosted::{HostedChange, HostedChanges};
use super::metadata::{MetadataHandle, Ordered, SetError};
use super::tables::{Mirror, TableSpec, table};
use crate::link::links::SharedLinks;
use crate::runtime::timer::until;

/// The metadata table that records which control node hosts each worker. The record with the greatest
/// generation and fencing token wins. The host is the node that wrote the record, which the metadata log
/// already identifies. A record's value is the worker's UDP address. It is empty if the host knows none.
pub(crate) const TABLE: TableSpec = ("locations", Rule::Greatest);

/// The maximum number of workers that this node no longer hosts and whose location records still have to be
/// removed. It equals the number of worker proxies that one proxy shard can hold. Beyond the limit, the
/// oldest record stays in the directory, which only costs one extra location query.
const LOST_MAX: usize = 65_536;

/// How long the grant of a removed record is remembered. The worker's former owner must have noticed the loss of its link
/// by then.
const REMOVAL_KEPT: Duration = Duration::from_secs(120);

/// A worker's record keeps the last grant of each of its earlier processes, up to this many.
const EARLIER_MAX: usize = 8;

/// The byte that replaces the address in a record's value if the worker has none. No address begins with this byte.
const NO_ADDRESS: u8 = 2;

fn key_of(worker: &NodeId) -> Key {
    Key::of_node(table(TABLE.0), worker)
}

fn order_of(generation: Generation, fence: Fence) -> Order {
    Order(generation.as_u64(), fence.0)
}

impl MetadataHandle {
    /// Removes the location records of workers that left gracefully. If a record stayed, its worker would
    /// count as lost once this node is gone.
    ///
    /// # Errors
    /// Returns the first [`SetError`]. The other records are still removed.
    pub async fn remove_locations(&self, left: Vec<(NodeId, Generation, Fence)>) -> Result<(), SetError> {
        let tombstone = |(worker, generation, fence)| Ordered {
            key: key_of(&worker),
            order: order_of(generation, fence),
            value: None,
        };
        self.write_ordered(left.into_iter().map(tombstone).collect()).await
    }
}

/// A worker's decoded record.
struct Location {
    host: Boot,
    order: Order,
    address: Option<SocketAddr>,
    /// The last grants of the worker's earlier processes. A former owner that was frozen learns from them that it was replaced.
    earlier: Vec<Order>,
}

/// Appends the grants of earlier processes to the value of a record. Versions before 0.1.16 ignore them.
fn with_earlier(address: Bytes, earlier: &[Order]) -> Bytes {
    if earlier.is_empty() {
        return address;
    }

    let start = if address.is_empty() { vec![NO_ADDRESS] } else { address.into() };
    let earlier: Vec<(u64, u64)> =
        earlier.iter().map(|Order(generation, fence)| (*generation, *fence)).collect();
    postcard::serialize_with_flavor(&earlier, start).expect("numbers always encode").into()
}

impl From<Entry<'_>> for Location {
    fn from(entry: Entry<'_>) -> Self {
        let (address, rest) = match postcard::take_from_bytes(entry.value) {
            Ok((address, rest)) => (Some(address), rest),
            Err(_) => (None, entry.value.get(1..).unwrap_or_default()),
        };
        let earlier: Vec<(u64, u64)> = postcard::from_bytes(rest).unwrap_or_default();
        let earlier = earlier.into_iter().map(|(generation, fence)| Order(generation, fence)).collect();
        Self { host: entry.origin.clone(), order: entry.order, address, earlier }
    }
}

/// The control node that hosts each worker, and the number of workers that each control node hosts.
#[derive(Default)]
struct Hosts {
    by_worker: SortedMap<NodeId, Location>,
    counts: SortedMap<Boot, usize>,
    /// When each host that still has workers last lost one to another host.
    departures: SortedMap<Boot, Instant>,
}

impl Hosts {
    fn set(&mut self, worker: &NodeId, location: Option<Location>) {
        let before = match location {
            Some(location) => {
                *self.counts.entry(location.host.clone()).or_default() += 1;
                self.by_worker.insert(worker.clone(), location)
            }
            None => self.by_worker.remove(worker),
        };
        if let Some(Location { host: before, .. }) = before
            && let Some(count) = self.counts.get_mut(&before)
        {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&before);
                self.departures.remove(&before);
            } else if self.has_left(worker, &before) {
                self.departures.insert(before, Instant::now());
            }
        }
    }

    fn has_left(&self, worker: &NodeId, host: &Boot) -> bool {
        self.by_worker.get(worker).is_some_and(|location| location.host != *host)
    }

    fn replace(&mut self, all: Self) {
        let Self { by_worker, mut departures, .. } = std::mem::replace(self, all);
        let moved = by_worker.into_iter().filter(|(worker, before)| self.has_left(worker, &before.host));
        departures.extend(moved.map(|(_, before)| (before.host, Instant::now())));
        departures.retain(|host, _| self.counts.contains_key(host));
        self.departures = departures;
    }
}

/// The orders of the recently removed records.
#[derive(Default)]
struct Removals {
    by_worker: SortedMap<NodeId, (Order, Instant)>,
    by_age: SortedSet<(Instant, NodeId)>,
}

impl Removals {
    fn insert(&mut self, now: Instant, worker: NodeId, order: Order) {
        if let Some((_, at)) = self.by_worker.insert(worker.clone(), (order, now)) {
            self.by_age.remove(&(at, worker.clone()));
        }
        self.by_age.insert((now, worker));

        while self.by_age.first().is_some_and(|(at, _)| *at + REMOVAL_KEPT <= now)
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.by_worker.remove(&oldest);
        }
    }
}

/// The local copy of the location table, used to route calls.
#[derive(Default)]
pub struct Locations {
    hosts: RwLock<Hosts>,
    removals: Mutex<Removals>,
    pub(crate) lost_tasks: Arc<LostTasks>,
    /// A notifier for each worker for which a call is waiting until the worker moves to another control node.
    /// `Notify` wakes the waiters in arrival order, whereas tokio's `watch` would wake them in arbitrary
    /// order.
    waited_for: Mutex<SortedMap<NodeId, Arc<Notify>>>,
    /// The addresses that [`next_awaited`](Self::next_awaited) has yet to return.
    awaited: Mutex<SortedSet<SocketAddr>>,
    awaited_added: Notify,
}

phalanx_base::opaque_debug!(Locations);

/// The maximum number of workers for which calls can wait for a location update at the same time. It equals
/// the number of worker proxies that one proxy shard can hold. Calls to further workers poll the other
/// control nodes instead.
const WAITED_FOR_MAX: usize = 65_536;

impl Locations {
    fn waited_for(&self) -> MutexGuard<'_, SortedMap<NodeId, Arc<Notify>>> {
        self.waited_for.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn awaited(&self) -> MutexGuard<'_, SortedSet<SocketAddr>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until calls start to wait for workers, and returns the addresses of those workers. A call
    /// reports its worker again before each retry.
    pub(crate) async fn next_awaited(&self) -> SortedSet<SocketAddr> {
        self.awaited_added.notified().await;
        std::mem::take(&mut *self.awaited())
    }

    fn report_awaited(&self, worker: &NodeId) {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(address) = hosts.by_worker.get(worker).and_then(|location| location.address) {
            self.awaited().insert(address);
            self.awaited_added.notify_one();
        }
    }

    fn hosts(&self) -> RwLockWriteGuard<'_, Hosts> {
        self.hosts.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the name and generation of each control node that is recorded as hosting a worker. This
    /// includes nodes that have since stopped or restarted.
    pub fn boots(&self) -> Vec<Boot> {
        self.hosts.read().unwrap_or_else(PoisonError::into_inner).counts.keys().cloned().collect()
    }

    /// Returns the workers that were last recorded as hosted by the control node `host`, each with its
    /// generation and fencing token.
    pub fn hosted_by(&self, host: &Boot) -> Vec<(NodeId, Generation, Fence)> {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        let hosted = hosts.by_worker.iter().filter(|(_, location)| location.host == *host);
        hosted
            .map(|(worker, Location { order: Order(boot, fence), .. })| {
                (worker.clone(), Generation::from_u64(*boot), Fence(*fence))
            })
            .collect()
    }

    /// Returns the control node that hosts a worker, and the worker's generation.
    pub(crate) fn host_of(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        hosts.by_worker.get(worker).map(|Location { host, order: Order(boot, _), .. }| {
            (host.node.clone(), Generation::from_u64(*boot))
        })
    }

    /// Returns a future that resolves when the worker's record changes, or `None` if too many workers are
    /// being waited on.
    fn listen(&self, worker: &NodeId) -> Option<OwnedNotified> {
        let mut waited_for = self.waited_for();
        if waited_for.len() >= WAITED_FOR_MAX {
            waited_for.retain(|_, notify| Arc::strong_count(notify) > 1);
        }
        if waited_for.len() >= WAITED_FOR_MAX && !waited_for.contains_key(worker) {
            return None;
        }
        Some(waited_for.entry(worker.clone()).or_default().clone().notified_owned())
    }
}

impl Directory for Locations {
    fn location(&self, worker: &NodeId) -> Option<NodeId> {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        hosts.by_worker.get(worker).map(|location| location.host.node.clone())
    }

    fn moved(&self, worker: &NodeId, known: Option<&NodeId>) -> BoxFuture<'static, ()> {
        let notify = self.listen(worker);
        // The worker may have moved before the listener was registered.
        if self.location(worker).as_ref() != known {
            return Box::pin(ready(()));
        }
        self.report_awaited(worker);
        match notify {
            Some(notify) => Box::pin(notify),
            None => Box::pin(pending()),
        }
    }

    fn last_departure(&self, worker: &NodeId) -> Option<std::time::Instant> {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        hosts.departures.get(&hosts.by_worker.get(worker)?.host).map(|at| at.into_std())
    }

    fn history(self: Arc<Self>) -> Option<Arc<dyn WorkerHistory>> {
        Some(self)
    }
}

impl Locations {
    /// Returns the last known grant of each process of a worker, newest first.
    fn grants(&self, worker: &NodeId) -> Vec<Order> {
        let mut grants = Vec::new();
        if let Some(location) =
            self.hosts.read().unwrap_or_else(PoisonError::into_inner).by_worker.get(worker)
        {
            grants.push(location.order);
            grants.extend(&location.earlier);
        }
        let removals = self.removals.lock().unwrap_or_else(PoisonError::into_inner);
        grants.extend(removals.by_worker.get(worker).map(|(order, _)| *order));

        grants.shared_sort_by_key(|order| Reverse(*order));
        grants.dedup_by_key(|Order(generation, _)| *generation);
        grants
    }

    /// Adds the grants of the worker's earlier processes to a new record. Those that never changed owners are omitted.
    fn add_earlier(&self, write: &mut Ordered) {
        let (Ok(worker), Some(address)) = (NodeId::new(write.key.name()), &mut write.value) else { return };
        let mut earlier = self.grants(&worker);
        earlier.retain(|Order(generation, fence)| *generation < write.order.0 && *fence > 1);
        earlier.truncate(EARLIER_MAX);
        *address = with_earlier(std::mem::take(address), &earlier);
    }
}

impl WorkerHistory for Locations {
    fn last_generation(&self, worker: &NodeId) -> Option<Generation> {
        self.grants(worker).first().map(|Order(generation, _)| Generation::from_u64(*generation))
    }

    fn last_fence(&self, worker: &NodeId, generation: Generation) -> Option<Fence> {
        let grant = self.grants(worker).into_iter().find(|order| Generation::from_u64(order.0) == generation);
        grant.map(|Order(_, fence)| Fence(fence))
    }

    fn record_lost(&self, worker: &NodeId, tasks: Vec<TaskId>) {
        self.lost_tasks.insert(worker, tasks);
    }

    fn is_lost(&self, worker: &NodeId, task: &TaskId) -> bool {
        self.lost_tasks.contains(worker, task)
    }
}

impl Mirror for Locations {
    fn removed(&self, name: &str, order: Order) {
        if let Ok(worker) = NodeId::new(name) {
            self.removals.lock().unwrap_or_else(PoisonError::into_inner).insert(
                Instant::now(),
                worker,
                order,
            );
        }
    }

    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        let Ok(worker) = NodeId::new(name) else { return };
        self.hosts().set(&worker, entry.map(Location::from));
        let notify = self.waited_for().remove(&worker);
        notify.iter().for_each(|notify| notify.notify_waiters());
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        let mut all = Hosts::default();
        for entry in entries {
            if let Ok(worker) = NodeId::new(entry.key.name()) {
                all.set(&worker, Some(entry.into()));
            }
        }
        self.hosts().replace(all);
        let notify = std::mem::take(&mut *self.waited_for());
        notify.values().for_each(|notify| notify.notify_waiters());
    }
}

/// A worker that this node stopped hosting at time `at`.
struct Lost {
    at: Instant,
    worker: NodeId,
    order: Order,
}

/// The state that updates the worker location table when this node starts or stops hosting a worker.
#[derive(Default)]
struct Records {
    /// The formerly hosted workers, oldest first.
    lost: VecDeque<Lost>,
}

/// The task that records which workers this node hosts.
pub(crate) struct LocationPublisher {
    metadata: MetadataHandle,
    hosted: HostedChanges,
    records: Records,
    links: SharedLinks,
    locations: Arc<Locations>,
}

impl LocationPublisher {
    pub(crate) fn new(
        metadata: MetadataHandle,
        service: ControlService,
        links: SharedLinks,
        locations: Arc<Locations>,
    ) -> Self {
        Self { metadata, hosted: HostedChanges::new(service), records: Records::default(), links, locations }
    }

    /// Updates the location table until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            let remove_at = self.records.remove_at();
            let mut writes = tokio::select! {
                biased;
                changes = self.hosted.next() => match changes {
                    Some(mut changes) => {
                        let links = self.links.lock();
                        // An implausible generation would outrank all later records for that name. Callers
                        // find such a worker by querying the control nodes.
                        changes.retain(|change| links.is_plausible(change.generation(), Role::Worker));
                        self.records.handle_changes(Instant::now(), changes, |worker| links.worker_udp_address(worker))
                    }
                    None => return,
                },
                () = until(remove_at) => self.records.removals(Instant::now()),
            };
            writes.iter_mut().for_each(|write| self.locations.add_earlier(write));
            if let Err(error) = self.metadata.write_ordered(writes).await {
                tracing::warn!(%error, "cannot record worker locations; other control nodes will have to query for these \
                     workers");
            }
        }
    }
}

impl Records {
    /// Returns the time at which the next record is due for removal.
    fn remove_at(&self) -> Option<Instant> {
        self.lost.front().map(|lost| lost.at + LOST_PROXY_KEPT)
    }

    /// Returns the directory records to write for workers that this node has begun to host. Schedules the
    /// removal of the records of workers that it no longer hosts.
    fn handle_changes(
        &mut self,
        now: Instant,
        changes: Vec<HostedChange>,
        address_of: impl Fn(&NodeId) -> Option<SocketAddr>,
    ) -> Vec<Ordered> {
        let mut writes = Vec::new();
        for change in changes {
            match change {
                HostedChange::Began(worker) => {
                    let order = order_of(worker.generation, worker.fence);
                    let address =
                        address_of(&worker.node).and_then(|address| postcard::to_vec(&address).ok());
                    let value = Some(address.map(Bytes::from).unwrap_or_default());
                    writes.push(Ordered { key: key_of(&worker.node), order, value });
                }
                HostedChange::Ended(worker, generation, fence) => {
                    if self.lost.len() >= LOST_MAX {
                        self.lost.pop_front();
                    }
                    self.lost.push_back(Lost { at: now, worker, order: order_of(generation, fence) });
                }
            }
        }
        writes
    }

    /// Returns the writes that delete the location records of workers that have been gone for
    /// `LOST_PROXY_KEPT`. If such a worker is hosted again, here or elsewhere, its new record outranks the
    /// deletion and is unaffected.
    fn removals(&mut self, now: Instant) -> Vec<Ordered> {
        let mut removals = Vec::new();
        while let Some(lost) = self.lost.pop_front_if(|lost| lost.at + LOST_PROXY_KEPT <= now) {
            removals.push(Ordered { key: key_of(&lost.worker), order: lost.order, value: None });
        }
        removals
    }
}

#[cfg(test)]
mod tests;
