//! Event loss is always reported: every lost event falls in a gap with known bounds. First, a slow handler
//! makes a small outbox overflow. Then a worker is killed in the middle of a task and restarts.
//!
//! ```text
//! cargo run -p examples --bin events
//! ```

use std::error::Error;
use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx::{
    Config, Control, EventContext, EventHandler, JobClass, JobHandler, NodeStatus, Nothing, Secret,
    StaticPeers, SystemEntropy, TaskContext, TaskError, Worker,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing_subscriber::filter::LevelFilter;

/// The number of readings that the first task emits. It exceeds what can be in flight and in the outbox
/// together.
const READINGS: u64 = 5_000;

/// The outbox limit for unacknowledged events, in bytes. It holds a few dozen readings.
const OUTBOX_BYTES_MAX: usize = 4 << 10;

/// How long the program waits for each expected event.
const PATIENCE: Duration = Duration::from_secs(30);

/// A job class whose task emits temperature readings.
struct Thermometer;

#[derive(Serialize, Deserialize)]
struct Measure {
    readings: u64,
    then_wait: bool,
}

impl JobClass for Thermometer {
    const NAME: &'static str = "thermometer";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = Measure;
    type Output = u64;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

/// The worker-side handler of [`Thermometer`].
struct Probe;

impl JobHandler<Thermometer> for Probe {
    async fn task(&self, cx: TaskContext<Thermometer>, measure: Measure) -> Result<u64, String> {
        for reading in 1..=measure.readings {
            // `emit` waits only for the worker's local queue, never for the handler on the control node.
            cx.emit(reading).await.map_err(|error| error.to_string())?;
        }
        if measure.then_wait {
            // Wait until the task is stopped or the worker goes away.
            cx.recv().await;
        }
        Ok(measure.readings)
    }
}

/// An event, gap or task result that the event handler passes to `main`.
enum Heard {
    Reading(u64),
    Gap(RangeInclusive<u64>),
    Ended(Result<u64, TaskError<String>>),
}

/// The event handler on the control node. It blocks while `gate` is closed, like a handler whose database is
/// down.
struct Logbook {
    gate: watch::Receiver<bool>,
    heard: mpsc::Sender<Heard>,
}

impl Logbook {
    async fn note(&self, heard: Heard) {
        // These fail only when the program is exiting.
        let _ = self.gate.clone().wait_for(|open| *open).await;
        let _ = self.heard.send(heard).await;
    }
}

impl EventHandler<Thermometer> for Logbook {
    type State = ();

    async fn event(&self, _: &EventContext, _: &mut (), reading: u64) {
        self.note(Heard::Reading(reading)).await;
    }

    async fn gap(&self, _: &EventContext, _: &mut (), missing: RangeInclusive<u64>) {
        self.note(Heard::Gap(missing)).await;
    }

    async fn ended(&self, _: &EventContext, _: &mut (), end: Result<u64, TaskError<String>>) {
        self.note(Heard::Ended(end)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::generate(&SystemEntropy::new());
    let (open_gate, gate) = watch::channel(false);
    let (sender, mut heard) = mpsc::channel(16);
    let control = Control::builder("weather", &secret)
        .id("observatory")
        .listen("127.0.0.1:0")
        .events::<Thermometer>(Logbook { gate, heard: sender })
        .start()
        .await?;
    let worker = worker(&control, &secret).await?;

    println!("the handler is blocked, but the task emits {READINGS} readings and finishes");
    let measure = Measure { readings: READINGS, then_wait: false };
    let emitted = control.worker(worker.id()).start::<Thermometer>(measure).await?.output().await?;
    println!("the handler resumes");
    open_gate.send_replace(true);
    let (handled, missing, end) = follow(&mut heard).await?;
    println!("  {handled} handled + {missing} missing = {emitted} emitted");
    assert_eq!(handled + missing, emitted, "each reading should be handled or in exactly one gap");
    assert!(missing > 0, "the outbox should have overflowed");
    assert_eq!(end, Ok(emitted), "the task's result should never be evicted");

    println!("\na task emits 3 readings and waits; its worker is killed and restarts");
    let measure = Measure { readings: 3, then_wait: true };
    let task = control.worker(worker.id()).start::<Thermometer>(measure).await?;
    for reading in 1..=3 {
        let came = timeout(PATIENCE, heard.recv()).await?;
        assert!(
            matches!(came, Some(Heard::Reading(number)) if number == reading),
            "readings should arrive in order"
        );
        println!("  reading {reading}");
    }
    // Dropping the worker simulates a crash: the task gets no stop signal and produces no result.
    drop(worker);
    let worker = self::worker(&control, &secret).await?;
    let (handled, missing, end) = follow(&mut heard).await?;
    assert_eq!((handled, missing), (0, u64::MAX - 3), "the gap after a crash should have no upper bound");
    assert_eq!(end, Err(TaskError::Lost), "the task should be lost when its worker restarts");
    assert_eq!(
        task.output().await,
        Err(TaskError::Lost),
        "the caller should see the same result as the handler"
    );

    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}

/// Starts the worker with an outbox that is too small for all readings.
async fn worker(control: &Control, secret: &Secret) -> Result<Worker, Box<dyn Error>> {
    let mut config = Config::default();
    config.jobs.outbox_bytes_max = OUTBOX_BYTES_MAX;
    let worker = Worker::builder("weather", secret.worker_credential())
        .id("roof")
        .discover(StaticPeers::new([control.local_addr()]))
        .config(config)
        .job::<Thermometer>(Probe)
        .start()
        .await?;
    worker.wait_for(NodeStatus::Ready).await;
    Ok(worker)
}

/// Prints one task's events until it ends. Returns the numbers of handled and missing events, and the task's
/// result.
async fn follow(
    heard: &mut mpsc::Receiver<Heard>,
) -> Result<(u64, u64, Result<u64, TaskError<String>>), Box<dyn Error>> {
    let (mut handled, mut missing) = (0, 0);
    let mut run: Option<RangeInclusive<u64>> = None;
    while let Some(came) = timeout(PATIENCE, heard.recv()).await? {
        if let Heard::Reading(reading) = came {
            handled += 1;
            let first = run.map_or(reading, |run| *run.start());
            run = Some(first..=reading);
            continue;
        }
        if let Some(run) = run.take() {
            println!("  readings {run:?}");
        }
        match came {
            Heard::Reading(_) => {}
            Heard::Gap(gap) if *gap.end() == u64::MAX => {
                println!("  gap from {} with no known end", gap.start());
                missing += gap.end() - gap.start() + 1;
            }
            Heard::Gap(gap) => {
                println!("  gap {gap:?}");
                missing += gap.end() - gap.start() + 1;
            }
            Heard::Ended(end) => {
                println!("  ended: {end:?}");
                return Ok((handled, missing, end));
            }
        }
    }
    Err("the control node has stopped".into())
}

#[test]
#[ignore = "run in a separate process by `released_examples_still_work`"]
fn program() -> Result<(), Box<dyn Error>> {
    main()
}
