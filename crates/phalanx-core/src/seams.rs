//! Extension points for replacing components of a node: the traits of an [`Environment`](crate::Environment),
//! and every type in their method signatures.
//!
//! | to replace | implement |
//! |---|---|
//! | the network | [`Network`] and [`UdpSocket`], plus [`Tcp`] and [`TcpListener`] for links over TCP |
//! | name resolution | [`Resolver`] |
//! | discovery of control nodes | [`Discover`] |
//! | persistent storage | [`Store`] |
//! | threads | [`Spawn`] |
//! | randomness, the wall clock | [`Entropy`], [`WallClock`] |
//! | load measurement | [`Meter`] |
//! | tracing of calls | [`Tracer`] and [`Span`]; pass the tracer to the builder's `tracer` method |
//!
//! An [`Observer`] is notified of workers' decisions. The traits for job classes are in the [crate
//! root](crate): [`JobClass`](crate::JobClass), [`JobHandler`](crate::JobHandler) and
//! [`EventHandler`](crate::EventHandler).

pub use phalanx_base::{ClusterSeal, DnsName, Entropy, HostError, SEAL_BYTES, Spawn, Threads, Work};
pub use phalanx_discovery::{
    Announcement, Attempt, BoxFuture, Candidate, Candidates, ClusterScope, Discover, DiscoverContext,
    DiscoverError, IpAnswers, Journal, NaptrRecord, RecordName, RecordNameError, Refresh, RefreshError,
    ResolveError, Resolver, SrvRecord,
};
pub use phalanx_jobs::{Observation, Observer, Span, SpanInfo, SpanKind, Tracer};
pub use phalanx_placement::Metrics;
pub use phalanx_transport::{
    ByteStream, CongestionMark, Connecting, Network, Received, Tcp, TcpListener, Transmit, UdpSocket,
    Unreachable, Writable,
};

#[doc(inline)]
pub use phalanx_node_core::{Meter, Store, StoreError, WallClock};
