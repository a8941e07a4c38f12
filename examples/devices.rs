//! A control node that acts as an MQTT broker, and an application that reads temperatures from devices and
//! switches their fans.
//!
//! ```text
//! cargo run -p examples --bin devices -- 127.0.0.1:1883
//! mosquitto_sub -t 'plant/+/fan' &
//! mosquitto_pub -t plant/7/heat -m 31
//! ```

use std::error::Error;
use std::net::SocketAddr;

use phalanx::prelude::*;
use phalanx::{Mqtt, Topic};

/// The temperatures that devices publish, as JSON numbers.
const HEAT: Topic<f32> = Topic::json("plant/+/heat");
const FAN: Topic<bool> = Topic::json("plant/+/fan");

/// The temperature in °C above which a fan is switched on.
const HOT: f32 = 30.0;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let listen: SocketAddr = std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:1883").parse()?;
    let builder = Control::builder("factory", Secret::random()).listen("127.0.0.1:0");
    let control = builder.start().await?;
    let topics = control.topics();
    // `open` admits clients without authentication. It is only allowed on a loopback address.
    println!("listening for MQTT clients on {}", topics.listen_mqtt(Mqtt::tcp(listen).open()).await?);

    let mut heat = topics.subscribe(&HEAT).await?;
    while let Some(message) = heat.next().await {
        // Devices can publish anything, so skip payloads that are not numbers.
        let Ok(degrees) = message.value() else { continue };
        let fan = message.topic().as_str().replace("/heat", "/fan");
        println!("{}: {degrees} °C", message.topic());
        topics.publish(&fan, &FAN, &(degrees > HOT)).await?;
    }
    Ok(())
}
