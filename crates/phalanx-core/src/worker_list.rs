//! A control node's list of the cluster's workers, which `assign`, `run`, `map` and `submit` share.
//!
//! One task of the node fetches the changes, in numbered rounds. A task is placed by a round that began after its submission,
//! and concurrent callers share that round. Keys are assigned by the list as it is, with the workers that are between two owners.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Generation, NodeId};
use phalanx_jobs::internal::{HostReply, Refreshed, WorkerFeed};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{ControlService, Directory, NodeSummary, Nodes};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{ControlContext, Locations, NodeSpawn, Service};
use phalanx_placement::{Assignees, Preferences, Requirements};
use tokio::sync::{SetOnce, broadcast, watch};
use tokio::time::{Instant, sleep};

use crate::locality::{ObjectLocation, ObjectStore};
use crate::missing::MissingTable;
use crate::workforce::{Worker, Workforce};

/// How often the list is refreshed once a key has been assigned.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the first assignment waits for workers that are failing over, because this node has never seen their labels.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a worker keeps its keys without an owner. A control node in a minority never learns that a worker is missing.
const TRANSIT_MAX: Duration = Duration::from_secs(60);

/// The number of different requirements for which the eligible workers are cached.
const ASSIGNEES_MAX: usize = 16;

/// A [`Workforce`] in which several callers count the tasks that they start.
#[derive(Clone)]
pub(crate) struct SharedWorkforce(Arc<Mutex<Workforce>>);

impl SharedWorkforce {
    pub(crate) fn new(workforce: Workforce) -> Self {
        Self(Arc::new(Mutex::new(workforce)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Workforce> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy that no refresh changes.
    pub(crate) fn detach(&self) -> Self {
        Self::new(self.lock().clone())
    }
}

/// The workers on which to place a task.
pub(crate) struct Listing {
    pub(crate) workforce: SharedWorkforce,
    /// The location of the object that the task must run next to.
    pub(crate) near: Option<ObjectLocation>,
    /// Whether every live control node has responded.
    pub(crate) is_complete: bool,
}

/// A handle to the list. It does not keep the node alive.
#[derive(Clone)]
pub(crate) struct WorkerList(Arc<Inner>);

impl Service for WorkerList {}

struct Inner {
    service: ControlService,
    spawn: Arc<NodeSpawn>,
    view: watch::Receiver<Arc<ClusterView>>,
    locations: Arc<Locations>,
    missing: Arc<MissingTable>,
    objects: Option<Box<dyn ObjectStore>>,
    /// The latest round that a caller has asked for.
    requested: watch::Sender<u64>,
    /// The latest round that every control node has answered, or has failed to answer.
    completed: watch::Sender<u64>,
    hosted: SharedWorkforce,
    /// Locked before `hosted`.
    keys: Mutex<Keys>,
    is_assigning: SetOnce<()>,
    is_ready_to_assign: SetOnce<()>,
}

/// The progress of the requests to one control node.
#[derive(Default)]
struct Host {
    /// The round of the request in flight.
    asked: Option<u64>,
    answered: u64,
    is_silent: bool,
}

#[derive(Default)]
struct Keys {
    /// The workers that no control node lists, but that have neither left nor been lost, each with the time of its
    /// disappearance.
    in_transit: SortedMap<NodeId, (Worker, Instant)>,
    /// The eligible workers for the latest requirements.
    assignees: Vec<(Requirements, Assignees)>,
}

impl WorkerList {
    pub(crate) fn start(
        cx: &mut ControlContext,
        missing: Arc<MissingTable>,
        objects: Option<Box<dyn ObjectStore>>,
    ) {
        let list = Self(Arc::new(Inner {
            service: cx.control.service.clone(),
            spawn: cx.node.spawn.clone(),
            view: cx.control.membership.view(),
            locations: cx.control.locations.clone(),
            missing,
            objects,
            requested: watch::Sender::new(0),
            completed: watch::Sender::new(0),
            hosted: SharedWorkforce::new(Workforce::new(Nodes::default(), 0)),
            keys: Mutex::default(),
            is_assigning: SetOnce::new(),
            is_ready_to_assign: SetOnce::new(),
        }));
        cx.spawn(list.clone().fetch_changes());
        cx.spawn(list.clone().follow(cx.control.subscribe_forgotten()));
        cx.add(list);
    }

    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.0.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current workers, with what the placement of a task of `class` must know about them.
    pub(crate) async fn list(
        &self,
        class: &ClassId,
        requirements: &Requirements,
        preferences: &Preferences,
    ) -> Listing {
        self.refresh().await;
        let mut workforce = self.0.hosted.clone();
        let is_complete = {
            let view = self.0.view.borrow().clone();
            !workforce.lock().silent().iter().any(|control| view.is_alive(control))
        };

        let mut near = None;
        if let Some(object) = requirements.object() {
            let location = ObjectLocation::locate(self.0.objects.as_deref(), object).await;
            workforce = workforce.detach();
            workforce.lock().note_object_location(&location);
            near = Some(location);
        }
        if !preferences.spreads().is_empty() {
            let tasks = self.0.service.tasks().await;
            workforce = workforce.detach();
            workforce.lock().count(&tasks, class);
        }
        Listing { workforce, near, is_complete }
    }

    fn request_round(&self) -> u64 {
        let mut round = 0;
        self.0.requested.send_modify(|requested| {
            *requested += 1;
            round = *requested;
        });
        round
    }

    /// Waits for a round that begins after this call, or until the node has stopped.
    async fn refresh(&self) {
        let round = self.request_round();
        let mut completed = self.0.completed.subscribe();
        tokio::select! {
            biased;
            _ = completed.wait_for(|completed| *completed >= round) => {}
            () = self.0.spawn.stopped() => *self.0.hosted.lock() = Workforce::new(Nodes::default(), 0),
        }
    }

    /// Serves the requested rounds until the node stops. A silent control node does not delay the changes from the others.
    async fn fetch_changes(self) {
        let mut requested = self.0.requested.subscribe();
        let mut feed = WorkerFeed::default();
        let mut hosts: SortedMap<NodeId, Host> = SortedMap::new();
        let mut requests = FuturesUnordered::new();
        let mut reply: Option<HostReply> = None;

        loop {
            let round = *requested.borrow_and_update();
            let mut refreshed = Refreshed::default();
            if let Some(reply) = reply.take() {
                let host = hosts.entry(reply.control.clone()).or_default();
                feed.apply(reply, &mut refreshed);
                host.is_silent = !refreshed.silent.is_empty();
                // One timeout is enough for all callers that are waiting.
                host.answered = match host.asked.take() {
                    Some(asked) if !host.is_silent => asked,
                    _ => round,
                };
            }

            let controls = feed.retain_hosts(&self.0.service, &mut refreshed);
            hosts.retain(|control, host| controls.contains(control) || host.asked.is_some());

            let mut completed = round;
            refreshed.silent.clear();
            for control in controls {
                let host = hosts.entry(control.clone()).or_default();
                if host.asked.is_none() && host.answered < round {
                    host.asked = Some(round);
                    requests.push(feed.request(&self.0.service, &control));
                }
                completed = completed.min(host.answered);
                refreshed.silent.extend(host.is_silent.then_some(control));
            }

            let is_completed = completed > *self.0.completed.borrow();
            self.apply(&feed, refreshed, is_completed);
            if is_completed {
                self.0.completed.send_replace(completed);
            }

            tokio::select! {
                biased;
                Some(next) = requests.next() => reply = Some(next),
                _ = requested.changed() => {}
            }
        }
    }

    fn apply(&self, feed: &WorkerFeed, Refreshed { mut changed, silent }: Refreshed, is_completed: bool) {
        let now = Instant::now();
        let mut keys = self.keys();
        let mut hosted = self.0.hosted.lock();
        hosted.set_silent(silent);
        // The owners' counts replace those of the callers.
        if is_completed {
            changed.extend(hosted.take_counted());
        }

        let mut affects_keys = false;
        for name in changed {
            let summary = feed.get(&name);
            let before = hosted.set(&name, summary.clone());
            let before = before.map(|worker| (worker, now)).or_else(|| keys.in_transit.remove(&name));
            match (before, summary) {
                (Some((before, _)), Some(after)) => {
                    affects_keys |= !is_equally_eligible(before.summary(), &after)
                }
                (Some(before), None) => _ = keys.in_transit.insert(name, before),
                (None, after) => affects_keys |= after.is_some(),
            }
        }

        let in_transit = keys.in_transit.len();
        keys.in_transit.retain(|name, (worker, since)| {
            now < *since + TRANSIT_MAX && !self.is_gone(name, worker.summary().generation)
        });
        if affects_keys || keys.in_transit.len() < in_transit {
            keys.assignees.clear();
        }
    }

    /// Returns whether a worker that no control node lists has left or has been lost.
    fn is_gone(&self, worker: &NodeId, generation: Generation) -> bool {
        // A control node's built-in worker dies with the node.
        let is_dead_control =
            self.0.view.borrow().member(worker).is_some_and(|node| !node.liveness.is_alive());
        is_dead_control
            || self.0.locations.location(worker).is_none()
            || self.0.missing.find(worker).is_some_and(|missing| missing.generation >= generation)
    }

    /// Returns the worker for a key. Only the first call, and one that finds no worker, waits for a refresh.
    pub(crate) async fn assign(&self, requirements: &Requirements, key: &[u8]) -> Option<NodeId> {
        if !self.0.is_ready_to_assign.initialized() {
            // Another caller may have been first.
            let _ = self.0.is_assigning.set(());
            self.0.is_ready_to_assign.wait().await;
        }

        if let Some(worker) = self.assign_now(requirements, key) {
            return Some(worker);
        }
        self.refresh().await;
        self.assign_now(requirements, key)
    }

    fn assign_now(&self, requirements: &Requirements, key: &[u8]) -> Option<NodeId> {
        let mut keys = self.keys();
        if let Some((_, assignees)) = keys.assignees.iter().find(|(known, _)| known == requirements) {
            return assignees.assign(key).cloned();
        }

        let hosted = self.0.hosted.lock();
        let assignees = Assignees::new(
            requirements,
            hosted.views().chain(keys.in_transit.values().map(|(worker, _)| worker.view())),
        );
        let worker = assignees.assign(key).cloned();

        if keys.assignees.len() >= ASSIGNEES_MAX {
            keys.assignees.remove(0);
        }
        keys.assignees.push((requirements.clone(), assignees));
        worker
    }

    /// Keeps the list current, from the first assignment until the node stops.
    async fn follow(self, forgotten: broadcast::Receiver<NodeId>) {
        self.0.is_assigning.wait().await;
        let mut forgotten = forgotten.resubscribe();

        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        self.refresh().await;
        while self.lacks_workers_in_failover() && Instant::now() < deadline {
            sleep(REFRESH_INTERVAL / 4).await;
            self.refresh().await;
        }
        let _ = self.0.is_ready_to_assign.set(());

        loop {
            sleep(REFRESH_INTERVAL).await;
            self.request_round();

            // A forgotten worker is no longer listed as missing.
            while let Ok(worker) = forgotten.try_recv() {
                let mut keys = self.keys();
                if keys.in_transit.remove(&worker).is_some() {
                    keys.assignees.clear();
                }
            }
        }
    }

    /// Returns whether the list lacks a worker whose owner is down or silent, and that may yet find another one.
    fn lacks_workers_in_failover(&self) -> bool {
        let keys = self.keys();
        let hosted = self.0.hosted.lock();
        let known: SortedSet<&NodeId> =
            hosted.views().map(|view| view.node).chain(keys.in_transit.keys()).collect();

        let view = self.0.view.borrow().clone();
        let mut hosts = self.0.locations.boots();
        hosts.retain(|host| hosted.silent().contains(&host.node) || !view.is_alive(&host.node));

        let mut workers = hosts.iter().flat_map(|host| self.0.locations.hosted_by(host));
        workers.any(|(worker, generation, _)| !known.contains(&worker) && !self.is_gone(&worker, generation))
    }
}

/// Returns whether two summaries of a worker meet the same requirements for a key.
fn is_equally_eligible(before: &NodeSummary, after: &NodeSummary) -> bool {
    before.status == after.status && before.labels == after.labels && before.classes == after.classes
}
