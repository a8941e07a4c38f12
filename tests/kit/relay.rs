//! A UDP relay that simulates a faulty network. It can drop the traffic of chosen peers and delay datagrams.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The maximum size of a UDP datagram.
const DATAGRAM_BYTES_MAX: usize = 1 << 16;

#[derive(Default)]
struct State {
    /// The node's current address, or `None` before it has started.
    target: Option<SocketAddr>,
    cut: BTreeSet<SocketAddr>,
    /// The delay before each datagram from the node. Delays add up, because datagrams are forwarded one at a
    /// time.
    delay: Duration,
}

/// A relay through which all peers reach one node. Its address stays the same when the node restarts.
pub struct Relay {
    /// The address at which peers reach the node.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    forwarder: JoinHandle<()>,
}

impl Relay {
    /// Starts a relay that has no target yet.
    pub async fn start() -> Self {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let state = Arc::new(Mutex::new(State::default()));
        let forwarder = tokio::spawn(forward(socket.clone(), state.clone()));
        Self { address: socket.local_addr().unwrap(), state, forwarder }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Sets the node's address, to which datagrams are forwarded.
    pub fn set_target(&self, target: SocketAddr) {
        self.state().target = Some(target);
    }

    /// Drops all datagrams from and to the peer at `other`.
    pub fn cut(&self, other: SocketAddr) {
        self.state().cut.insert(other);
    }

    /// Forwards the node's datagrams one at a time, each after `delay`.
    pub fn slow_down(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// Restores the traffic of all peers that the relay has cut off.
    pub fn heal(&self) {
        self.state().cut.clear();
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.forwarder.abort();
    }
}

/// Forwards datagrams to the node. Each peer gets its own outgoing socket, as behind a NAT.
async fn forward(socket: Arc<UdpSocket>, state: Arc<Mutex<State>>) {
    let mut onward: BTreeMap<(SocketAddr, SocketAddr), (Arc<UdpSocket>, ReplyTask)> = BTreeMap::new();
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        // An ICMP error from a peer that has gone must not affect the others.
        let Ok((bytes, from)) = socket.recv_from(&mut datagram).await else { continue };
        let target = {
            let state = state.lock().unwrap();
            state.target.filter(|_| !state.cut.contains(&from))
        };
        let Some(target) = target else { continue };
        let entry = match onward.entry((from, target)) {
            std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
            std::collections::btree_map::Entry::Vacant(entry) => {
                let out = UdpSocket::bind("127.0.0.1:0").await.unwrap();
                out.connect(target).await.unwrap();
                let out = Arc::new(out);
                let back = forward_replies(out.clone(), socket.clone(), from, state.clone());
                entry.insert((out, ReplyTask(tokio::spawn(back))))
            }
        };
        let _ = entry.0.send(&datagram[..bytes]).await;
    }
}

struct ReplyTask(JoinHandle<()>);

impl Drop for ReplyTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn forward_replies(
    from: Arc<UdpSocket>,
    to: Arc<UdpSocket>,
    address: SocketAddr,
    state: Arc<Mutex<State>>,
) {
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok(bytes) = from.recv(&mut datagram).await else {
            // The node is not listening at the moment.
            tokio::task::yield_now().await;
            continue;
        };
        let delay = state.lock().unwrap().delay;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        if !state.lock().unwrap().cut.contains(&address) {
            let _ = to.send_to(&datagram[..bytes], address).await;
        }
    }
}
