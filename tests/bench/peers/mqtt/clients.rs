//! The process that runs all MQTT clients of one broker.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::packets::{BrokerPacket, Incoming, connect, subscribe};
use super::traffic::{Connection, Pattern, Traffic};
use crate::Failure;
use crate::client::{Client, NoCaller, reply, serve_orders};
use crate::order::{Measurement, Order};

/// The number of clients that connect concurrently.
const CONNECTING_MAX: usize = 64;

/// How long a client may take to connect and subscribe.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// How long to wait for outstanding messages before they count as lost.
const ARRIVE_MAX: Duration = Duration::from_secs(10);

/// Connects the clients and executes orders. `arguments` are the publishers' address, the subscribers'
/// address, the number of publishers, the number of subscribers, the QoS, and whether the subscribers'
/// sessions are persistent.
pub(crate) async fn clients(arguments: &[&str]) -> Result<(), Failure> {
    let [publish_at, subscribe_at, publishers, subscribers, qos, is_durable] = arguments else {
        return Err("the MQTT clients need two addresses, two client counts, a QoS and a session type".into());
    };
    let (publish_at, subscribe_at) = ((*publish_at).to_owned(), (*subscribe_at).to_owned());
    let (publishers, subscribers, qos) = (publishers.parse()?, subscribers.parse()?, qos.parse()?);
    let is_durable: bool = is_durable.parse()?;
    // Use one thread, because cross-thread wakeups would cost more than the clients' own work.
    let all = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let filter = |subscriber| match (publishers, subscribers) {
                (1, _) => topic(0),
                (all, 1) if all > 1 => topic("+"),
                _ => topic(subscriber),
            };
            let subscribing = (0..subscribers)
                .map(|number| client(&subscribe_at, 's', number, is_durable, Some((filter(number), qos))));
            let sending = (0..publishers).map(|number| client(&publish_at, 'p', number, false, None));
            let clients = Connected {
                subscribers: stream::iter(subscribing).buffered(CONNECTING_MAX).try_collect().await?,
                publishers: stream::iter(sending).buffered(CONNECTING_MAX).try_collect().await?,
                qos,
            };
            reply("ready")?;
            serve_orders(clients).await
        })
    });
    all.await?
}

/// Returns the topic of a publisher.
fn topic(publisher: impl std::fmt::Display) -> String {
    format!("bench/{publisher}/heat")
}

/// Connects one client and, if `subscription` is given, subscribes with that filter and QoS.
async fn client(
    address: &str,
    kind: char,
    number: usize,
    is_persistent: bool,
    subscription: Option<(String, u8)>,
) -> Result<Connection, Failure> {
    let connecting = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut incoming = Incoming::new(64);
        // Include the process ID, because the broker may still remember the previous process's clients.
        let name = format!("{}-{kind}{number}", std::process::id());
        let requests = [
            Some(connect(&name, is_persistent)?),
            subscription.map(|(filter, qos)| subscribe(&filter, qos)).transpose()?,
        ];
        for packet in requests.into_iter().flatten() {
            stream.write_all(&packet).await?;
            let response = loop {
                if let Some(response) = incoming.next()? {
                    break response;
                }
                incoming.fill(&mut stream).await?;
            };
            if response != BrokerPacket::Accepted {
                return Err(format!("unexpected packet while connecting: {response:?}").into());
            }
        }
        Ok(Arc::new(Mutex::new(stream)))
    };
    timeout(CONNECT_MAX, connecting).await.map_err(|_| "timed out connecting to the broker")?
}

struct Connected {
    publishers: Vec<Connection>,
    subscribers: Vec<Connection>,
    qos: u8,
}

impl Connected {
    async fn exchange(
        &self,
        (batch, batches): (u32, u32),
        per_second: u32,
        duration: Duration,
    ) -> Result<Measurement, Failure> {
        let (publishers, subscribers) = (self.publishers.len(), self.subscribers.len());
        let fan_out = if publishers == 1 { u32::try_from(subscribers)? } else { 1 };
        let pattern = Pattern { qos: self.qos, batch, batches, fan_out };
        let traffic = Arc::new(Traffic::new(pattern, publishers));
        // Dropping the set aborts the subscribers. By then, every message has arrived or is lost.
        let mut receiving = JoinSet::new();
        for stream in &self.subscribers {
            receiving.spawn(traffic.clone().receive(stream.clone()));
        }
        let mut publishing = JoinSet::new();
        for (number, stream) in self.publishers.iter().enumerate() {
            publishing.spawn(traffic.clone().publish(number, topic(number), stream.clone()));
        }
        let begin = Instant::now();
        let all = async {
            if per_second == 0 {
                traffic.flood(duration).await;
            } else {
                traffic.pace(per_second, duration).await;
            }
            let (mut messages, mut latencies_us) = (0, Vec::new());
            while let Some(published) = publishing.join_next().await {
                let published = published??;
                messages += published.messages;
                latencies_us.extend(published.latencies_us);
            }
            Ok::<_, Failure>((messages * u64::from(fan_out), latencies_us))
        };
        let (messages, latencies_us) = tokio::select! {
            all = timeout(duration + ARRIVE_MAX, all) => all.map_err(|_| "timed out waiting for all messages to arrive")??,
            Some(ended) = receiving.join_next() => match ended?? {},
        };
        let seconds = begin.elapsed().as_secs_f64();
        Ok(Measurement { calls: messages as f64, ..Measurement::from_latencies(latencies_us, 0, seconds) })
    }
}

impl Client for Connected {
    type Caller = NoCaller;

    async fn callers(&self, _: usize) -> Result<Vec<NoCaller>, Failure> {
        Err("MQTT clients do not make calls".into())
    }

    async fn execute(&self, order: &Order) -> Result<Measurement, Failure> {
        match order {
            Order::Messages { batch, batches, per_second, duration_ms } => {
                self.exchange((*batch, *batches), *per_second, Duration::from_millis(*duration_ms)).await
            }
            _ => Err(format!("MQTT clients do not support the order `{order}`").into()),
        }
    }
}
