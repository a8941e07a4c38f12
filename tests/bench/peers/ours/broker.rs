//! A control node that acts as an MQTT broker.

use std::net::{Ipv4Addr, SocketAddr};

use phalanx::Mqtt;

use super::told;
use crate::Failure;
use crate::client::{input_ends, say};

/// Starts the node and waits until it sees its peers. Its greeting has its cluster address and its MQTT
/// address.
pub(crate) async fn broker(arguments: &[&str]) -> Result<(), Failure> {
    let (control, nodes) = told(arguments)?;
    let control = control.start().await?;
    control
        .cluster()
        .wait_for(|view| view.members.iter().filter(|member| member.liveness.is_alive()).count() > nodes)
        .await?;
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let clients = control.topics().listen_mqtt(Mqtt::tcp(listen).open()).await?;
    say(&format!("{} {clients}", control.local_addr()))?;
    input_ends().await
}
