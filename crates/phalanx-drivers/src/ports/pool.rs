//! The range of ports that a worker allocates, and the tasks that hold them.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::internal::{Admission, Extensions, NO_FREE_PORT};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{JobClass, TaskContext};
use tokio::net::TcpSocket;
use tokio::time::Instant;

use super::{AllocatedPort, PortError, PortRequest};

/// How long a freed port stays unused, so that a client with a stale address does not reach another service.
const QUARANTINE: Duration = Duration::from_secs(10);

/// The ports that a worker allocates to tasks. Clones share their state, so give one pool to all drivers.
///
/// The pool goes through its range in a cycle. It skips a port that another program has bound for TCP or UDP, or that
/// was freed in the last ten seconds. On Linux, it also skips the ports that other pools on the machine have allocated.
#[derive(Debug, Clone)]
pub struct PortPool(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    range: RangeInclusive<u16>,
    /// The port at which the next search starts.
    next: u16,
    tasks: SortedMap<TaskId, Vec<AllocatedPort>>,
    /// The allocated ports, each with its [lock].
    allocated: SortedMap<u16, Option<UnixDatagram>>,
    /// The freed ports, each with the end of its quarantine.
    freed: SortedMap<u16, Instant>,
}

impl Default for PortPool {
    /// Creates a pool of the ports 20000 to 29999, which are below the ephemeral ports of common systems.
    fn default() -> Self {
        Self::new(20_000..=29_999)
    }
}

impl PortPool {
    /// Creates a pool of the ports in `range`.
    #[must_use]
    pub fn new(range: RangeInclusive<u16>) -> Self {
        let range = *range.start().max(&1)..=*range.end();
        // A restarted worker starts elsewhere in the range, and so avoids the ports that it has just freed.
        let offset = std::process::id().wrapping_mul(0x9e37_79b9) as usize % range.len().max(1);
        let next = range.clone().nth(offset).unwrap_or(*range.start());
        let (tasks, allocated, freed) = Default::default();
        Self(Arc::new(Mutex::new(State { range, next, tasks, allocated, freed })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allocates all requested ports, or none.
    fn allocate(&self, task: &TaskId, requests: Vec<PortRequest>) -> Result<(), String> {
        let (state, now) = (&mut *self.state(), Instant::now());
        state.freed.retain(|_, until| *until > now);
        let (first, last) = (*state.range.start(), *state.range.end());
        let cycle = (state.next..=last).chain(first..state.next);
        let unused =
            cycle.filter(|port| !state.allocated.contains_key(port) && !state.freed.contains_key(port));
        let free =
            unused.filter_map(|port| Some((port, lock(port).ok()?))).filter(|(port, _)| is_unbound(*port));
        let found: Vec<_> = free.take(requests.len()).collect();
        if found.len() < requests.len() {
            return Err(format!("the worker has {NO_FREE_PORT} left in its range {first}-{last}"));
        }
        let mut ports = Vec::new();
        for (PortRequest { name, container_port }, (host, lock)) in requests.into_iter().zip(found) {
            state.next = if host == last { first } else { host + 1 };
            state.allocated.insert(host, lock);
            ports.push(AllocatedPort { name, host, inner: container_port.unwrap_or(host) });
        }
        state.tasks.insert(task.clone(), ports);
        Ok(())
    }

    /// Reserves the ports of a program that outlived the previous worker process, even outside the range.
    #[cfg(all(feature = "process", target_os = "linux"))]
    pub(crate) fn restore(&self, task: &TaskId, ports: Vec<AllocatedPort>) {
        let mut state = self.state();
        state.allocated.extend(ports.iter().map(|port| (port.host, lock(port.host).ok().flatten())));
        state.tasks.insert(task.clone(), ports);
    }

    /// Returns the ports of a task that has requested at least `count`.
    pub(crate) fn ports_of(&self, task: &TaskId, count: usize) -> Result<Vec<AllocatedPort>, PortError> {
        let ports = self.state().tasks.get(task).cloned().unwrap_or_default();
        if ports.len() < count { Err(PortError::Unallocated) } else { Ok(ports) }
    }

    /// Reports a started task's ports to the worker, which publishes them once the task is healthy.
    pub(crate) async fn report<C: JobClass>(&self, cx: &TaskContext<C>, is_checked: bool) {
        if let Ok(ports) = self.ports_of(cx.id(), 1) {
            cx.note_ports(ports.into_iter().map(|port| (port.name, port.host)).collect(), is_checked).await;
        }
    }

    fn release(&self, task: &TaskId) {
        let mut state = self.state();
        for port in state.tasks.remove(task).unwrap_or_default() {
            state.allocated.remove(&port.host);
            state.freed.insert(port.host, Instant::now() + QUARANTINE);
        }
    }
}

/// Keeps other workers on this machine from allocating a port before its task has bound it. The lock is an abstract
/// socket name, which belongs to the network namespace, as the port does, and ends with this process.
#[cfg(target_os = "linux")]
fn lock(port: u16) -> io::Result<Option<UnixDatagram>> {
    use std::os::linux::net::SocketAddrExt;

    let name = std::os::unix::net::SocketAddr::from_abstract_name(format!("phalanx/port/{port}"))?;
    match UnixDatagram::bind_addr(&name) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(error),
        // A sandbox may forbid such sockets, which must not make every port unavailable.
        bound => Ok(bound.ok()),
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the signature is that of the Linux function")]
fn lock(_: u16) -> io::Result<Option<UnixDatagram>> {
    Ok(None)
}

/// Returns whether a server could bind the port on every local address. The machine may lack IPv6.
fn is_unbound(port: u16) -> bool {
    let bind = |socket: io::Result<TcpSocket>, address: SocketAddr| {
        let socket = socket?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        UdpSocket::bind(address).map(drop)
    };
    bind(TcpSocket::new_v4(), (Ipv4Addr::UNSPECIFIED, port).into()).is_ok()
        && !bind(TcpSocket::new_v6(), (Ipv6Addr::UNSPECIFIED, port).into())
            .is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// Allocates the ports of one driver's tasks when the worker admits them.
#[derive(Debug)]
pub(crate) struct PortAdmission {
    pub(crate) pool: PortPool,
    /// Decodes the requests of a start. Returns `None` for an invalid start, which the handler then rejects.
    pub(crate) requests: fn(&[u8], &Extensions) -> Option<Vec<PortRequest>>,
}

impl Admission for PortAdmission {
    fn admit(&self, task: &TaskId, body: &[u8], extensions: &Extensions) -> Result<(), String> {
        let requests = (self.requests)(body, extensions).filter(|requests| !requests.is_empty());
        requests.map_or(Ok(()), |requests| self.pool.allocate(task, requests))
    }

    fn release(&self, task: &TaskId) {
        self.pool.release(task);
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::net::TcpListener;

    use phalanx_base::{Boot, Generation, NodeId};
    use phalanx_jobs::wire::CallId;

    use super::*;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        TaskId(CallId { caller, sequence })
    }

    fn allocate(pool: &PortPool, sequence: u64) -> Option<u16> {
        pool.allocate(&task(sequence), vec!["http".parse().unwrap()]).ok()?;
        Some(pool.ports_of(&task(sequence), 1).unwrap()[0].host)
    }

    #[test]
    fn a_bound_port_is_skipped() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(allocate(&PortPool::new(port..=port), 1), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_has_one_holder_and_is_not_reused_at_once() {
        let pool = PortPool::new(19_100..=19_199);
        let port = allocate(&pool, 1).unwrap();
        assert_eq!(allocate(&PortPool::new(port..=port), 2), None, "another pool has allocated it");
        {
            let mut state = pool.state();
            (state.range, state.next) = (port..=port, port);
        }
        assert_eq!(allocate(&pool, 2), None);
        pool.release(&task(1));
        assert_eq!(allocate(&pool, 2), None);
        assert_eq!(pool.state().freed[&port], Instant::now() + QUARANTINE);
        tokio::time::advance(QUARANTINE).await;
        assert_eq!(pool.allocate(&task(3), Vec::new()), Ok(()));
        assert!(pool.state().freed.is_empty() && pool.state().allocated.is_empty());
    }
}
