//! Tests of lookups during a failover.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use phalanx_base::{Boot, RosterVersion, Spawn, Work};

use super::*;
use crate::Operations;
use crate::attempts::{Attempts, CallOptions};
use crate::codec::class_id;
use crate::driver::control::ControlConfig;
use crate::driver::now;
use crate::outcome::Outcome;
use crate::ownership::{Acting, Directory, Owners};
use crate::wire::Verb;

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// A cluster in which every lookup fails, and the worker moves during the first.
#[derive(Default)]
struct Cluster {
    lookups: AtomicUsize,
}

impl Directory for Cluster {
    fn location(&self, _: &NodeId) -> Option<NodeId> {
        Some(id(if self.lookups.load(Ordering::Relaxed) == 0 { "old" } else { "new" }))
    }
}

impl Owners for Cluster {
    fn acting(&self, _: &NodeId) -> Option<Acting> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        None
    }

    fn is_me(&self, _: &NodeId) -> bool {
        false
    }

    fn is_down(&self, _: &NodeId) -> bool {
        true
    }

    fn controls(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn roster(&self) -> RosterVersion {
        RosterVersion::default()
    }
}

impl Spawn for Cluster {
    fn spawn(&self, work: Work) {
        drop(tokio::spawn(work));
    }

    fn spawn_user(&self, _: Work) {}

    fn spawn_blocking(&self, _: Box<dyn FnOnce() + Send>) {}
}

fn start() -> (Arc<Cluster>, ControlService) {
    let cluster = Arc::new(Cluster::default());
    let service = ControlService::start(ControlConfig {
        boot: Boot { node: id("caller"), generation: Generation::from_u64(1) },
        config: Default::default(),
        shards: 1,
        handlers: Default::default(),
        owners: cluster.clone(),
        directory: cluster.clone(),
        spawn: cluster.clone(),
    });
    (cluster, service)
}

#[tokio::test(start_paused = true)]
async fn thousands_of_waiting_calls_rarely_look_up_their_workers_and_still_time_out() {
    let (cluster, service) = start();
    let options = CallOptions::default();
    let begin = now();
    let verb = Verb::Request { class: class_id::<Operations>(), body: Default::default() };
    let call =
        async |_| service.call_in(&id("w"), &verb, None, &mut Attempts::new(begin, &options, false)).await;
    let results = join_all((0..2_000).map(call)).await;
    assert!(results.iter().all(|result| result.outcome == Outcome::NotExecuted(Reason::NotHosted)));
    assert_eq!((now() - begin).as_secs(), options.patience.as_secs());
    // A call that waits alone makes nine lookups.
    assert!(cluster.lookups.load(Ordering::Relaxed) < 3 * results.len());
}

#[tokio::test(start_paused = true)]
async fn failed_lookup_is_repeated_if_the_worker_has_moved_meanwhile() {
    let (cluster, service) = start();
    assert_eq!(service.locate_by(now() + LOCATE_TIMEOUT, &id("w"), None).await, Err(Reason::NotHosted));
    assert_eq!(cluster.lookups.load(Ordering::Relaxed), 2);
}
