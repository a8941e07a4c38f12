//! A simulated vehicle: an MQTT client on a real socket that publishes its position and subscribes to those
//! of all vehicles.
//!
//! When its connection ends, the vehicle connects to another control node and publishes under a new topic.
//! Unacknowledged messages are not resent.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::mqtt::{self, Packet};
use crate::demo::process::Said;
use crate::protocol::{Notice, Published, Run, TopicsSaid, extend};
use crate::shown::Fleet;

/// The filter that a vehicle subscribes to. It matches all positions, including the vehicle's own.
const FILTER: &str = "fleet/+/+/place";

/// The interval between a vehicle's position messages.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of unacknowledged messages per vehicle.
const UNDER_WAY_MAX: usize = 1_000;

/// The interval between reports to the parent, and between pings to the control node.
const TELL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the vehicle waits for any packet before it drops the connection.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The MQTT keep-alive interval. Matches the vehicle's own idle timeout.
const KEEP_ALIVE_SECONDS: u16 = 10;

/// How long a vehicle waits before it connects to another control node.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs vehicle `number` until the demo ends, reconnecting whenever its connection is lost.
pub(super) async fn drive(number: usize, mut fleet: watch::Receiver<Fleet>, parent: mpsc::Sender<Said>) {
    for journey in 1.. {
        let Ok(open) = fleet.wait_for(|fleet| !fleet.doors.is_empty()).await.map(|fleet| fleet.clone())
        else {
            return;
        };
        if open.course.is_over {
            return;
        }
        // Spread the vehicles over all control nodes, and use a different one for each reconnection.
        let door = open.doors.iter().cycle().nth(number + journey);
        let Some((control, &address)) = door else { return };
        let mut journey = Journey::new(format!("vehicle-{number}/{journey}"));
        let Err(error) = journey.go(control, address, &fleet, &parent).await;
        if journey.is_subscribed {
            journey.published.is_over = true;
            journey.report();
            journey.said.push(TopicsSaid::Disconnected { who: journey.who.clone(), why: error.to_string() });
        }
        journey.tell(control, &parent).await;
        sleep(PAUSE).await;
    }
}

/// The state of one connection of a vehicle.
struct Journey {
    who: String,
    is_subscribed: bool,
    heard: BTreeMap<String, Vec<Run>>,
    published: Published,
    /// The numbers of the unacknowledged messages, by packet ID.
    under_way: BTreeMap<u16, u64>,
    /// The notices that have not been sent to the parent yet.
    said: Vec<TopicsSaid>,
}

impl Journey {
    fn new(who: String) -> Self {
        let published = Published::new(format!("fleet/{who}/place"));
        let (heard, under_way) = (BTreeMap::new(), BTreeMap::new());
        Self { who, is_subscribed: false, heard, published, under_way, said: Vec::new() }
    }

    /// Connects to `address`, then publishes and receives until the connection fails.
    async fn go(
        &mut self,
        control: &str,
        address: SocketAddr,
        fleet: &watch::Receiver<Fleet>,
        parent: &mpsc::Sender<Said>,
    ) -> io::Result<Infallible> {
        let mut stream = TcpStream::connect(address).await?;
        let mut output = mqtt::connect(&self.who, KEEP_ALIVE_SECONDS);
        let (mut input, mut heard_at) = (BytesMut::new(), Instant::now());
        let (mut tells, mut ticks) = (interval(TELL_INTERVAL), interval(PUBLISH_INTERVAL));
        tells.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            stream.write_all(&output).await?;
            output.clear();
            self.tell(control, parent).await;
            let course = fleet.borrow().course;
            self.published.round = course.round;
            self.published.is_over = course.is_over && self.under_way.is_empty();
            tokio::select! {
                biased;
                _ = tells.tick(), if self.is_subscribed => {
                    if Instant::now() - heard_at > SILENCE_MAX {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.report();
                    output.extend(mqtt::PING);
                }
                _ = ticks.tick(), if self.is_publishing() && !course.is_over => output.extend(self.publish()),
                read = stream.read_buf(&mut input) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    heard_at = Instant::now();
                    while let Some(packet) = mqtt::take(&mut input).map_err(io::Error::other)? {
                        output.extend(self.handle(packet)?);
                    }
                }
            }
        }
    }

    fn is_publishing(&self) -> bool {
        self.is_subscribed && self.under_way.len() < UNDER_WAY_MAX
    }

    /// Handles a packet from the control node. Returns the bytes to send in response, if any.
    fn handle(&mut self, packet: Packet) -> io::Result<Vec<u8>> {
        match packet {
            Packet::Connected(0) => return Ok(mqtt::subscribe(FILTER)),
            Packet::Subscribed(1) => {
                self.is_subscribed = true;
                self.said.push(TopicsSaid::Subscribed { who: self.who.clone(), is_program: false });
                // Report now, so that the parent knows from which number on subscribers must receive this
                // topic.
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
                    extend(self.heard.entry(topic).or_default(), number);
                }
                return Ok(id.map(mqtt::acknowledge).unwrap_or_default());
            }
            Packet::Acknowledged(id) => {
                if let Some(number) = self.under_way.remove(&id) {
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
        self.under_way.insert(id, number);
        mqtt::publish(&self.published.topic, id, &number.to_string())
    }

    fn report(&mut self) {
        if !self.heard.is_empty() {
            let topics = std::mem::take(&mut self.heard);
            self.said.push(TopicsSaid::Heard { who: self.who.clone(), topics });
        }
        self.said.push(TopicsSaid::Published(self.published.take()));
    }

    async fn tell(&mut self, control: &str, parent: &mpsc::Sender<Said>) {
        for said in self.said.drain(..) {
            // The send fails only if the demo is ending.
            let _ = parent.send(Said { node: control.to_owned(), notice: Some(Notice::Topics(said)) }).await;
        }
    }
}
