//! The systems under test: Phalanx and its baselines. Each module contains one system's client and server.

mod certificate;
mod erlang;
mod etcd;
mod mqtt;
mod nats;
mod network;
mod ours;
mod pair;
mod postgres;
mod stream_echo;
mod tcp;
mod tls;
mod tonic;

pub(crate) use etcd::Etcd;
pub(crate) use mqtt::{Broker, Clients, RunningBroker};
pub(crate) use network::without_udp;
pub(crate) use ours::queue::{Backlog, Queue};
pub(crate) use ours::{Cluster, Fleet, Runner, Sessions, Stores, Supervisors, Voters};
pub(crate) use pair::{Pair, Peer};
pub(crate) use postgres::Postgres;

use ours::Callers;
use phalanx::Config;

use crate::Failure;

/// Runs a client or server. `arguments` are the role's name followed by its own arguments.
pub(crate) async fn run_role(arguments: &[String]) -> Result<(), Failure> {
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["control", rest @ ..] => ours::control(rest, Config::default(), Callers::Framework).await,
        ["control-elsewhere", rest @ ..] => ours::control(rest, Config::default(), Callers::Elsewhere).await,
        ["control-passing", rest @ ..] => ours::control(rest, Config::default(), Callers::Delegating).await,
        ["control-calm", rest @ ..] => ours::control(rest, ours::slow_heartbeats(), Callers::Framework).await,
        ["gateway", workers, rest @ ..] => ours::spread::gateway(workers, rest).await,
        ["gateway-client", workers, secret, at] => ours::spread::gateway_client(workers, secret, at).await,
        ["worker", rest @ ..] => ours::worker(rest).await,
        ["runner", rest @ ..] => ours::runner(rest).await,
        ["store", rest @ ..] => ours::store(rest).await,
        ["voter", rest @ ..] => ours::voter(rest).await,
        ["sessions", directory, rest @ ..] => ours::sessions::control(directory, rest).await,
        ["queue-control", backlog, store, rest @ ..] => ours::queue::control(backlog, store, rest).await,
        ["queue-worker", secret, address] => ours::queue::worker(secret, address).await,
        ["workers", rest @ ..] => ours::workers(rest, Config::default()).await,
        ["workers-calm", rest @ ..] => ours::workers(rest, ours::slow_heartbeats()).await,
        ["workers-quiet", rest @ ..] => ours::workers(rest, ours::rare_heartbeats()).await,
        ["supervisor", rest @ ..] => ours::supervisor(rest).await,
        ["scheduler", directory, rest @ ..] => ours::scheduler(directory, rest).await,
        ["broker", rest @ ..] => ours::broker(rest).await,
        ["mqtt-clients", rest @ ..] => mqtt::clients(rest).await,
        ["tcp-server"] => tcp::serve().await,
        ["tcp-client", address] => tcp::run_client(address).await,
        ["tls-server"] => tls::serve().await,
        ["tls-client", greeting] => tls::run_client(greeting).await,
        ["tonic-server"] => tonic::serve().await,
        ["tonic-client", greetings @ ..] => tonic::run_client(greetings).await,
        ["etcd-client", addresses] => etcd::run_client(addresses).await,
        ["postgres-client", port] => postgres::run_client(port).await,
        ["nats-responder", address, subject] => nats::serve(address, subject).await,
        ["nats-client", address, subjects @ ..] => nats::run_client(address, subjects).await,
        _ => Err(format!("unknown role {args:?}").into()),
    }
}
