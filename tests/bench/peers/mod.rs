//! The systems under test: Phalanx and its baselines. Each module contains one system's client and server.

mod certificate;
mod erlang;
mod etcd;
mod group;
mod mqtt;
mod nats;
mod ours;
mod pair;
mod quinn_echo;
mod quinn_frames;
mod quinn_streams;
mod stream_echo;
mod tcp;
mod tls;
mod tonic;

pub(crate) use etcd::Etcd;
pub(crate) use group::{MEMBERS, Side, is_apart, without_udp};
pub(crate) use mqtt::{Broker, Clients, Serving};
pub(crate) use ours::{Cluster, Fleet, Runner, Stores};
pub(crate) use pair::{Pair, Peer};

use ours::Callers;
use phalanx::Config;

use crate::Failure;

/// Runs a client or server. `arguments` are the role's name followed by its own arguments.
pub(crate) async fn become_role(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["control", rest @ ..] => ours::control(rest, Config::default(), Callers::Beside).await,
        ["control-over-udp", rest @ ..] => ours::control(rest, ours::over_udp(), Callers::Beside).await,
        ["control-elsewhere", rest @ ..] => ours::control(rest, Config::default(), Callers::Elsewhere).await,
        ["control-passing", rest @ ..] => ours::control(rest, Config::default(), Callers::Passing).await,
        ["control-calm", rest @ ..] => ours::control(rest, ours::calm(), Callers::Beside).await,
        ["worker", rest @ ..] => ours::worker(rest).await,
        ["runner", rest @ ..] => ours::runner(rest).await,
        ["store", rest @ ..] => ours::store(rest).await,
        ["workers", rest @ ..] => ours::workers(rest, Config::default()).await,
        ["workers-calm", rest @ ..] => ours::workers(rest, ours::calm()).await,
        ["broker", rest @ ..] => ours::broker(rest).await,
        ["mqtt-clients", rest @ ..] => mqtt::clients(rest).await,
        ["members"] => group::members().await,
        ["serf-agents"] => group::agents().await,
        ["tcp-server"] => tcp::serve().await,
        ["tcp-client", address] => tcp::ask(address).await,
        ["tls-server"] => tls::serve().await,
        ["tls-client", greeting] => tls::ask(greeting).await,
        ["quinn-server"] => quinn_echo::serve().await,
        ["quinn-frames-client", greeting] => quinn_frames::ask(greeting).await,
        ["quinn-streams-client", greeting] => quinn_streams::ask(greeting).await,
        ["tonic-server"] => tonic::serve().await,
        ["tonic-client", greeting] => tonic::ask(greeting).await,
        ["etcd-client", addresses] => etcd::ask(addresses).await,
        ["nats-responder", address] => nats::serve(address).await,
        ["nats-client", address] => nats::ask(address).await,
        _ => Err(format!("unknown role {words:?}").into()),
    }
}
