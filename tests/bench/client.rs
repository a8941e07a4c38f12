//! The client side of a benchmark: a process that reads orders from stdin and writes each result to stdout.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::Failure;
use crate::order::{Measurement, Order};

/// The maximum number of calls in flight in [`each_millisecond`]. Further calls count as failed.
const CALLS_IN_FLIGHT_MAX: usize = 32_768;

/// A load generator that makes one call at a time.
pub(crate) trait Caller: Send + 'static {
    /// Sends a request and waits for its response, which has the same size.
    fn call(&mut self, payload: Bytes) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The client of a system under test.
pub(crate) trait Client: Send + Sync {
    type Caller: Caller;

    /// Creates `count` callers that run concurrently.
    fn callers(&self, count: usize) -> impl Future<Output = Result<Vec<Self::Caller>, Failure>> + Send;

    /// Spawns a caller's loop on the runtime that suits this client best.
    fn start<F>(&self, task: F) -> impl Future<Output = Option<F::Output>> + Send
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = tokio::spawn(task);
        async move { task.await.ok() }
    }

    /// Executes any order other than [`Order::Calls`].
    fn execute(&self, order: &Order) -> impl Future<Output = Result<Measurement, Failure>> + Send {
        let refusal = format!("this client does not support the order `{order}`");
        async move { Err(refusal.into()) }
    }
}

/// The uninhabited caller type of clients that make no calls.
pub(crate) enum NoCaller {}

impl Caller for NoCaller {
    async fn call(&mut self, _: Bytes) -> Result<(), Failure> {
        match *self {}
    }
}

/// A caller that sends each call to the next of several servers.
pub(crate) struct RoundRobin<C> {
    servers: Vec<C>,
    next: usize,
}

impl<C: Clone> RoundRobin<C> {
    /// Creates a caller that starts at server number `first`, modulo the number of servers.
    pub(crate) fn new(servers: &[C], first: usize) -> Self {
        Self { servers: servers.to_vec(), next: first }
    }
}

impl<C: Caller> Caller for RoundRobin<C> {
    async fn call(&mut self, payload: Bytes) -> Result<(), Failure> {
        let turn = self.next.checked_rem(self.servers.len()).ok_or("there is no server to call")?;
        self.next = turn + 1;
        self.servers[turn].call(payload).await
    }
}

/// A client whose callers share one handle per server, and call the servers in turn.
pub(crate) struct Servers<C>(pub(crate) Vec<C>);

impl<C: Caller + Clone + Sync> Client for Servers<C> {
    type Caller = RoundRobin<C>;

    async fn callers(&self, count: usize) -> Result<Vec<Self::Caller>, Failure> {
        Ok((0..count).map(|number| RoundRobin::new(&self.0, number)).collect())
    }
}

/// Executes orders from stdin until it is closed.
pub(crate) async fn serve_orders(client: impl Client) -> Result<(), Failure> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let outcome = match line.parse()? {
            Order::Calls { concurrency, bytes, duration_ms } => {
                let duration = Duration::from_millis(duration_ms);
                match client.callers(concurrency).await {
                    Ok(callers) => Ok(closed_loop(&client, callers, bytes, duration).await),
                    Err(error) => Err(error),
                }
            }
            other => client.execute(&other).await,
        };
        match outcome {
            Ok(figures) => reply(&figures.to_string())?,
            Err(error) => reply(&format!("error {}", error.to_string().replace('\n', " ")))?,
        }
    }
    Ok(())
}

/// Writes one line to the parent process and flushes it. The line is either the greeting, which signals that
/// this process is ready, or the result of an order.
pub(crate) fn reply(line: &str) -> Result<(), Failure> {
    let mut output = std::io::stdout().lock();
    writeln!(output, "{line}")?;
    Ok(output.flush()?)
}

/// Waits until stdin is closed, which happens when the parent process exits or drops this one.
pub(crate) async fn wait_for_stdin_eof() -> Result<(), Failure> {
    let mut rest = Vec::new();
    tokio::io::stdin().take(1 << 20).read_to_end(&mut rest).await?;
    Ok(())
}

/// Runs each caller for `duration`, starting its next call as soon as the previous one returns.
pub(crate) async fn closed_loop<C: Caller>(
    client: &impl Client,
    callers: Vec<C>,
    bytes: usize,
    duration: Duration,
) -> Measurement {
    let payload = Bytes::from(vec![7; bytes]);
    let begin = Instant::now();
    let end = begin + duration;
    let tasks: Vec<_> =
        callers.into_iter().map(|caller| client.start(call_until(caller, payload.clone(), end))).collect();
    let (mut latencies_us, mut failed) = (Vec::new(), 0);
    for task in tasks {
        match task.await {
            Some((latencies, failures)) => {
                latencies_us.extend(latencies);
                failed += failures;
            }
            None => failed += 1,
        }
    }
    Measurement::from_latencies(latencies_us, failed, begin.elapsed().as_secs_f64())
}

async fn call_until<C: Caller>(mut caller: C, payload: Bytes, end: Instant) -> (Vec<f64>, u64) {
    let (mut latencies_us, mut failed) = (Vec::new(), 0);
    let mut before = Instant::now();
    while before < end {
        let outcome = caller.call(payload.clone()).await;
        let now = Instant::now();
        match outcome {
            Ok(()) => latencies_us.push((now - before).as_secs_f64() * 1e6),
            Err(error) => {
                if failed == 0 {
                    eprintln!("a call failed: {error}");
                }
                failed += 1;
            }
        }
        before = now;
    }
    (latencies_us, failed)
}

/// Starts one call per millisecond, whether or not earlier calls have returned (an open loop). Latency counts
/// from the scheduled time, so a stall is charged to every call that it delays. Prints the number of failures of each kind.
pub(crate) async fn each_millisecond<C: Caller + Clone>(
    client: &impl Client,
    caller: C,
    bytes: usize,
    duration: Duration,
) -> Measurement {
    let payload = Bytes::from(vec![7; bytes]);
    let begin = Instant::now();
    let mut ticks = metronome(begin, duration);
    let mut calls = FuturesUnordered::new();
    let (mut latencies_us, mut failures) = (Vec::new(), BTreeMap::<String, u64>::new());
    let mut record = |outcome: Option<Result<f64, String>>| match outcome
        .unwrap_or_else(|| Err("with a panic".to_owned()))
    {
        Ok(latency_us) => latencies_us.push(latency_us),
        Err(kind) => *failures.entry(kind).or_default() += 1,
    };
    while let Some(due) = ticks.recv().await {
        while let Some(Some(outcome)) = calls.next().now_or_never() {
            record(outcome);
        }
        if calls.len() >= CALLS_IN_FLIGHT_MAX {
            record(Some(Err("at the benchmark's limit on calls in flight".to_owned())));
            continue;
        }
        let (mut caller, payload) = (caller.clone(), payload.clone());
        calls.push(client.start(async move {
            let outcome = caller.call(payload).await;
            let seconds = due.elapsed().as_secs_f64();
            outcome.map(|()| seconds * 1e6).map_err(|error| format!("after {seconds:.0} s with {error:?}"))
        }));
    }
    while let Some(outcome) = calls.next().await {
        record(outcome);
    }
    failures.iter().for_each(|(kind, count)| eprintln!("bench: {count} calls failed {kind}"));
    Measurement::from_latencies(latencies_us, failures.values().sum(), begin.elapsed().as_secs_f64())
}

/// Sends a tick every millisecond from a separate thread. Tokio's timers can be a millisecond late, which
/// would dominate the measured latency.
fn metronome(begin: Instant, duration: Duration) -> mpsc::Receiver<Instant> {
    let (ticks, receiver) = mpsc::channel(CALLS_IN_FLIGHT_MAX);
    std::thread::spawn(move || {
        let mut due = begin;
        while due < begin + duration && ticks.blocking_send(due).is_ok() {
            due += Duration::from_millis(1);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
    receiver
}
