//! The Serf side of the membership benchmark. Each agent is a child process.

use std::net::{SocketAddr, TcpListener};

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::agent::Agent;
use super::{AGREE_MAX, Group, GroupClient, LOST, MEMBERS, name, waves};
use crate::Failure;
use crate::client::{reply, serve_orders};

/// Starts the Serf agents and executes orders.
pub(crate) async fn agents() -> Result<(), Failure> {
    let addresses = free_addresses(2 * MEMBERS)?;
    let (members, rpc_addresses) = addresses.split_at(MEMBERS);
    let mut agents = Vec::with_capacity(MEMBERS);
    // Spawn from the main thread, because the kernel kills an agent when the thread that spawned it exits.
    for (number, (address, rpc_addresses)) in std::iter::zip(members, rpc_addresses).enumerate() {
        agents.push(Agent::start(name(number), *address, *rpc_addresses)?);
    }
    for (agent, rpc_addresses) in std::iter::zip(&mut agents, rpc_addresses) {
        agent.connect(*rpc_addresses).await?;
    }
    reply("ready")?;
    serve_orders(GroupClient(Agents(Mutex::new(agents)))).await
}

/// Returns loopback addresses whose ports were free a moment ago. If another process takes one, an agent
/// fails and the row reports the error.
fn free_addresses(count: usize) -> Result<Vec<SocketAddr>, Failure> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

struct Agents(Mutex<Vec<Agent>>);

/// Joins the agents in `from..to` to the first agent, and waits until the agents in `..to` all see each
/// other.
async fn wave(agents: &mut [Agent], from: usize, to: usize) -> Result<(), Failure> {
    let first = agents[0].address;
    let all = async {
        for agent in &mut agents[from..to] {
            agent.join(first).await?;
        }
        for agent in &agents[..to] {
            agent.wait_for_members(to).await?;
        }
        Ok(())
    };
    timeout(AGREE_MAX, all).await.map_err(|_| "timed out waiting for the agents to see each other")?
}

impl Group for Agents {
    async fn join(&self) -> Result<Instant, Failure> {
        let mut agents = self.0.lock().await;
        for (from, to) in waves() {
            wave(&mut agents, from, to).await?;
        }
        let started_at = Instant::now();
        wave(&mut agents, MEMBERS - 1, MEMBERS).await?;
        agents.iter_mut().for_each(Agent::disconnect);
        Ok(started_at)
    }

    async fn lose_one(&self) -> Result<Instant, Failure> {
        let mut agents = self.0.lock().await;
        let lost = agents.remove(LOST);
        let name = lost.name.clone();
        let lost_at = Instant::now();
        lost.kill().await?;
        let all = async {
            for agent in agents.iter() {
                agent.wait_for_down(&name).await?;
            }
            Ok(lost_at)
        };
        timeout(AGREE_MAX, all)
            .await
            .map_err(|_| "timed out waiting for the agents to declare the killed one dead")?
    }

    fn memory_bytes(&self) -> f64 {
        // Orders run one at a time, so the lock is always free here.
        self.0.try_lock().map_or(0.0, |agents| agents.iter().map(Agent::memory_bytes).sum())
    }
}
