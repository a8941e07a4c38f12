//! The membership benchmark: 64 members that monitor each other, compared with Serf. The benchmark talks to
//! one process per side. The Phalanx members run inside that process, and the Serf agents are its children.

mod agent;
mod agents;
mod carrier;
mod frame;
mod links;
mod member;
mod members;
mod network;

use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub(super) use agents::agents;
pub(super) use members::members;
pub(crate) use network::{is_isolated, without_udp};

use crate::Failure;
use crate::client::{Client, NoCaller};
use crate::helper::Helper;
use crate::order::{Measurement, Order};

/// The number of members in each of the two clusters that are compared.
pub(crate) const MEMBERS: usize = 64;

/// The number of members that join at once, after which the benchmark waits for convergence. If all joined
/// within a second, Serf agents would miss some joins and learn of them a minute later. That would distort
/// the propagation time that this benchmark measures.
const WAVE: usize = 8;

/// The index of the member to kill. Any member will do except the first, through which the others join.
const LOST: usize = MEMBERS / 2;

/// How long the members may take to agree on a join or a failure. It exceeds a minute, because a Serf agent
/// that misses a gossip message only catches up at its next full state exchange. At this group size, that
/// happens once a minute.
const AGREE_MAX: Duration = Duration::from_secs(90);

/// The membership implementation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// Members that use Phalanx's membership crate, all in one process.
    Ours,
    /// Serf agents, one process each.
    Serf,
}

impl Side {
    /// Starts all members, without joining them to each other.
    pub(crate) fn start(self) -> Result<Helper, Failure> {
        let role = match self {
            Self::Ours => "members",
            Self::Serf => "serf-agents",
        };
        Helper::start(&mut network::role(role)?)
    }
}

/// Returns the name of a cluster member. Phalanx and the system that it is compared with use the same names,
/// because names affect message sizes.
fn name(number: usize) -> String {
    format!("control-{number}")
}

/// Returns the batches in which the members join the cluster, as half-open index ranges. The first and last
/// members are in no batch.
fn waves() -> impl Iterator<Item = (usize, usize)> {
    let last = MEMBERS - 1;
    (1..last).step_by(WAVE).map(move |from| (from, last.min(from + WAVE)))
}

/// The cluster members of one of the systems that the membership benchmark compares.
trait Group: Send + Sync {
    /// Joins all members but the last and waits for them to converge. Then joins the last member and waits
    /// until everyone sees it. Returns the time at which the last member started to join.
    fn join(&self) -> impl Future<Output = Result<Instant, Failure>> + Send;

    /// Kills one member and waits until all others declare it dead. Returns the time of the kill.
    fn lose_one(&self) -> impl Future<Output = Result<Instant, Failure>> + Send;

    /// Returns the total memory use of the members, in bytes.
    fn memory_bytes(&self) -> f64;
}

/// A [`Client`] that executes membership orders on a group.
struct GroupClient<G>(G);

impl<G: Group> Client for GroupClient<G> {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("members do not make calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        let (mut begin, mut bytes) = (Instant::now(), 0.0);
        match order {
            Order::Join => begin = self.0.join().await?,
            Order::LoseOne => begin = self.0.lose_one().await?,
            Order::Idle { duration_ms } => {
                let before = network::received_bytes()?;
                sleep(Duration::from_millis(*duration_ms)).await;
                bytes = network::received_bytes()? - before;
            }
            Order::Memory => bytes = self.0.memory_bytes(),
            _ => return Err(format!("members do not support the order `{order}`").into()),
        }
        Ok(Measurement { bytes, seconds: begin.elapsed().as_secs_f64(), ..Measurement::default() })
    }
}
