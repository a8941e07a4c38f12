//! The Serf side of the membership benchmark. Each agent is a child process.

use std::net::{SocketAddr, TcpListener};

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::agent::Agent;
use super::{AGREE_MAX, Group, LOST, MEMBERS, Orders, name, waves};
use crate::Failure;
use crate::client::{say, take_orders};

/// Starts the Serf agents and executes orders.
pub(crate) async fn agents() -> Result<(), Failure> {
    let addresses = free_addresses(2 * MEMBERS)?;
    let (members, orders) = addresses.split_at(MEMBERS);
    let mut agents = Vec::with_capacity(MEMBERS);
    // Spawn from the main thread, because the kernel kills an agent when the thread that spawned it exits.
    for (number, (address, orders)) in std::iter::zip(members, orders).enumerate() {
        agents.push(Agent::start(name(number), *address, *orders)?);
    }
    for (agent, orders) in std::iter::zip(&mut agents, orders) {
        agent.greet(*orders).await?;
    }
    say("ready")?;
    take_orders(Orders(Agents(Mutex::new(agents)))).await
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
            agent.sees_so_many(to).await?;
        }
        Ok(())
    };
    timeout(AGREE_MAX, all).await.map_err(|_| "timed out waiting for the agents to see each other")?
}

impl Group for Agents {
    async fn meet(&self) -> Result<Instant, Failure> {
        let mut agents = self.0.lock().await;
        for (from, to) in waves() {
            wave(&mut agents, from, to).await?;
        }
        let told_at = Instant::now();
        wave(&mut agents, MEMBERS - 1, MEMBERS).await?;
        agents.iter_mut().for_each(Agent::hang_up);
        Ok(told_at)
    }

    async fn lose_one(&self) -> Result<Instant, Failure> {
        let mut agents = self.0.lock().await;
        let lost = agents.remove(LOST);
        let name = lost.name.clone();
        let lost_at = Instant::now();
        lost.kill().await?;
        let all = async {
            for agent in agents.iter() {
                agent.sees_down(&name).await?;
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
