//! Dials the workers that the application has connected explicitly again after they are lost. Such a worker may know
//! no control node after a restart.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Address, NodeId, Spawn};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::sleep;

use super::node::Node;

/// How often a control node checks that such a worker has an owner. This is also the first backoff between dials.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The addresses that are dialled again, each with the name of the worker that last answered there.
#[derive(Default)]
pub(crate) struct ConnectedWorkers(Mutex<Vec<(Address, NodeId)>>);

impl ConnectedWorkers {
    fn lock(&self) -> MutexGuard<'_, Vec<(Address, NodeId)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the address is new.
    fn insert(&self, address: &Address, worker: NodeId) -> bool {
        let is_new = self.remove(address).is_none();
        self.lock().push((address.clone(), worker));
        is_new
    }

    fn remove(&self, address: &Address) -> Option<NodeId> {
        self.lock().extract_if(.., |(known, _)| known == address).next().map(|(_, worker)| worker)
    }

    fn worker_at(&self, address: &Address) -> Option<NodeId> {
        self.lock().iter().find(|(known, _)| known == address).map(|(_, worker)| worker.clone())
    }
}

impl Node {
    /// Makes a control node dial `address` again whenever `peer` has no owner, until that worker is forgotten.
    pub(super) fn keep_connected(self: &Arc<Self>, address: &Address, peer: NodeId) {
        let Some(control) = &self.control else { return };
        if !control.connected_workers.insert(address, peer) {
            return;
        }

        let node = self.clone();
        let address = address.clone();
        let mut forgotten = control.subscribe_forgotten();
        self.spawn.spawn(Box::pin(async move {
            let control = node.control();
            let is_forgotten = async {
                loop {
                    match forgotten.recv().await {
                        Ok(worker)
                            if control.connected_workers.worker_at(&address).as_ref() == Some(&worker) =>
                        {
                            return;
                        }
                        Ok(_) | Err(RecvError::Lagged(_)) => {}
                        Err(RecvError::Closed) => return,
                    }
                }
            };

            tokio::select! {
                biased;
                () = control.signals.withdraw.cancelled() => {}
                () = is_forgotten => {}
                () = node.redial(&address) => {}
            }
            control.connected_workers.remove(&address);
        }));
    }

    /// Dials `address` whenever its worker has no owner. Returns if the node there is a control node, which the mesh dials.
    async fn redial(self: &Arc<Self>, address: &Address) {
        let control = self.control();
        let mut backoff = CHECK_INTERVAL;
        loop {
            sleep(backoff).await;
            let Some(worker) = control.connected_workers.worker_at(address) else { return };
            if control.membership.view().borrow().member(&worker).is_some() {
                return;
            }

            let is_linked = self.links.lock().has(&worker);
            if is_linked || control.service.host_of(&worker).await.is_ok() {
                backoff = CHECK_INTERVAL;
                continue;
            }

            match self.dial_address(address).await {
                // A worker without a configured name has a new one after each restart.
                Ok(peer) => _ = control.connected_workers.insert(address, peer),
                Err(error) => tracing::debug!(%address, %worker, %error, "cannot dial a lost worker"),
            }
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }
}
