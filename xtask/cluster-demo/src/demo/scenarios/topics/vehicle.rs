//! A simulated vehicle: an MQTT client on a real socket that publishes its position and subscribes to those
//! of all vehicles.
//!
//! When its connection ends, the vehicle connects to another control node and publishes under a new topic.
//! Unacknowledged messages are not resent.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::mqtt::{self, Packet};
use crate::checks::Fleet;
use crate::demo::process::NodeMessage;
use crate::protocol::{Notice, Published, Run, TopicsNotice, extend};

/// The filter that a vehicle subscribes to. It matches all positions, including the vehicle's own.
const FILTER: &str = "fleet/+/+/place";

/// The interval between a vehicle's position messages.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of unacknowledged messages per vehicle.
const IN_FLIGHT_MAX: usize = 1_000;

/// The interval between reports to the parent, and between pings to the control node.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// How long the vehicle waits for any packet before it drops the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The MQTT keep-alive interval. Matches the vehicle's own idle timeout.
const KEEP_ALIVE_SECONDS: u16 = 10;

/// How long a vehicle waits before it connects to another control node.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// Runs vehicle `number` until the demo ends, reconnecting whenever its connection is lost.
pub(super) async fn drive(
    number: usize,
    mut fleet: watch::Receiver<Fleet>,
    parent: mpsc::Sender<NodeMessage>,
) {
    for journey in 1.. {
        let Ok(open) = fleet.wait_for(|fleet| !fleet.listeners.is_empty()).await.map(|fleet| fleet.clone())
        else {
            return;
        };
        if open.plan.is_over {
            return;
        }
        // Spread the vehicles over all control nodes, and use a different one for each reconnection.
        let listener = open.listeners.iter().cycle().nth(number + journey);
        let Some((control, &address)) = listener else { return };
        let mut journey = Journey::new(format!("vehicle-{number}/{journey}"));
        let Err(error) = journey.run(control, address, &fleet, &parent).await;
        if journey.is_subscribed {
            journey.published.is_over = true;
            journey.report();
            journey
                .notices
                .push(TopicsNotice::Disconnected { who: journey.who.clone(), why: error.to_string() });
        }
        journey.flush_notices(control, &parent).await;
        sleep(RECONNECT_DELAY).await;
    }
}

/// The state of one connection of a vehicle.
struct Journey {
    who: String,
    is_subscribed: bool,
    received: BTreeMap<String, Vec<Run>>,
    published: Published,
    /// The numbers of the unacknowledged messages, by packet ID.
    in_flight: BTreeMap<u16, u64>,
    /// The notices that have not been sent to the parent yet.
    notices: Vec<TopicsNotice>,
}

impl Journey {
    fn new(who: String) -> Self {
        let published = Published::new(format!("fleet/{who}/place"));
        let (received, in_flight) = (BTreeMap::new(), BTreeMap::new());
        Self { who, is_subscribed: false, received, published, in_flight, notices: Vec::new() }
    }

    /// Connects to `address`, then publishes and receives until the connection fails.
    async fn run(
        &mut self,
        control: &str,
        address: SocketAddr,
        fleet: &watch::Receiver<Fleet>,
        parent: &mpsc::Sender<NodeMessage>,
    ) -> io::Result<!> {
        let mut stream = TcpStream::connect(address).await?;
        let mut output = mqtt::connect(&self.who, KEEP_ALIVE_SECONDS);
        let (mut input, mut received_at) = (BytesMut::new(), Instant::now());
        let (mut reports, mut ticks) = (interval(REPORT_INTERVAL), interval(PUBLISH_INTERVAL));
        reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            stream.write_all(&output).await?;
            output.clear();
            self.flush_notices(control, parent).await;
            let plan = fleet.borrow().plan;
            self.published.round = plan.round;
            self.published.is_over = plan.is_over && self.in_flight.is_empty();
            tokio::select! {
                biased;
                _ = reports.tick(), if self.is_subscribed => {
                    if Instant::now() - received_at > IDLE_TIMEOUT {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.report();
                    output.extend(mqtt::PING);
                }
                _ = ticks.tick(), if self.is_publishing() && !plan.is_over => output.extend(self.publish()),
                read = stream.read_buf(&mut input) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    received_at = Instant::now();
                    while let Some(packet) = mqtt::take(&mut input).map_err(io::Error::other)? {
                        output.extend(self.handle(packet)?);
                    }
                }
            }
        }
    }

    fn is_publishing(&self) -> bool {
        self.is_subscribed && self.in_flight.len() < IN_FLIGHT_MAX
    }

    /// Handles a packet from the control node. Returns the bytes to send in response, if any.
    fn handle(&mut self, packet: Packet) -> io::Result<Vec<u8>> {
        match packet {
            Packet::Connected(0) => return Ok(mqtt::subscribe(FILTER)),
            Packet::Subscribed(1) => {
                self.is_subscribed = true;
                self.notices.push(TopicsNotice::Subscribed { who: self.who.clone(), is_program: false });
                // Report now, so that the parent knows the first number on this topic that subscribers must
                // receive.
                self.report();
            }
            Packet::Connected(code) | Packet::Subscribed(code) => {
                return Err(io::Error::other(format!("the control node refused with code {code:#04x}")));
            }
            Packet::Message { topic, id, payload } => {
                // Ignore a payload that is not a number. If it was corrupted, its number is counted as
                // missing.
                let number = std::str::from_utf8(&payload).ok().and_then(|text| text.parse().ok());
                if let Some(number) = number {
                    extend(self.received.entry(topic).or_default(), number);
                }
                return Ok(id.map(mqtt::acknowledge).unwrap_or_default());
            }
            Packet::Acknowledged(id) => {
                if let Some(number) = self.in_flight.remove(&id) {
                    extend(&mut self.published.acknowledged, number);
                }
            }
            Packet::Pong => {}
        }
        Ok(Vec::new())
    }

    fn publish(&mut self) -> Vec<u8> {
        let number = self.published.next;
        self.published.next += 1;
        // Packet IDs start at 1. Far fewer messages are in flight than there are IDs, so they cannot collide.
        let id = (number % u64::from(u16::MAX)) as u16 + 1;
        self.in_flight.insert(id, number);
        mqtt::publish(&self.published.topic, id, &number.to_string())
    }

    fn report(&mut self) {
        if !self.received.is_empty() {
            let topics = std::mem::take(&mut self.received);
            self.notices.push(TopicsNotice::Received { who: self.who.clone(), topics });
        }
        self.notices.push(TopicsNotice::Published(self.published.take()));
    }

    async fn flush_notices(&mut self, control: &str, parent: &mpsc::Sender<NodeMessage>) {
        for notice in self.notices.drain(..) {
            // The send fails only if the demo is ending.
            let _ = parent
                .send(NodeMessage { node: control.to_owned(), notice: Some(Notice::Topics(notice)) })
                .await;
        }
    }
}
