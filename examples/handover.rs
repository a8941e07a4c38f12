//! Handing over an event handler's state. A control node leaves while a task sends events. Another control
//! node continues with the same handler state, and no event is lost or repeated.
//!
//! ```text
//! cargo run -p examples --bin handover
//! ```

use std::error::Error;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{DrainOptions, IntoPeers, TaskError};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing_subscriber::filter::LevelFilter;

/// The number of parcels that the worker weighs.
const PARCELS: u64 = 600;
const PARCEL_TIME: Duration = Duration::from_millis(5);

/// The control node that hosts the worker leaves the cluster after the example task has reported this many
/// parcels.
const LEAVE_AFTER: u64 = 150;

/// How long to wait for the next event.
const TIMEOUT: Duration = Duration::from_secs(30);

job_class! {
    /// A job class whose task weighs a number of parcels.
    struct Scale = "scale", version 1 { task: u64 => u64, event: u64, error: String }
}

/// The task handler, which runs on the worker. Emits each parcel's weight and returns the total.
async fn weigh(cx: TaskContext<Scale>, parcels: u64) -> Result<u64, String> {
    let mut sum = 0;
    for parcel in 1..=parcels {
        sum += parcel;
        cx.send_event(parcel).await?;
        sleep(PARCEL_TIME).await;
    }
    Ok(sum)
}

/// The event handler's state for one task. It moves with the worker to the new owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Tally {
    count: u64,
    sum: u64,
}

/// A record of one handler call: the control node, the event's sequence number and the resulting state.
#[derive(Clone, Copy)]
struct Handled {
    on: &'static str,
    sequence: u64,
    tally: Tally,
    ended: bool,
}

/// The event handler, which runs on the control nodes.
struct Clerk {
    on: &'static str,
    handled: mpsc::Sender<Handled>,
}

impl Clerk {
    async fn report(&self, sequence: u64, tally: Tally, ended: bool) {
        // Sending fails only if `main` has returned.
        let _ = self.handled.send(Handled { on: self.on, sequence, tally, ended }).await;
    }
}

impl EventHandler<Scale> for Clerk {
    type State = Tally;

    async fn event(&self, cx: &EventContext, tally: &mut Tally, weight: u64) {
        *tally = Tally { count: tally.count + 1, sum: tally.sum + weight };
        self.report(cx.sequence, *tally, false).await;
    }

    async fn ended(&self, cx: &EventContext, tally: &mut Tally, _: Result<u64, TaskError<String>>) {
        self.report(cx.sequence, *tally, true).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::random();
    let (sender, mut handled) = mpsc::channel(1_024);
    let athens = control("athens", &secret, "", sender.clone()).await?;
    let sparta = control("sparta", &secret, athens.local_addr(), sender).await?;
    for control in [&athens, &sparta] {
        control.wait_ready().await?;
    }
    let worker = Worker::builder("post", secret.worker_credential())
        .id("scale-1")
        .peers([athens.local_addr(), sparta.local_addr()])
        .job::<Scale>(task_fn(weigh))
        .start()
        .await?;
    worker.wait_ready().await?;
    let owner = worker.owner().ok_or("a ready worker has an owner")?;
    let (departing, remaining) = if owner == *athens.id() { (athens, sparta) } else { (sparta, athens) };

    println!("{} owns the worker; the task is started through {}", departing.id(), remaining.id());
    let task = remaining.worker(worker.id()).start::<Scale>(PARCELS).await?;
    let mut ledger = Ledger::default();
    while ledger.tally.count < LEAVE_AFTER {
        ledger.record(timeout(TIMEOUT, handled.recv()).await?.ok_or("all control nodes have stopped")?);
    }
    println!("after {} parcels, {} starts to drain", ledger.tally.count, departing.id());
    let leaving = tokio::spawn(async move {
        let drained = departing.drain(DrainOptions::default()).await.finished().await;
        departing.shutdown().await;
        drained
    });
    while !ledger.ended {
        ledger.record(timeout(TIMEOUT, handled.recv()).await?.ok_or("all control nodes have stopped")?);
    }
    let drained = leaving.await?;
    println!("{owner} handed over {} of {} workers", drained.moved, drained.total);
    assert_eq!((drained.moved, drained.blocked.len()), (drained.total, 0), "nothing should block the drain");
    for (on, first, last) in &ledger.batches {
        println!("  handled on {on}: parcels {first} to {last}");
    }
    let Tally { count, sum } = ledger.tally;
    println!("the handler on {} counted {count} parcels with a total weight of {sum}", remaining.id());
    println!("the task returned a total weight of {}", task.output().await?);
    assert_eq!((count, sum), (PARCELS, task.output().await?), "the handler's totals should match the task's");
    let owners: Vec<&str> = ledger.batches.iter().map(|(on, ..)| *on).collect();
    assert_eq!(
        owners,
        [owner.as_str(), remaining.id().as_str()],
        "event handling should move once, with the worker"
    );

    worker.shutdown().await;
    remaining.shutdown().await;
    Ok(())
}

/// Checks that events are handled in order, with none skipped or repeated.
#[derive(Default)]
struct Ledger {
    tally: Tally,
    ended: bool,
    /// Runs of consecutive parcels handled by one control node: the node, the first parcel and the last
    /// parcel.
    batches: Vec<(&'static str, u64, u64)>,
}

impl Ledger {
    fn record(&mut self, handled: Handled) {
        let Handled { on, sequence, tally, ended } = handled;
        assert_eq!(sequence, self.tally.count + 1, "no event should be skipped or repeated");
        self.ended = ended;
        if ended {
            assert_eq!(tally, self.tally, "`ended` should see the state that the last event left");
            return;
        }
        assert_eq!(tally.count, sequence, "the state should include all earlier events");
        self.tally = tally;
        match self.batches.last_mut() {
            Some((same, _, last)) if *same == on => *last = sequence,
            _ => self.batches.push((on, sequence, sequence)),
        }
    }
}

async fn control(
    name: &'static str,
    secret: &Secret,
    peers: impl IntoPeers,
    handled: mpsc::Sender<Handled>,
) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("post", secret).id(name).listen("127.0.0.1:0").peers(peers);
    Ok(builder.expected_controls(2).events::<Scale>(Clerk { on: name, handled }).start().await?)
}
