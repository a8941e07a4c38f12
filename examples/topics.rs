//! Publish and subscribe across control nodes and workers. A late subscriber receives the topic's retained
//! message.
//!
//! ```text
//! cargo run -p examples --bin topics
//! ```

use std::error::Error;

use phalanx::prelude::*;
use phalanx::{IntoPeers, Topic};

/// The temperature of each machine.
const HEAT: Topic<f32> = Topic::json("plant/+/heat");

/// The temperature that each worker reports for itself.
const OWN_HEAT: Topic<f32> = Topic::json("workers/+/heat");

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let secret = Secret::random();
    let athens = control("athens", &secret, "").await?;
    let sparta = control("sparta", &secret, athens.local_addr()).await?;
    athens.wait_ready().await?;
    sparta.wait_ready().await?;

    let mut heat = sparta.topics().subscribe(&HEAT).await?;
    athens.topics().publish("plant/7/heat", &HEAT, &21.5).retain().await?;
    let message = heat.next().await.ok_or("sparta has stopped")?;
    println!("{}: {} °C", message.topic(), message.value()?);

    let mut late = athens.topics().subscribe(&HEAT).await?;
    let message = late.next().await.ok_or("athens has stopped")?;
    println!("{}: {} °C, retained", message.topic(), message.value()?);

    // By default, a worker may only publish and subscribe under `workers/NAME/#`. Access rules can allow
    // more.
    let builder = Worker::builder("factory", secret.worker_credential()).id("corinth");
    let corinth = builder.peers(athens.local_addr()).start().await?;
    let mut heat = athens.topics().subscribe(&OWN_HEAT).await?;
    corinth.topics().publish("workers/corinth/heat", &OWN_HEAT, &19.0).await?;
    let message = heat.next().await.ok_or("athens has stopped")?;
    println!("{}: {} °C, from a worker", message.topic(), message.value()?);
    Ok(())
}

async fn control(name: &str, secret: &Secret, peers: impl IntoPeers) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("factory", secret).id(name).listen("127.0.0.1:0").peers(peers);
    Ok(builder.expected_controls(2).start().await?)
}
