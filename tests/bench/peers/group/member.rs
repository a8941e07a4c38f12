//! One Phalanx member of the membership benchmark.

use std::net::SocketAddr;
use std::sync::Arc;

use phalanx::{Entropy, SystemEntropy};
use phalanx_base::{Address, Boot, Generation, NodeId};
use phalanx_membership::driver::{MembershipHandle, drive};
use phalanx_membership::{ClusterView, Config, Liveness, LocalMember, Membership};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::carrier::Carrier;
use super::links::Links;
use super::name;
use crate::Failure;

/// A running instance of the membership protocol.
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    handle: MembershipHandle,
    links: Arc<Links>,
    driver: JoinHandle<()>,
}

impl Member {
    /// Starts a member that has no peers yet.
    pub(super) async fn start(number: usize) -> Result<Self, Failure> {
        let node: NodeId = name(number).parse()?;
        let entropy = SystemEntropy::new();
        // Use a number that encodes to as many bytes as a real, time-based generation.
        let generation = Generation::from_u64(entropy.bits64() >> 1);
        let boot = Boot { node: node.clone(), generation };
        let (carrier, address) = Carrier::open(boot.clone()).await?;
        let links = carrier.links();
        let local = LocalMember::new(boot, Address::from(address).into());
        let core = Membership::new(Config::lan(), local, entropy.bits64(), Instant::now().into_std())?;
        let (handle, driver) = drive(core, carrier);
        let driver = tokio::spawn(driver);
        handle.activate().await?;
        links.spawn(dial_members(handle.view(), links.clone()));
        Ok(Self { node, address, handle, links, driver })
    }

    /// Requests a link to the member at `address`.
    pub(super) fn dial(&self, address: SocketAddr) {
        self.links.dial(address);
    }

    /// Waits until this member considers `node` alive.
    pub(super) async fn wait_for_alive(&self, node: &NodeId) -> Result<(), Failure> {
        self.wait_for_view(|view| view.is_alive(node)).await
    }

    /// Waits until this member sees `count` members, including itself, as alive and not suspected.
    pub(super) async fn wait_for_members(&self, count: usize) -> Result<(), Failure> {
        self.wait_for_view(|view| {
            let alive = view.members.iter().filter(|member| member.liveness == Liveness::Alive);
            alive.count() == count
        })
        .await
    }

    /// Waits until this member has declared `node` dead.
    pub(super) async fn wait_for_down(&self, node: &NodeId) -> Result<(), Failure> {
        self.wait_for_view(|view| view.member(node).is_some_and(|member| member.liveness == Liveness::Down))
            .await
    }

    async fn wait_for_view(&self, done: impl FnMut(&Arc<ClusterView>) -> bool) -> Result<(), Failure> {
        self.handle.view().wait_for(done).await?;
        Ok(())
    }

    /// Stops the member without notifying its peers.
    pub(super) async fn kill(self) {
        self.driver.abort();
        // The sockets close once every task that holds them has been dropped.
        let _ = self.driver.await;
        self.links.abort_all().await;
    }
}

/// Opens a link to every live member in the view, as control nodes do.
async fn dial_members(mut view: watch::Receiver<Arc<ClusterView>>, links: Arc<Links>) {
    loop {
        let seen = view.borrow_and_update().clone();
        for member in seen.members.iter().filter(|member| member.liveness == Liveness::Alive) {
            if let Some(address) = member.address.as_ref().and_then(Address::socket_addr)
                && member.boot != seen.local
            {
                links.dial(address);
            }
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}
