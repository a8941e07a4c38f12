//! An endpoint's links over TCP, and the tasks that perform their I/O.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use phalanx_base::{Role, Spawn, Work};
use tokio::sync::watch;

use super::TcpCarrier;
use crate::config::EndpointConfig;
use crate::handshake::End;
use crate::mux::carrier::{MuxCarrier, Route};
use crate::mux::core::CoreConfig;
use crate::mux::driver;
use crate::mux::windows::BulkScale;
use crate::network::ByteStream;
use crate::traffic::StreamsMax;

/// The minimum number of entries at which the table is swept for dropped links.
const SWEEP_MIN: usize = 64;
/// The number of streams that each end may have open on a bulk connection, the same as a worker's limit over
/// QUIC. Opening another one waits.
const BULK_STREAMS_MAX: u16 = 256;

/// A shared handle to an endpoint's TCP links and their I/O tasks. Clones are cheap.
#[derive(Clone)]
pub(crate) struct TcpLinks(Arc<Inner>);

struct Inner {
    spawn: Arc<dyn Spawn>,
    config: EndpointConfig,
    table: Mutex<Table>,
    /// The number of running I/O tasks.
    running: watch::Sender<usize>,
}

/// Weak references to the TCP links. The size is bounded by the existing links.
#[derive(Default)]
struct Table {
    carriers: Vec<Weak<TcpCarrier>>,
    sweep_at: usize,
}

/// A guard that counts one I/O task as running until it is dropped.
struct Running(Arc<Inner>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.send_modify(|running| *running -= 1);
    }
}

impl TcpLinks {
    pub(crate) fn new(config: &EndpointConfig, spawn: Arc<dyn Spawn>) -> Self {
        Self(Arc::new(Inner {
            spawn,
            config: *config,
            table: Mutex::default(),
            running: watch::Sender::new(0),
        }))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep_alive_interval(&self, roles: (Role, Role)) -> Duration {
        match roles {
            (Role::Worker, _) | (_, Role::Worker) => self.0.config.worker_keep_alive_interval,
            _ => self.0.config.keep_alive_interval,
        }
    }

    /// Starts the multiplexer of a link on an authenticated connection and spawns its I/O task.
    pub(crate) fn begin(
        &self,
        io: Box<dyn ByteStream>,
        end: End,
        route: Route,
        (ours, theirs): (Role, Role),
        wire: u16,
    ) -> Arc<MuxCarrier> {
        let config = CoreConfig {
            streams_max: StreamsMax::between(ours, theirs, wire),
            idle_timeout: self.0.config.idle_timeout,
            keep_alive_interval: self.keep_alive_interval((ours, theirs)),
            bulk_scale: BulkScale::NONE,
        };
        let (carrier, work) = self.drive(io, end, route, config);
        self.0.spawn.spawn(work);
        carrier
    }

    /// Registers a link, so that it closes with the endpoint.
    pub(crate) fn add(&self, carrier: &Arc<TcpCarrier>) {
        let mut table = self.table();
        if table.carriers.len() >= table.sweep_at {
            table.carriers.retain(|carrier| carrier.strong_count() > 0);
            table.sweep_at = (2 * table.carriers.len()).max(SWEEP_MIN);
        }
        table.carriers.push(Arc::downgrade(carrier));
    }

    /// Starts the bulk connection of a link between nodes with these `roles`. That link is responsible for
    /// closing it.
    pub(crate) fn begin_bulk(
        &self,
        io: Box<dyn ByteStream>,
        end: End,
        route: Route,
        roles: (Role, Role),
        bulk_scale: BulkScale,
    ) -> Arc<MuxCarrier> {
        let config = CoreConfig {
            streams_max: StreamsMax { ours: BULK_STREAMS_MAX, theirs: BULK_STREAMS_MAX },
            idle_timeout: self.0.config.idle_timeout,
            // The link's interval, so that a proxy that keeps the idle link open also keeps this connection.
            keep_alive_interval: self.keep_alive_interval(roles),
            bulk_scale,
        };
        let (carrier, work) = self.drive(io, end, route, config);
        self.0.spawn.spawn_bulk(work);
        carrier
    }

    /// Creates the carrier and the I/O task for a connection. [`wait_idle`](Self::wait_idle) waits for the
    /// task.
    fn drive(
        &self,
        io: Box<dyn ByteStream>,
        end: End,
        route: Route,
        config: CoreConfig,
    ) -> (Arc<MuxCarrier>, Work) {
        let (carrier, work) = driver::begin(io, end, route, config);
        self.0.running.send_modify(|running| *running += 1);
        let running = Running(self.0.clone());
        let work = Box::pin(async move {
            let _running = running;
            work.await;
        });
        (carrier, work)
    }

    /// Returns the carriers of all TCP links that still exist.
    pub(crate) fn carriers(&self) -> Vec<Arc<TcpCarrier>> {
        self.table().carriers.iter().filter_map(Weak::upgrade).collect()
    }

    /// Waits until all I/O tasks have ended, which happens once each peer has received the close or timed
    /// out.
    pub(crate) async fn wait_idle(&self) {
        // Fails only if the sender is dropped, and `self` holds it.
        let _ = self.0.running.subscribe().wait_for(|running| *running == 0).await;
    }
}
