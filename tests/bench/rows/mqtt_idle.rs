//! The broker's memory use per idle MQTT client.

use crate::Failure;
use crate::arguments::Arguments;
use crate::peers::{Broker, Clients};
use crate::report::{Bar, Row, Unit};

/// The number of idle clients, each with its own subscription.
const CLIENTS: usize = 4_000;

/// The number of clients that connect before the measurement starts, so that the broker's one-time
/// allocations are not measured.
const FIRST: usize = 100;

/// Measures the broker's anonymous memory per client. Kernel memory for the connections is not included.
pub(super) fn mqtt_idle(arguments: &Arguments) -> Vec<Row> {
    let peers = [("mosquitto", Broker::Mosquitto), ("rumqttd", Broker::Rumqttd)];
    let named = peers.map(|(peer, broker)| (format!("mqtt_idle/{peer}"), peer, broker));
    let wanted: Vec<_> = named.into_iter().filter(|(name, ..)| arguments.wants(name)).collect();
    let ours = kilobytes(Broker::Ours { nodes: 1 });
    let row = |(name, peer, broker): (String, &str, Broker)| {
        let (unit, bar) = (Unit::KilobytesPerClient, Bar::ValueMax(8.0));
        match (&ours, kilobytes(broker)) {
            (Ok(ours), Ok(theirs)) => Row::compared(&name, peer, unit, bar, &[(*ours, theirs)]),
            (Err(error), _) => Row::missing(&name, peer, unit, bar, &format!("ours: {error}")),
            (_, Err(error)) => Row::missing(&name, peer, unit, bar, &format!("{peer}: {error}")),
        }
    };
    wanted.into_iter().map(row).collect()
}

/// Returns the broker's memory use per client, in kilobytes.
fn kilobytes(broker: Broker) -> Result<f64, Failure> {
    let broker = broker.start()?;
    let _first = Clients::connect(&broker, (0, FIRST), 0)?;
    let before = broker.memory_bytes();
    let _all = Clients::connect(&broker, (0, CLIENTS), 0)?;
    Ok((broker.memory_bytes() - before) / CLIENTS as f64 / 1e3)
}
