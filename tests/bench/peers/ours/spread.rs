//! A cluster with one worker per control node, and callers that run as ordinary tokio tasks and call the
//! workers in turn.

use bytes::Bytes;
use phalanx::{Address, NodeId, Secret, SystemEntropy, WorkerHandle};
use phalanx_base::{AddressList, Generation, RosterEntry, RosterState, RosterView};
use phalanx_operator::{Client, Server};
use phalanx_placement::Placement;

use super::class::Load;
use super::cluster::{addresses, start_controls};
use super::{CLUSTER, control_builder};
use crate::Failure;
use crate::client::{Caller, Servers, reply, serve_orders};
use crate::helper::Helper;
use crate::peers::Pair;

/// The process in which the callers run.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// The first control node.
    ControlNode,
    /// A program that is not a node. It connects to the first control node over the network.
    Program,
}

/// Starts `count` control nodes, and a worker for each of them.
pub(crate) fn start(count: usize, origin: Origin) -> Result<Pair, Failure> {
    let secret = Secret::generate(&SystemEntropy::new()).expose();
    let names = worker_names(count)?;
    let list = names.join(",");
    let mut controls = start_controls(&["gateway", &list], &secret, count)?;
    let mut servers = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let worker = Helper::role("worker", &[name, &secret, &addresses(&controls), "-"])?;
        if worker.greeting != format!("control-{number}") {
            return Err(format!("{name} is owned by {}, not by control-{number}", worker.greeting).into());
        }
        servers.push(worker);
    }
    let client = match origin {
        Origin::ControlNode => controls.remove(0),
        Origin::Program => Helper::role("gateway-client", &[&list, &secret, &controls[0].greeting])?,
    };
    servers.extend(controls);
    Ok(Pair::new(client, servers, None))
}

/// Returns, for each of `count` control nodes, a worker name that the hash ring assigns to it.
fn worker_names(count: usize) -> Result<Vec<String>, Failure> {
    let entry = |number| {
        Ok(RosterEntry {
            node: format!("control-{number}").parse()?,
            generation: Generation::from_u64(1),
            state: RosterState::Active,
            weight: 1,
            zone: String::new(),
            addresses: AddressList::new(["127.0.0.1:7000".parse()?])?,
            version: 1,
        })
    };
    let entries = (0..count).map(entry).collect::<Result<Vec<_>, Failure>>()?;
    let placement = Placement::compute(&RosterView::new(entries.clone()));
    let name = |entry: &RosterEntry| {
        let mut names = (0..1_000).filter_map(|number| format!("worker-{number}").parse::<NodeId>().ok());
        let name = names.find(|name| placement.owner_of(name).is_some_and(|owner| owner.node == entry.node));
        Ok(name.ok_or_else(|| format!("no worker name belongs to {}", entry.node))?.to_string())
    };
    entries.iter().map(name).collect()
}

/// Runs a control node that also serves programs that are not nodes. `workers` is a comma-separated list.
pub(crate) async fn gateway(workers: &str, arguments: &[&str]) -> Result<(), Failure> {
    let control = control_builder(arguments)?.0.start().await?;
    let _server = Server::start(control.clone(), None);
    reply(&control.local_addr().to_string())?;
    serve_orders(echoes(workers, |name| control.worker(name))?).await
}

/// Runs a program that calls `workers` through the control node at `address`.
pub(crate) async fn gateway_client(workers: &str, secret: &str, address: &str) -> Result<(), Failure> {
    let client = Client::connect_network(CLUSTER, &secret.parse()?, &[address.parse::<Address>()?]).await?;
    let calls = client.on_current_runtime().await?.calls().await?;
    reply("ready")?;
    serve_orders(echoes(workers, |name| calls.worker(name))?).await
}

fn echoes(workers: &str, handle: impl Fn(NodeId) -> WorkerHandle) -> Result<Servers<Echo>, Failure> {
    workers.split(',').map(|name| Ok(Echo(handle(name.parse()?)))).collect::<Result<_, _>>().map(Servers)
}

#[derive(Clone)]
struct Echo(WorkerHandle);

impl Caller for Echo {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let response = self.0.request::<Load>(payload.clone()).await?;
        if response == payload { Ok(()) } else { Err("the response differs from the request".into()) }
    }
}
