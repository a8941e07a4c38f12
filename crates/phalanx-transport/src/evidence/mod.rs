//! Early detection of dead peer processes, before the idle timeout expires.
//!
//! A host answers packets sent to a closed port with an ICMP port-unreachable message, which the sockets
//! report (see [`UdpSocket::unreachable`](crate::UdpSocket::unreachable)). Any host can forge such a message,
//! so it is only a *hint*: this end pings the peer at once, and the link is lost only if no ping is answered.
//! At worst, a forger causes one small packet per second, and the loss of a link that would otherwise have
//! survived a one-second outage.
//!
//! A dial to a closed port fails on the same hints, but only after the second one. The first may be forged or
//! may concern an earlier process on that port.

pub(crate) mod idle;
pub(crate) mod ping_request;
mod probe;
mod table;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::canonical::canonical;
use crate::quic::carrier::QuicCarrier;
use probe::{Probe, Step};
use table::{Key, Table};

/// The minimum time between two ICMP port-unreachable messages for them to fail a connection attempt. Genuine
/// messages answer the initial packet and its retransmission, which are 300 ms apart. Forged bursts and
/// duplicate replies are closer together.
const HINT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Tracks an endpoint's links and dials, and reacts to ICMP messages that report a peer's port as closed.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    table: Mutex<Table<Weak<QuicCarrier>, watch::Sender<DialStatus>>>,
    /// The number of dials being watched. While it is zero, incoming packets skip the table lock.
    dials: AtomicUsize,
}

/// The latest network feedback about a dialled address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialStatus {
    /// The host reported that the port is closed. This is also the initial value.
    Unreachable,
    /// A packet has arrived from the address.
    Answered,
}

impl Evidence {
    /// Locks the table. Poisoning is ignored because no code that holds the lock can panic during an update.
    fn table(&self) -> MutexGuard<'_, Table<Weak<QuicCarrier>, watch::Sender<DialStatus>>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a link, so that ICMP port-unreachable messages about its peer reach it for as long as it
    /// exists.
    pub(crate) fn watch(&self, carrier: &Arc<QuicCarrier>) {
        let address = carrier.remote();
        self.table().add_link(address, Arc::downgrade(carrier), |link| link.strong_count() > 0);
    }

    /// Returns the carriers of all QUIC links that still exist.
    pub(crate) fn carriers(&self) -> Vec<Arc<QuicCarrier>> {
        self.table().links().filter_map(Weak::upgrade).collect()
    }

    /// Returns whether the process at `address` was recently found dead.
    pub(crate) fn is_gone(&self, address: SocketAddr) -> bool {
        self.table().is_gone(Instant::now(), canonical(address))
    }

    /// Watches a dial to `address` for ICMP port-unreachable messages and for answers, until the returned
    /// value is dropped.
    pub(crate) fn watch_dial(self: &Arc<Self>, address: SocketAddr) -> DialWatch {
        let (sender, status) = watch::channel(DialStatus::Unreachable);
        self.dials.fetch_add(1, Ordering::Relaxed);
        let key = self.table().add_dial(canonical(address), sender);
        DialWatch { evidence: self.clone(), key, status }
    }

    /// Notifies every dial in progress to `address` that a packet has arrived from that address.
    pub(crate) fn packet_received(&self, address: SocketAddr) {
        if self.dials.load(Ordering::Relaxed) > 0 {
            for dial in self.table().dials(canonical(address)) {
                dial.send_if_modified(|status| {
                    std::mem::replace(status, DialStatus::Answered) != DialStatus::Answered
                });
            }
        }
    }

    /// Handles an ICMP report that the port at `address` is closed. Must be called within a tokio runtime.
    pub(crate) fn hint(self: &Arc<Self>, address: SocketAddr) {
        let address = canonical(address);
        let (hinted, probed) = {
            let mut table = self.table();
            for dial in table.dials(address) {
                dial.send_replace(DialStatus::Unreachable);
            }
            let hinted: Vec<_> = table.links_to(address).filter_map(Weak::upgrade).collect();
            (hinted, table.handle_hint(Instant::now(), address))
        };
        for link in hinted.iter() {
            link.record_hint();
        }
        for (key, link) in probed {
            tracing::debug!(remote = %address, "the peer's host reports that no process listens on its port; pinging the peer");
            tokio::spawn(run_probe(self.clone(), key, link));
        }
    }
}

/// Pings the peer of one link, after an ICMP message has suggested that its port is closed, until the peer
/// answers or is declared dead. Stops early if the link is closed or dropped, or if the peer has moved to
/// another address.
async fn run_probe(evidence: Arc<Evidence>, key: Key, link: Weak<QuicCarrier>) {
    let mut probe = None;
    let is_affected =
        |carrier: &Arc<QuicCarrier>| carrier.close_reason().is_none() && carrier.remote() == key.0;

    while let Some(carrier) = link.upgrade().filter(is_affected) {
        let now = Instant::now();
        let acknowledged = carrier.acknowledged();
        let probe = probe.get_or_insert_with(|| Probe::new(now, carrier.round_trip(), acknowledged));
        match probe.poll(now, acknowledged) {
            Step::Ping => carrier.ping(),
            Step::Wait(until) => {
                drop(carrier);
                sleep_until(until).await;
            }
            Step::Answered => break,
            Step::Gone => {
                tracing::debug!(remote = %key.0, "the peer answered no ping; the link is lost");
                // Record this first, so that a redial triggered by the link's loss fails immediately.
                evidence.table().handle_gone(now, key.0);
                carrier.process_gone();
            }
        }
    }

    evidence.table().handle_verdict(Instant::now(), key);
}

/// A watch on the network's feedback about one dialled address: ICMP port-unreachable messages, and packets
/// that arrive from the address.
pub(crate) struct DialWatch {
    evidence: Arc<Evidence>,
    key: Key,
    status: watch::Receiver<DialStatus>,
}

impl DialWatch {
    /// Completes when two ICMP port-unreachable messages have arrived at least [`HINT_INTERVAL_MIN`] apart.
    /// While it waits, it calls `on_answer` whenever the peer responds. The caller must not cancel this
    /// future.
    pub(crate) async fn unreachable(&mut self, on_answer: impl Fn()) {
        let mut first = None;
        // Fails only if the sender is dropped, and the table holds it for as long as this watch exists.
        while self.status.changed().await.is_ok() {
            if *self.status.borrow_and_update() == DialStatus::Answered {
                on_answer();
                continue;
            }
            let now = Instant::now();
            if now - *first.get_or_insert(now) >= HINT_INTERVAL_MIN {
                return;
            }
        }
    }
}

impl Drop for DialWatch {
    fn drop(&mut self) {
        self.evidence.table().remove_dial(self.key);
        self.evidence.dials.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
