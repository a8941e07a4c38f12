//! Tests with real control nodes that advertise a wrong address.

use std::net::SocketAddr;

use phalanx_transport::{CloseReason, Link, Secret};
use test_kit::until;
use tokio::time::timeout;

use super::*;
use crate::control::ControlOptions;
use crate::peering::node::Running;
use crate::testing::{control_with, secret, setup};

/// The timeout for each step of a test, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Starts a control node without discovery, which advertises a port on which nothing listens.
async fn start_with_wrong_address(secret: &Secret, name: &str, port: u16) -> Arc<Running> {
    let addresses = Some(Address::from(SocketAddr::from(([127, 0, 0, 1], port))).into());
    control_with(setup(secret, name), ControlOptions { addresses, ..ControlOptions::default() }).await
}

/// Waits until `control` has a link to another control node, and the link's ID is greater than `former`.
async fn link_after(control: &Node, former: u64) -> Link {
    let gossip = &control.control().gossip;
    let find = async || gossip.links().into_iter().find(|link| link.id().as_u64() > former);
    until("a link is established", find).await
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_roster_address_does_not_separate_nodes_that_were_linked() {
    let secret = secret();
    let (a, b) =
        (start_with_wrong_address(&secret, "a", 1).await, start_with_wrong_address(&secret, "b", 2).await);
    a.connect(&b.endpoint.local_addr().into()).await.unwrap();
    let link = link_after(&a, 0).await;
    let is_listed = |view: &Arc<DiscoveryView>| {
        view.sockets
            .iter()
            .any(|known| known.socket == b.endpoint.local_addr() && known.node.as_ref() == Some(&b.boot.node))
    };
    let mut discovery = a.discovery.clone();
    timeout(TIMEOUT, discovery.wait_for(is_listed))
        .await
        .expect("the address of the link is remembered")
        .unwrap();
    link.close(CloseReason::Dropped);
    let next = link_after(&a, link.id().as_u64()).await;
    assert_eq!(next.peer().boot, b.boot);
}
