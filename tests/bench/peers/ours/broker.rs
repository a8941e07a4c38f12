//! A control node that acts as an MQTT broker.

use std::net::{Ipv4Addr, SocketAddr};

use phalanx::{Environment, FileStore, Mqtt};

use super::control_builder;
use crate::Failure;
use crate::client::{reply, wait_for_stdin_eof};

/// Starts the node and waits until it sees its peers. Its greeting has its cluster address and its MQTT
/// address. The first argument is the path of its store, or `-` for none.
pub(crate) async fn broker(arguments: &[&str]) -> Result<(), Failure> {
    let (store, arguments) = arguments.split_first().ok_or("a broker needs the path of its store, or -")?;
    let (mut control, nodes) = control_builder(arguments)?;
    if *store != "-" {
        control = control.environment(Environment::real()?.with_store(FileStore::open(store)?));
    }
    let control = control.start().await?;
    control
        .cluster()
        .wait_for(|view| view.members.iter().filter(|member| member.liveness.is_alive()).count() > nodes)
        .await?;
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let clients = control.topics().listen_mqtt(Mqtt::tcp(listen).open()).await?;
    reply(&format!("{} {clients}", control.local_addr()))?;
    wait_for_stdin_eof().await
}
