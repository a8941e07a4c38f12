//! A client and a server under test, each in its own process.

use std::fmt;

use super::{Cluster, erlang, nats};
use crate::Failure;
use crate::helper::{ExternalServer, Helper};
use crate::order::{Measurement, Order};

/// A system under test: a Phalanx configuration or a baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A Phalanx control node and worker.
    Ours,
    /// Phalanx without TCP, so that all traffic uses QUIC.
    OursOverUdp,
    /// Phalanx, with the calls made from the application's own async runtime instead of the node's.
    OursElsewhere,
    /// Phalanx with a request handler that waits for another async task.
    OursDelegating,
    /// TCP with one connection per caller.
    Tcp,
    /// TLS over TCP with one connection per caller.
    Tls,
    /// QUIC with all requests on one stream.
    Quinn,
    /// QUIC with one stream per request.
    QuinnStreams,
    /// gRPC over TLS.
    Tonic,
    /// NATS, with its server between the client and the responder.
    Nats,
    /// `erpc:call` between two Erlang nodes.
    Erpc,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ours | Self::OursOverUdp | Self::OursDelegating => "ours",
            Self::OursElsewhere => "elsewhere",
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Quinn => "quinn",
            Self::QuinnStreams => "quinn-streams",
            Self::Tonic => "tonic",
            Self::Nats => "nats",
            Self::Erpc => "erpc",
        })
    }
}

/// The running client and server of one system under test.
pub(crate) struct Pair {
    /// The process that sends requests.
    client: Helper,
    /// The process that responds to requests.
    server: Helper,
    /// An extra process that the benchmarked system needs besides its client and server: the NATS server or
    /// Erlang's port mapper.
    _auxiliary: Option<ExternalServer>,
}

impl Pair {
    /// Starts the client and the server, and waits until both are ready.
    pub(crate) fn start(peer: Peer) -> Result<Self, Failure> {
        let start_roles = |server: &str, client: &str| -> Result<Self, Failure> {
            let server = Helper::role(server, &[])?;
            let client = Helper::role(client, &[&server.greeting])?;
            Ok(Self::new(client, server, None))
        };
        match peer {
            Peer::Ours => Cluster::start(1, None).map(Cluster::into_pair),
            Peer::OursOverUdp => Cluster::start_as("control-over-udp", 1, None).map(Cluster::into_pair),
            Peer::OursElsewhere => Cluster::start_as("control-elsewhere", 1, None).map(Cluster::into_pair),
            Peer::OursDelegating => Cluster::start_as("control-passing", 1, None).map(Cluster::into_pair),
            Peer::Tcp => start_roles("tcp-server", "tcp-client"),
            Peer::Tls => start_roles("tls-server", "tls-client"),
            Peer::Quinn => start_roles("quinn-server", "quinn-frames-client"),
            Peer::QuinnStreams => start_roles("quinn-server", "quinn-streams-client"),
            Peer::Tonic => start_roles("tonic-server", "tonic-client"),
            Peer::Nats => nats::start(),
            Peer::Erpc => erlang::start(),
        }
    }

    pub(super) fn new(client: Helper, server: Helper, auxiliary: Option<ExternalServer>) -> Self {
        Self { client, server, _auxiliary: auxiliary }
    }

    /// Runs an order in the client. The reported CPU time includes the client and the server.
    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        let before_us = self.cpu_us();
        let figures = self.client.execute(order)?;
        Ok(Measurement { cpu_us: self.cpu_us() - before_us, ..figures })
    }

    fn cpu_us(&self) -> f64 {
        self.client.cpu_us() + self.server.cpu_us()
    }
}
