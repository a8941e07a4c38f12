//! The Phalanx side of the membership benchmark. All members run in this process.

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::member::Member;
use super::{AGREE_MAX, Group, GroupClient, LOST, MEMBERS, waves};
use crate::Failure;
use crate::client::{reply, serve_orders};
use crate::helper::memory_bytes;

/// Starts the members and executes orders.
pub(crate) async fn members() -> Result<(), Failure> {
    let memory_before_bytes = memory_bytes(std::process::id());
    let mut members = Vec::with_capacity(MEMBERS);
    for number in 0..MEMBERS {
        members.push(Member::start(number).await?);
    }
    reply("ready")?;
    serve_orders(GroupClient(Members { members: Mutex::new(members), memory_before_bytes })).await
}

struct Members {
    members: Mutex<Vec<Member>>,
    /// The process's memory use before any member was started.
    memory_before_bytes: f64,
}

/// Joins the members in `from..to` to the first member, and waits until the members in `..to` all see each
/// other.
async fn wave(members: &[Member], from: usize, to: usize) -> Result<(), Failure> {
    let all = async {
        for member in &members[from..to] {
            member.dial(members[0].address);
            member.wait_for_alive(&members[0].node).await?;
        }
        for member in &members[..to] {
            member.wait_for_members(to).await?;
        }
        Ok(())
    };
    timeout(AGREE_MAX, all).await.map_err(|_| "timed out waiting for the members to see each other")?
}

impl Group for Members {
    async fn join(&self) -> Result<Instant, Failure> {
        let members = self.members.lock().await;
        for (from, to) in waves() {
            wave(&members, from, to).await?;
        }
        let started_at = Instant::now();
        wave(&members, MEMBERS - 1, MEMBERS).await?;
        Ok(started_at)
    }

    async fn lose_one(&self) -> Result<Instant, Failure> {
        let mut members = self.members.lock().await;
        let lost = members.remove(LOST);
        let node = lost.node.clone();
        let lost_at = Instant::now();
        lost.kill().await;
        let all = async {
            for member in members.iter() {
                member.wait_for_down(&node).await?;
            }
            Ok(lost_at)
        };
        timeout(AGREE_MAX, all)
            .await
            .map_err(|_| "timed out waiting for the members to declare the killed one dead")?
    }

    fn memory_bytes(&self) -> f64 {
        memory_bytes(std::process::id()) - self.memory_before_bytes
    }
}
