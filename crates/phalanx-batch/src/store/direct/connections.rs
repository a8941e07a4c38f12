//! The outgoing ticket connections of a worker or a client.
//!
//! Once a worker has been unreachable, no request waits for it. It is dialled in the background until it responds.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, FutureExt, select};
use phalanx_base::Spawn;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::ChunkHash;
use phalanx_node::internal::TicketDialler;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::frames::frames;
use super::lock;
use super::protocol::{Access, CONNECTION_LIFETIME, Host, RETRY_INTERVAL, Request, Target};
use crate::store::pipe::{Pipe, PipeError};
use crate::store::stragglers::Stragglers;
use crate::store::transfer::encode;

/// How long requests wait for the first TCP connection to a worker. If another worker is reachable, a busy link is
/// likelier than a firewall, so they also wait for one retransmission.
pub(super) const FIREWALL_WAIT: Duration = Duration::from_millis(300);
const RETRANSMISSION_WAIT: Duration = Duration::from_millis(1_200);

pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the outcome of a dial is remembered.
const MEMORY: Duration = Duration::from_secs(600);

pub(super) type MakeDialler = Box<dyn FnOnce() -> Option<TicketDialler> + Send>;

#[derive(Clone)]
enum Status {
    Dialling,
    /// The dial continues, but requests do not wait for it.
    Overdue,
    Open(Pipe),
}

/// A connection's worker and access, and whether its puts are forwarded. Such puts wait for plain ones, so the two
/// kinds would deadlock if they shared a window.
type Key = (Host, Access, bool);

pub(super) struct Connections {
    dialler: LazyLock<Option<TicketDialler>, MakeDialler>,
    pub(super) spawn: Arc<dyn Spawn>,
    pub(super) stragglers: Stragglers,
    open: Mutex<SortedMap<Key, (Instant, watch::Receiver<Status>)>>,
    /// Whether each worker was reachable, and when.
    outcomes: Mutex<SortedMap<Host, (bool, Instant)>>,
    /// When each worker was last late with a response.
    late: Mutex<SortedMap<Host, Instant>>,
}

impl Connections {
    pub(super) fn new(dialler: MakeDialler, spawn: Arc<dyn Spawn>) -> Arc<Self> {
        Arc::new(Self {
            dialler: LazyLock::new(dialler),
            spawn,
            stragglers: Stragglers::new(),
            open: Mutex::default(),
            outcomes: Mutex::default(),
            late: Mutex::default(),
        })
    }

    /// Returns whether a worker may be reachable. Dials it unless that is known, so that the waits for several overlap.
    pub(super) fn probe(self: &Arc<Self>, target: &Target, forwards: bool) -> bool {
        let is_reachable = self.is_reachable(target.host);
        if is_reachable != Some(true) {
            self.connect(target, forwards);
        }
        is_reachable != Some(false)
    }

    /// Returns a verified chunk.
    pub(super) async fn get(self: &Arc<Self>, target: &Target, hash: ChunkHash) -> Option<Bytes> {
        self.call(target, false, encode(&Request::Get(hash)))
            .await
            .filter(|chunk| blake3::hash(chunk) == hash)
    }

    /// Sends a request on any executor. Repeats it once, because the connection may just have expired.
    pub(super) async fn call(
        self: &Arc<Self>,
        target: &Target,
        forwards: bool,
        request: Bytes,
    ) -> Option<Bytes> {
        for _ in 0..2 {
            match self.pipe(target, forwards).await?.call(request.clone()).await {
                Ok(response) => return Some(response),
                Err(PipeError::Closed) => {}
                Err(PipeError::Stalled) => break,
            }
        }
        self.note(target.host, false);
        None
    }

    /// Continues the transfer to a chunk's last replica in the background, unless too many wait already.
    pub(super) fn finish_later(&self, chunk: &[u8], transfer: BoxFuture<'static, ()>) {
        if let Some(permit) = self.stragglers.admit(chunk) {
            self.spawn.spawn_bulk(transfer.map(|()| drop(permit)).boxed());
        }
    }

    /// Waits until a worker is late with its responses to reads, or cannot be dialled.
    pub(super) async fn until_late(self: &Arc<Self>, target: &Target) {
        let Some(pipe) = self.pipe(target, false).await else { return };
        pipe.until_late().await;

        let mut late = lock(&self.late);
        late.retain(|_, at| at.elapsed() < RETRY_INTERVAL);
        late.insert(target.host, Instant::now());
    }

    pub(super) fn was_late(&self, host: Host) -> bool {
        lock(&self.late).get(&host).is_some_and(|at| at.elapsed() < RETRY_INTERVAL)
    }

    async fn pipe(self: &Arc<Self>, target: &Target, forwards: bool) -> Option<Pipe> {
        let mut status = self.connect(target, forwards)?;
        match &*status.wait_for(|it| !matches!(it, Status::Dialling)).await.ok()? {
            Status::Open(pipe) => Some(pipe.clone()),
            Status::Dialling | Status::Overdue => None,
        }
    }

    fn is_reachable(&self, host: Host) -> Option<bool> {
        lock(&self.outcomes).get(&host).map(|(is_reachable, _)| *is_reachable)
    }

    fn note(&self, host: Host, is_reachable: bool) {
        let mut outcomes = lock(&self.outcomes);
        outcomes.retain(|_, (_, at)| at.elapsed() < MEMORY);
        outcomes.insert(host, (is_reachable, Instant::now()));
    }

    fn connect(self: &Arc<Self>, target: &Target, forwards: bool) -> Option<watch::Receiver<Status>> {
        let (key, mut open) = ((target.host, target.access, forwards), lock(&self.open));
        let is_usable = |(since, status): &(Instant, watch::Receiver<Status>)| {
            let is_closed = matches!(&*status.borrow(), Status::Open(pipe) if pipe.is_closed());
            since.elapsed() < CONNECTION_LIFETIME && status.has_changed().is_ok() && !is_closed
        };
        if let Some((_, status)) = open.get(&key).filter(|it| is_usable(it)) {
            return Some(status.clone());
        }
        let (sender, status) = watch::channel(match lock(&self.outcomes).get(&target.host) {
            Some((false, at)) if at.elapsed() < RETRY_INTERVAL => return None,
            Some((false, _)) => Status::Overdue,
            _ => Status::Dialling,
        });
        open.retain(|_, it| is_usable(it));
        open.insert(key, (Instant::now(), status.clone()));
        self.spawn.spawn_bulk(Box::pin(self.clone().run(target.clone(), sender)));
        Some(status)
    }

    async fn run(self: Arc<Self>, Target { host, ticket, .. }: Target, status: watch::Sender<Status>) {
        let (Some(dialler), is_connected) = (&*self.dialler, AtomicBool::new(false)) else { return };
        let dial = timeout(DIAL_TIMEOUT, dialler.dial(host.0, &ticket, || is_connected.store(true, Relaxed)));
        let give_up = async {
            sleep(FIREWALL_WAIT).await;
            if lock(&self.outcomes).values().any(|(is_reachable, _)| *is_reachable) {
                sleep(RETRANSMISSION_WAIT).await;
            }
            if !is_connected.load(Relaxed) && self.is_reachable(host) != Some(true) {
                self.note(host, false);
                status.send_replace(Status::Overdue);
            }
            std::future::pending().await
        };
        let dialled = tokio::select! {
            biased;
            dialled = dial => dialled.unwrap_or_else(|elapsed| Err(elapsed.into())),
            never = give_up => never,
        };
        self.note(host, dialled.is_ok());
        match dialled {
            Ok(io) => {
                let (pipe, driver) = Pipe::new(frames(io));
                status.send_replace(Status::Open(pipe));
                drop(self);
                // Once the connection is replaced, only its unanswered requests keep the pipe open.
                let release = async move { status.closed().await };
                if let Either::Right(((), driver)) = select(Box::pin(driver), Box::pin(release)).await {
                    driver.await;
                }
            }
            Err(error) => {
                tracing::debug!(address = %host.0, %error, "cannot connect to a worker to transfer files")
            }
        }
    }
}
