//! Admission control for incoming connections: the running handshakes and the diallers queued for a handshake
//! slot.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::Incoming;
use tokio::time::{Instant, sleep_until};

use super::inside::Inside;
use super::source::Source;
use super::waiting::{Turn, Waiting};
use crate::network::ByteStream;
use crate::prove::Prover;
use crate::quic::settings::WAITING_MAX;
use crate::tcp::TcpSide;

/// The maximum number of TCP connections queued for a handshake slot. Each uses a file descriptor. On
/// overflow, a connection from the source with the most is closed.
const TCP_WAITING_MAX: usize = 256;

/// How long a source waits for its first handshake slot before it evicts a handshake of a source that holds
/// more than half of all slots. Slots are freed sooner than this unless stalling peers hold them.
const PATIENCE: Duration = Duration::from_millis(500);

/// The running and queued handshakes of incoming connections.
pub(super) struct Entrance {
    pub(super) inside: Inside,
    /// QUIC connections that wait for a handshake slot. While slots are scarce, they must pass address
    /// validation first.
    pub(super) over_quic: Waiting<Incoming>,
    pub(super) over_tcp: Waiting<(Box<dyn ByteStream>, SocketAddr)>,
}

impl Default for Entrance {
    fn default() -> Self {
        Self {
            inside: Inside::default(),
            over_quic: Waiting::new(WAITING_MAX),
            over_tcp: Waiting::new(TCP_WAITING_MAX),
        }
    }
}

impl Entrance {
    /// Returns the number of running and queued handshakes.
    pub(super) fn len(&self) -> usize {
        self.inside.len() + self.over_quic.len() + self.over_tcp.len()
    }

    /// Drops all queued connections, which refuses them.
    pub(super) fn clear_waiting(&mut self) {
        self.over_quic.clear();
        self.over_tcp.clear();
    }

    /// Starts handshakes for queued connections while slots are free.
    pub(super) fn fill(&mut self, half_open_max: usize, prover: &Arc<Prover>, tcp: Option<&Arc<TcpSide>>) {
        while self.inside.len() < half_open_max {
            let turns = self.turns();
            let Some(turn) = turns.iter().flatten().min().copied() else { return };
            if turns[0] == Some(turn)
                && let Some(incoming) = self.over_quic.pop(turn.source)
            {
                self.inside.begin(turn.source, prover.clone().incoming(incoming));
            } else if let Some((io, remote)) = self.over_tcp.pop(turn.source)
                && let Some(tcp) = tcp
            {
                self.inside.begin(turn.source, prover.clone().incoming_tcp(tcp.clone(), io, remote));
            }
        }
    }

    /// Returns when to evict a handshake and from which source, if one source holds more than half of all
    /// slots while another waits for its first.
    pub(super) fn crowded_out(&self, half_open_max: usize) -> Option<(Instant, Source)> {
        let crowd = self.inside.source_of_more_than(half_open_max / 2)?;
        let first = self.turns().into_iter().flatten().min().filter(|turn| turn.inside == 0)?;
        Some((first.since + PATIENCE, crowd))
    }

    /// Returns the next candidates of the QUIC queue and the TCP queue, in that order.
    fn turns(&self) -> [Option<Turn>; 2] {
        let inside = |source| self.inside.of(source);
        [self.over_quic.next(inside), self.over_tcp.next(inside)]
    }
}

/// Sleeps until the given time and returns the source paired with it. Never completes if `time` is `None`.
pub(super) async fn at(time: Option<(Instant, Source)>) -> Source {
    match time {
        Some((time, source)) => {
            sleep_until(time).await;
            source
        }
        None => std::future::pending().await,
    }
}

pub(super) fn send_away(incoming: Incoming) {
    tracing::debug!(remote = %incoming.remote_address(), "refused a connection: too many handshakes are in progress");
    incoming.refuse();
}
