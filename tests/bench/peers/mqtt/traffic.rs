//! The MQTT workload of one order. Publishers wait for earlier messages to arrive before sending more, so
//! that no broker has to drop any.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, interval, sleep};

use super::packets::{BrokerPacket, Incoming, acknowledge, publish};
use crate::Failure;

/// The size of a subscriber's receive buffer.
const MESSAGES_BYTES: usize = 64 << 10;
const ACKNOWLEDGEMENTS_BYTES: usize = 1 << 10;

/// A client's connection. It is locked by the benchmark workload that is currently running.
pub(super) type Connection = Arc<Mutex<TcpStream>>;

/// The QoS, batching and fan-out of the workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern {
    pub(super) qos: u8,
    /// The number of messages that a publisher sends in one write.
    pub(super) batch: u32,
    /// The maximum number of batches in flight per publisher.
    pub(super) batches: u32,
    /// The number of subscribers that receive each message.
    pub(super) fan_out: u32,
}

/// The flow-control state of one publisher.
struct Flow {
    /// For each batch of messages in flight, the number of deliveries and acknowledgements that have yet to
    /// arrive.
    missing: Vec<AtomicU32>,
    /// The number of batches that the publisher should have sent by now.
    due: AtomicU64,
    changed: Notify,
}

impl Flow {
    fn is_free(&self, slot: usize) -> bool {
        self.missing[slot].load(Ordering::Relaxed) == 0
    }

    /// Counts one delivery or acknowledgement for the batch in `slot`.
    fn settle(&self, slot: u32) -> Result<(), Failure> {
        let missing = self.missing.get(slot as usize).ok_or("received a message for an unknown batch")?;
        match missing.fetch_sub(1, Ordering::Relaxed) {
            0 => return Err("received a duplicate message".into()),
            1 => self.changed.notify_one(),
            _ => {}
        }
        Ok(())
    }
}

/// The state that all publishers and subscribers share during one benchmark run.
pub(super) struct Traffic {
    pattern: Pattern,
    flows: Vec<Flow>,
    /// Whether the order's duration has elapsed, so that no more batches become due.
    is_over: AtomicBool,
}

/// The result of one publisher's run.
#[derive(Default)]
pub(super) struct Published {
    /// The number of messages published.
    pub(super) messages: u64,
    /// The latency of each batch. Only recorded if one batch is in flight at a time.
    pub(super) latencies_us: Vec<f64>,
}

impl Traffic {
    pub(super) fn new(pattern: Pattern, publishers: usize) -> Self {
        let flow = |_| Flow {
            missing: (0..pattern.batches).map(|_| AtomicU32::new(0)).collect(),
            due: AtomicU64::new(0),
            changed: Notify::new(),
        };
        Self { pattern, flows: (0..publishers).map(flow).collect(), is_over: AtomicBool::new(false) }
    }

    /// Lets all publishers send for `duration`, as fast as their messages arrive.
    pub(super) async fn flood(&self, duration: Duration) {
        let due = |count| {
            for flow in &self.flows {
                flow.due.store(count, Ordering::Relaxed);
                flow.changed.notify_one();
            }
        };
        due(u64::MAX);
        sleep(duration).await;
        self.is_over.store(true, Ordering::Relaxed);
        due(0);
    }

    /// Paces the publishers for `duration`. Allows `per_second` batches of messages per second in total, and
    /// assigns them to the publishers round-robin.
    pub(super) async fn pace(&self, per_second: u32, duration: Duration) {
        let mut ticks = interval(Duration::from_millis(1));
        let begin = ticks.tick().await;
        let mut flows = self.flows.iter().cycle();
        let mut released = 0;
        while begin.elapsed() < duration {
            ticks.tick().await;
            let due = (begin.elapsed().as_secs_f64() * f64::from(per_second)) as usize;
            for flow in flows.by_ref().take(due - released) {
                flow.due.fetch_add(1, Ordering::Relaxed);
                flow.changed.notify_one();
            }
            released = due;
        }
        self.is_over.store(true, Ordering::Relaxed);
        self.flows.iter().for_each(|flow| flow.changed.notify_one());
    }

    /// Publishes batches of messages as they become due. Returns when the benchmark run is over and all
    /// messages have arrived.
    pub(super) async fn publish(
        self: Arc<Self>,
        publisher: usize,
        topic: String,
        connection: Connection,
    ) -> Result<Published, Failure> {
        let mut stream = connection.lock_owned().await;
        let Pattern { qos, batch, batches, fan_out } = self.pattern;
        let flow = &self.flows[publisher];
        let batch_of = |slot: u32| -> Result<Vec<u8>, Failure> {
            // Packet IDs start at 1 and identify the batch slot.
            let ids = slot * batch + 1..=(slot + 1) * batch;
            let packets =
                ids.map(|id| publish(&topic, qos, u16::try_from(id)?, u32::try_from(publisher)?, slot));
            Ok(packets.collect::<Result<Vec<_>, Failure>>()?.concat())
        };
        let packets = (0..batches).map(batch_of).collect::<Result<Vec<_>, _>>()?;
        let mut incoming = Incoming::new(ACKNOWLEDGEMENTS_BYTES);
        let (mut published, mut sent, mut slot) = (Published::default(), 0, 0);
        let mut alone_since = None;
        loop {
            if let Some(since) = alone_since.take_if(|_| flow.is_free(slot)) {
                let took: Duration = Instant::now() - since;
                published.latencies_us.push(took.as_secs_f64() * 1e6);
            }
            if flow.is_free(slot) && sent < flow.due.load(Ordering::Relaxed) {
                flow.missing[slot].store(batch * (fan_out + u32::from(qos > 0)), Ordering::Relaxed);
                alone_since = (batches == 1).then(Instant::now);
                stream.write_all(&packets[slot]).await?;
                (sent, slot) = (sent + 1, (slot + 1) % packets.len());
                continue;
            }
            if self.is_over.load(Ordering::Relaxed) && (0..packets.len()).all(|slot| flow.is_free(slot)) {
                published.messages = sent * u64::from(batch);
                return Ok(published);
            }
            tokio::select! {
                biased;
                () = flow.changed.notified() => {}
                more = incoming.fill(&mut stream) => {
                    more?;
                    while let Some(packet) = incoming.next()? {
                        let BrokerPacket::Acknowledged { id } = packet else {
                            return Err(format!("unexpected packet for a publisher: {packet:?}").into());
                        };
                        flow.settle((u32::from(id) - 1) / batch)?;
                    }
                }
            }
        }
    }

    /// Receives messages and acknowledges those with an ID, until the connection fails.
    pub(super) async fn receive(self: Arc<Self>, connection: Connection) -> Result<!, Failure> {
        let mut stream = connection.lock_owned().await;
        let mut incoming = Incoming::new(MESSAGES_BYTES);
        let (mut arrived, mut answers) = (Vec::new(), Vec::new());
        loop {
            incoming.fill(&mut stream).await?;
            while let Some(packet) = incoming.next()? {
                let BrokerPacket::Message { publisher, slot, id } = packet else {
                    return Err(format!("unexpected packet for a subscriber: {packet:?}").into());
                };
                answers.extend(id.into_iter().flat_map(acknowledge));
                arrived.push((publisher, slot));
            }
            // Send the acknowledgements first, because this task is aborted once the last message is counted.
            stream.write_all(&answers).await?;
            answers.clear();
            for (publisher, slot) in arrived.drain(..) {
                self.flows
                    .get(publisher as usize)
                    .ok_or("received a message from an unknown publisher")?
                    .settle(slot)?;
            }
        }
    }
}
