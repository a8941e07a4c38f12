//! A client and its servers under test, each in its own process.

use std::fmt;

use super::ours::spread::{self, Origin};
use super::{Cluster, erlang, nats};
use crate::Failure;
use crate::helper::{ExternalServer, Helper};
use crate::order::{Measurement, Order};

/// The number of control nodes, workers or servers in the configurations that have several.
const SEVERAL: usize = 3;

/// A system under test: a Phalanx configuration or a baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A Phalanx control node and worker, with callers that `Control::spawn` starts.
    Ours,
    /// A control node and a worker, with callers that are ordinary tokio tasks.
    OursElsewhere,
    /// Phalanx with a request handler that waits for another async task.
    OursDelegating,
    /// Ordinary tokio tasks on a control node that does not own the worker.
    OursForwarded,
    /// Like `OursForwarded`, but `Control::spawn` starts the callers.
    OursSpawnForwarded,
    /// Ordinary tokio tasks on one of three control nodes, each of which owns one worker.
    OursCluster,
    /// Like `OursCluster`, but the callers are in a program that is not a node.
    OursClient,
    /// Like `OursClient`, but with one control node and one worker.
    OursClientDirect,
    /// TCP with one connection per caller.
    Tcp,
    /// TLS over TCP with one connection per caller.
    Tls,
    /// gRPC over TLS.
    Tonic,
    /// gRPC with three servers.
    TonicCluster,
    /// NATS, with its server between the client and the responder.
    Nats,
    /// NATS with one server and three responders.
    NatsCluster,
    /// `erpc:call` between two Erlang nodes.
    Erpc,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ours => "spawn",
            Self::OursDelegating
            | Self::OursForwarded
            | Self::OursSpawnForwarded
            | Self::OursCluster
            | Self::OursClient
            | Self::OursClientDirect => "ours",
            Self::OursElsewhere => "elsewhere",
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Tonic | Self::TonicCluster => "tonic",
            Self::Nats | Self::NatsCluster => "nats",
            Self::Erpc => "erpc",
        })
    }
}

/// The running client and server of one system under test.
pub(crate) struct Pair {
    /// The process that sends requests.
    client: Helper,
    /// The processes that forward requests or respond to them.
    servers: Vec<Helper>,
    /// A third-party process that the system also needs: the NATS server or Erlang's port mapper.
    auxiliary: Option<ExternalServer>,
}

impl Pair {
    /// Starts the client and the servers, and waits until all are ready.
    pub(crate) fn start(peer: Peer) -> Result<Self, Failure> {
        let start_roles = |count: usize, server: &str, client: &str| -> Result<Self, Failure> {
            let servers = (0..count).map(|_| Helper::role(server, &[])).collect::<Result<Vec<_>, _>>()?;
            let greetings: Vec<&str> = servers.iter().map(|server| server.greeting.as_str()).collect();
            Ok(Self::new(Helper::role(client, &greetings)?, servers, None))
        };
        match peer {
            Peer::Ours => Cluster::start(1, None).map(Cluster::into_pair),
            Peer::OursElsewhere => Cluster::start_as("control-elsewhere", 1, None).map(Cluster::into_pair),
            Peer::OursDelegating => Cluster::start_as("control-passing", 1, None).map(Cluster::into_pair),
            Peer::OursForwarded => Cluster::start_as("control-elsewhere", 2, None)?.into_forwarding_pair(),
            Peer::OursSpawnForwarded => Cluster::start(2, None)?.into_forwarding_pair(),
            Peer::OursCluster => spread::start(SEVERAL, Origin::ControlNode),
            Peer::OursClient => spread::start(SEVERAL, Origin::Program),
            Peer::OursClientDirect => spread::start(1, Origin::Program),
            Peer::Tcp => start_roles(1, "tcp-server", "tcp-client"),
            Peer::Tls => start_roles(1, "tls-server", "tls-client"),
            Peer::Tonic => start_roles(1, "tonic-server", "tonic-client"),
            Peer::TonicCluster => start_roles(SEVERAL, "tonic-server", "tonic-client"),
            Peer::Nats => nats::start(1),
            Peer::NatsCluster => nats::start(SEVERAL),
            Peer::Erpc => erlang::start(),
        }
    }

    pub(super) fn new(client: Helper, servers: Vec<Helper>, auxiliary: Option<ExternalServer>) -> Self {
        Self { client, servers, auxiliary }
    }

    /// Runs an order in the client. The reported CPU time covers all processes.
    pub(crate) fn measure(&mut self, order: &Order) -> Result<Measurement, Failure> {
        let before_us = self.cpu_us();
        let figures = self.client.execute(order)?;
        Ok(Measurement { cpu_us: self.cpu_us() - before_us, ..figures })
    }

    fn cpu_us(&self) -> f64 {
        let servers: f64 = self.servers.iter().map(Helper::cpu_us).sum();
        self.client.cpu_us() + servers + self.auxiliary.as_ref().map_or(0.0, ExternalServer::cpu_us)
    }
}
