//! The in-memory network of a simulation. The seed and the active faults determine how each datagram is
//! delayed or dropped.

mod condition;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use phalanx_transport::{Network, UdpSocket};
use tokio::sync::Notify;
use tokio::time::sleep_until;

pub(crate) use condition::Condition;
pub use condition::Effect;
use condition::plan_delivery;
use socket::{Port, SimSocket};

use crate::trace::Trace;
use crate::world::clock::Clock;

/// Maximum number of packets in flight. Further packets are dropped, as by a router with a full queue.
const IN_FLIGHT_MAX: usize = 65_536;

/// The contents of a packet in flight.
#[derive(Debug, Clone)]
enum Packet {
    Datagram(Bytes),
    /// An ICMP message that no process listens on this address.
    Unreachable(SocketAddr),
}

#[derive(Debug)]
struct InFlight {
    from: SocketAddr,
    to: SocketAddr,
    packet: Packet,
}

struct State {
    random: fastrand::Rng,
    ports: BTreeMap<SocketAddr, Arc<Port>>,
    /// The machines that are powered off. They do not even send ICMP messages.
    off: BTreeSet<IpAddr>,
    conditions: BTreeMap<u64, Condition>,
    in_flight: BTreeMap<(Duration, u64), InFlight>,
    sent: u64,
    bytes: u64,
}

/// The network of one simulation.
pub(crate) struct SimNetwork {
    state: Mutex<State>,
    clock: Clock,
    trace: Arc<Trace>,
    /// Wakes the delivery task when a new packet is due before all others in flight.
    earlier_packet: Notify,
}

impl SimNetwork {
    pub(crate) fn new(random: fastrand::Rng, clock: Clock, trace: Arc<Trace>) -> Arc<Self> {
        let state = State {
            random,
            ports: BTreeMap::new(),
            off: BTreeSet::new(),
            conditions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            bytes: 0,
        };
        Arc::new(Self { state: Mutex::new(state), clock, trace, earlier_packet: Notify::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a network condition until [`end`](Self::end) is called with the same number.
    pub(crate) fn begin(&self, number: u64, condition: Condition) {
        self.lock().conditions.insert(number, condition);
    }

    pub(crate) fn end(&self, number: u64) {
        self.lock().conditions.remove(&number);
    }

    /// Powers a machine on or off.
    pub(crate) fn set_power(&self, ip: IpAddr, on: bool) {
        let mut state = self.lock();
        if on {
            state.off.remove(&ip);
        } else {
            state.off.insert(ip);
        }
    }

    /// Closes all sockets of a machine whose process has died.
    pub(crate) fn unbind(&self, ip: IpAddr) {
        self.lock().ports.retain(|address, port| {
            let stays = address.ip() != ip;
            if !stays {
                port.close();
            }
            stays
        });
    }

    /// Returns the number of datagrams and the number of bytes sent so far.
    pub(crate) fn sent(&self) -> (u64, u64) {
        let state = self.lock();
        (state.sent, state.bytes)
    }

    fn send(&self, from: SocketAddr, to: SocketAddr, packet: &Packet) {
        let now = self.clock.elapsed();
        let mut state = self.lock();
        let state = &mut *state;
        let delivery = plan_delivery(state.conditions.values(), from.ip(), to.ip(), &mut state.random);
        if let Packet::Datagram(contents) = packet {
            let hash = blake3::hash(contents);
            let delay_us = delivery.delay.map_or(0, |delay| delay.as_micros());
            let length = contents.len();
            self.trace.add(now, format_args!("{from} {to} {length} {delay_us} {}", &hash.to_hex()[..12]));
            state.bytes += length as u64;
        }
        let first = state.in_flight.first_key_value().map(|(key, _)| *key);
        for delay in [delivery.delay, delivery.duplicate_delay].into_iter().flatten() {
            if state.in_flight.len() < IN_FLIGHT_MAX {
                state.sent += 1;
                let key = (now + delay, state.sent);
                state.in_flight.insert(key, InFlight { from, to, packet: packet.clone() });
            }
        }
        if state.in_flight.first_key_value().map(|(key, _)| *key) != first {
            self.earlier_packet.notify_one();
        }
    }

    /// Delivers each packet when it is due, for as long as the simulation runs.
    pub(crate) async fn deliver(self: Arc<Self>) {
        loop {
            let next = self.lock().in_flight.first_key_value().map(|(key, _)| *key);
            let Some((at, _)) = next else {
                self.earlier_packet.notified().await;
                continue;
            };
            if self.clock.elapsed() < at {
                tokio::select! {
                    biased;
                    () = self.earlier_packet.notified() => {}
                    () = sleep_until(self.clock.at(at)) => {}
                }
                continue;
            }
            let arrived = self.lock().in_flight.pop_first();
            if let Some((_, arrived)) = arrived {
                self.arrive(arrived);
            }
        }
    }

    fn arrive(&self, InFlight { from, to, packet }: InFlight) {
        let (port, off) = {
            let state = self.lock();
            (state.ports.get(&to).cloned(), state.off.contains(&to.ip()))
        };
        match (port, packet) {
            (_, _) if off => {}
            (Some(port), Packet::Datagram(contents)) => port.receive(from, contents),
            (Some(port), Packet::Unreachable(address)) => port.hint(address),
            // The process is dead but its machine is up, so the kernel replies with ICMP port unreachable.
            (None, Packet::Datagram(_)) => self.send(to, from, &Packet::Unreachable(to)),
            (None, Packet::Unreachable(_)) => {}
        }
    }
}

/// One machine's interface to the simulated network.
pub(crate) struct Interface {
    pub(crate) network: Arc<SimNetwork>,
    pub(crate) ip: IpAddr,
}

impl Network for Interface {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        if listen.ip() != self.ip && !listen.ip().is_unspecified() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let mut state = self.network.lock();
        let taken = |port: &u16| state.ports.contains_key(&SocketAddr::new(self.ip, *port));
        let port = match listen.port() {
            // Port 0 selects the first free port in the ephemeral range (RFC 6335).
            0 => (49_152..=u16::MAX).find(|port| !taken(port)).ok_or(io::ErrorKind::AddrInUse)?,
            port if taken(&port) => return Err(io::ErrorKind::AddrInUse.into()),
            port => port,
        };
        let local = SocketAddr::new(self.ip, port);
        let port = Arc::new(Port::default());
        state.ports.insert(local, port.clone());
        Ok(Arc::new(SimSocket { network: self.network.clone(), local, port }))
    }
}
