//! A node's pipes to the control nodes to which it is linked.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn};
use phalanx_node::internal::{Node, SharedLinks, open_service_stream};
use tokio::time::{Instant, timeout};

use super::protocol::STREAM_NAME;
use crate::store::pipe::Pipe;
use crate::store::transfer::Direction;

/// The least time between two attempts to open a pipe, and the time limit of each.
const OPEN_INTERVAL: Duration = Duration::from_secs(5);

struct Slot {
    opened_at: Instant,
    /// Empty while the stream is being opened, and if that has failed.
    pipe: Arc<OnceLock<Pipe>>,
}

impl Slot {
    fn open_pipe(&self) -> Option<&Pipe> {
        self.pipe.get().filter(|pipe| !pipe.is_closed())
    }
}

pub(in crate::store) struct Pipes {
    spawn: Arc<dyn Spawn>,
    links: OnceLock<SharedLinks>,
    slots: Mutex<SortedMap<(NodeId, Direction), Slot>>,
}

impl Pipes {
    pub(in crate::store) fn new(spawn: Arc<dyn Spawn>) -> Self {
        Self { spawn, links: OnceLock::new(), slots: Mutex::default() }
    }

    pub(in crate::store) fn attach(&self, node: &Node) {
        self.links.get_or_init(|| node.links.clone());
    }

    /// Returns the pipe to `node` if it is open. Otherwise starts to open it, for later requests.
    pub(in crate::store) fn get(&self, node: &NodeId, direction: Direction) -> Option<Pipe> {
        let key = (node.clone(), direction);
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pipe) = slots.get(&key).and_then(Slot::open_pipe) {
            return Some(pipe.clone());
        }

        slots.retain(|_, slot| slot.open_pipe().is_some() || slot.opened_at.elapsed() < OPEN_INTERVAL);
        if slots.contains_key(&key) {
            return None;
        }

        let link = self.links.get()?.lock().get(node)?.clone();
        let opening = open_service_stream(link, STREAM_NAME)?;
        let slot = Arc::new(OnceLock::new());
        slots.insert(key, Slot { opened_at: Instant::now(), pipe: slot.clone() });
        self.spawn.spawn_bulk(Box::pin(async move {
            let Ok(Ok(stream)) = timeout(OPEN_INTERVAL, opening).await else { return };
            let (pipe, driver) = Pipe::new(stream);
            slot.get_or_init(|| pipe);
            drop(slot);
            driver.await;
        }));
        None
    }
}
