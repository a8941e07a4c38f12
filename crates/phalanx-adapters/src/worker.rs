//! The worker end of the job layer, which dials its caller.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::{Labels, Role};
use phalanx_jobs::wire::Standby;
use phalanx_jobs::{
    Accepted, Config, Dial, Dialled, FinderConfig, JobHandlers, NoObserver, Operation, Target,
    WorkerIdentity, WorkerService, WorkerSettings, accept,
};
use phalanx_transport::{CloseReason, DialError, Link};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::carrier::{carrier, stream};
use crate::node::{Node, Running, random};
use crate::settings::{Settings, StartError};

/// The capacity of the queue of links that wait to be served.
const NEW_LINKS_MAX: usize = 8;

/// A node that runs requests and tasks for a [`Caller`](crate::Caller).
///
/// The worker dials its seeds until one answers, and again whenever the link is lost. Its handlers run on the application's
/// tokio runtime. If this value is dropped, they are cancelled, and the caller sees a crash.
pub struct Worker {
    running: Running,
    service: WorkerService,
}

phalanx_base::opaque_debug!(Worker);

impl Worker {
    /// Starts a worker with the handlers in `jobs`. It connects in the background.
    ///
    /// # Errors
    /// Returns [`StartError`] if a setting is invalid, or the socket cannot be bound.
    pub fn start(settings: Settings, jobs: JobHandlers) -> Result<Self, StartError> {
        let seeds = settings.parse_seeds()?;
        if seeds.is_empty() {
            return Err(StartError::NoSeed);
        }

        let running = Running::bind(settings, Role::Worker)?;
        let node = running.0.clone();
        let (links, mut new_links) = mpsc::channel(NEW_LINKS_MAX);
        let identity = WorkerIdentity {
            boot: node.boot.clone(),
            role: Role::Worker,
            labels: Labels::default(),
            classes: jobs.names(),
        };
        let service = WorkerService::start(WorkerSettings {
            identity,
            config: Config::default(),
            jobs,
            spawn: node.tasks.clone(),
            observer: Arc::new(NoObserver),
            finder: Some((
                FinderConfig::default(),
                random(),
                Arc::new(Dialler { node: node.clone(), links }),
            )),
        });

        let worker = service.clone();
        running.0.spawn(async move {
            worker.discovered(seeds).await;
            while let Some(link) = new_links.recv().await {
                if node.adopt(&link) {
                    node.spawn(serve(link, node.clone(), worker.clone()));
                }
            }
        });
        Ok(Self { running, service })
    }

    /// Returns the service of `phalanx-jobs`, whose view shows the worker's status.
    #[must_use]
    pub fn service(&self) -> &WorkerService {
        &self.service
    }

    /// Waits until the worker has stopped because a later process has taken its name. Cancellation safe.
    pub async fn stopped(&self) {
        self.running.0.stopped().await;
    }

    /// Refuses new calls, finishes the requests, stops the tasks and delivers their last events, all within `limit`.
    pub async fn shutdown(self, limit: Duration) {
        let step = limit.min(Duration::from_secs(24 * 60 * 60)) / 3;
        let deadline = Instant::now() + 3 * step;
        self.service.finish_calls((Instant::now() + step).into_std()).await;

        let grace_ms = u64::try_from(step.as_millis()).unwrap_or(u64::MAX);
        self.service.operate(Operation::Stop { grace_ms }).await;
        let _ = timeout_at(deadline, self.service.view().wait_for(|view| view.tasks == 0)).await;

        self.service.finish_events(deadline.into_std()).await;
        self.service.leave().await;
        self.running.close().await;
    }
}

async fn serve(link: Link, node: Arc<Node>, worker: WorkerService) {
    let carrier = carrier(link.clone());
    worker.link_up(carrier.clone()).await;

    while let Ok((lane, sender, receiver)) = link.accept().await {
        let link = link.clone();
        let carrier = carrier.clone();
        let worker = worker.clone();
        let spawner = node.tasks.clone();
        node.spawn(async move {
            let accepted = accept(&carrier, lane, stream(sender, receiver), &worker, None, &*spawner).await;
            if matches!(accepted, Accepted::Refused) {
                link.close(CloseReason::Violation);
            }
        });
    }

    worker.link_lost(carrier.id()).await;
}

struct Dialler {
    node: Arc<Node>,
    links: mpsc::Sender<Link>,
}

impl Dial for Dialler {
    fn dial(&self, target: Target, _: watch::Sender<bool>) -> BoxFuture<'static, Dialled> {
        let node = self.node.clone();
        let links = self.links.clone();

        Box::pin(async move {
            for address in &target.addresses {
                match node.dial(address).await {
                    Ok(link) => return links.send(link).await.map_or(Dialled::Failed, |()| Dialled::Reached),
                    Err(DialError::Busy) => return Dialled::Busy,
                    Err(_) => {}
                }
            }
            Dialled::Failed
        })
    }

    fn last_owner(&self) -> Option<Standby> {
        None
    }

    fn keep_owner(&self, _: &Standby) {}
}
