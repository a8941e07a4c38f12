//! How lost events are reported. Events are never dropped silently: the handler receives each lost range as a
//! gap. First, a slow handler makes a small outbox overflow. Then a worker is killed during a task and
//! restarted.
//!
//! ```text
//! cargo run -p examples --bin events
//! ```

use std::error::Error;
use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{Config, TaskError};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing_subscriber::filter::LevelFilter;

/// The number of readings that the first task emits. It exceeds the in-flight limit plus the outbox capacity.
const READINGS: u64 = 5_000;

/// The limit on unacknowledged events that the worker buffers, in bytes. It holds a few dozen of this
/// example's sensor readings.
const OUTBOX_BYTES_MAX: usize = 4 << 10;

/// How long to wait for the next event.
const TIMEOUT: Duration = Duration::from_secs(30);

job_class! {
    /// A job class whose task emits numbered readings as events.
    struct Thermometer = "thermometer", version 1 { task: Measure => u64, event: u64, error: String }
}

#[derive(Serialize, Deserialize)]
struct Measure {
    readings: u64,
    then_wait: bool,
}

/// The task handler, which runs on the worker.
async fn probe(cx: TaskContext<Thermometer>, measure: Measure) -> Result<u64, String> {
    for reading in 1..=measure.readings {
        // `emit` waits only for the worker's local queue, never for the event handler on the control node.
        cx.emit(reading).await?;
    }
    if measure.then_wait {
        // Wait until the task is stopped or the worker shuts down.
        cx.recv().await;
    }
    Ok(measure.readings)
}

/// A call of the event handler, forwarded to `main`.
enum Entry {
    Reading(u64),
    Gap(RangeInclusive<u64>),
    Ended(Result<u64, TaskError<String>>),
}

/// The event handler, which runs on the control node. It blocks while `gate` is `false`, like a handler whose
/// database is down.
struct Logbook {
    gate: watch::Receiver<bool>,
    entries: mpsc::Sender<Entry>,
}

impl Logbook {
    async fn record(&self, entry: Entry) {
        // These calls fail only if `main` has returned.
        let _ = self.gate.clone().wait_for(|open| *open).await;
        let _ = self.entries.send(entry).await;
    }
}

impl EventHandler<Thermometer> for Logbook {
    type State = ();

    async fn event(&self, _: &EventContext, _: &mut (), reading: u64) {
        self.record(Entry::Reading(reading)).await;
    }

    async fn gap(&self, _: &EventContext, _: &mut (), missing: RangeInclusive<u64>) {
        self.record(Entry::Gap(missing)).await;
    }

    async fn ended(&self, _: &EventContext, _: &mut (), end: Result<u64, TaskError<String>>) {
        self.record(Entry::Ended(end)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::random();
    let (open_gate, gate) = watch::channel(false);
    let (sender, mut entries) = mpsc::channel(16);
    let control = Control::builder("weather", &secret)
        .id("observatory")
        .listen("127.0.0.1:0")
        .events::<Thermometer>(Logbook { gate, entries: sender })
        .start()
        .await?;
    let worker = worker(&control, &secret).await?;

    println!("the handler is blocked; the task still emits {READINGS} readings and finishes");
    let measure = Measure { readings: READINGS, then_wait: false };
    let emitted = control.worker(worker.id()).start::<Thermometer>(measure).await?.output().await?;
    println!("the handler resumes");
    open_gate.send_replace(true);
    let (handled, missing, end) = follow(&mut entries).await?;
    println!("  {handled} handled + {missing} missing = {emitted} emitted");
    assert_eq!(handled + missing, emitted, "each reading should be handled or be in exactly one gap");
    assert!(missing > 0, "the outbox should overflow");
    assert_eq!(end, Ok(emitted), "the task's result should never be evicted from the outbox");

    println!("\na task emits 3 readings and waits; its worker is killed and restarted");
    let measure = Measure { readings: 3, then_wait: true };
    let task = control.worker(worker.id()).start::<Thermometer>(measure).await?;
    for reading in 1..=3 {
        let entry = timeout(TIMEOUT, entries.recv()).await?;
        assert!(
            matches!(entry, Some(Entry::Reading(number)) if number == reading),
            "readings should arrive in order"
        );
        println!("  reading {reading}");
    }
    // Dropping the worker simulates a crash: the task gets no stop signal and reports no result.
    drop(worker);
    let worker = self::worker(&control, &secret).await?;
    let (handled, missing, end) = follow(&mut entries).await?;
    assert_eq!(
        (handled, missing),
        (0, u64::MAX - 3),
        "the gap should cover everything after the last handled reading"
    );
    assert_eq!(end, Err(TaskError::Lost), "the task should be lost when its worker restarts");
    assert_eq!(
        task.output().await,
        Err(TaskError::Lost),
        "a caller that awaits the output should get the same error"
    );

    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}

/// Starts the worker with a deliberately small outbox.
async fn worker(control: &Control, secret: &Secret) -> Result<Worker, Box<dyn Error>> {
    let mut config = Config::default();
    config.jobs.outbox_bytes_max = OUTBOX_BYTES_MAX;
    let worker = Worker::builder("weather", secret.worker_credential())
        .id("roof")
        .peers(control.local_addr())
        .config(config)
        .job::<Thermometer>(task_fn(probe))
        .start()
        .await?;
    worker.wait_ready().await?;
    Ok(worker)
}

/// Prints one task's readings and gaps until it ends. Returns the number of handled readings, the number of
/// missing readings and the task's result.
async fn follow(
    entries: &mut mpsc::Receiver<Entry>,
) -> Result<(u64, u64, Result<u64, TaskError<String>>), Box<dyn Error>> {
    let (mut handled, mut missing) = (0, 0);
    let mut run: Option<RangeInclusive<u64>> = None;
    while let Some(entry) = timeout(TIMEOUT, entries.recv()).await? {
        if let Entry::Reading(reading) = entry {
            handled += 1;
            let first = run.map_or(reading, |run| *run.start());
            run = Some(first..=reading);
            continue;
        }
        if let Some(run) = run.take() {
            println!("  readings {run:?}");
        }
        match entry {
            Entry::Reading(_) => {}
            Entry::Gap(gap) if *gap.end() == u64::MAX => {
                println!("  gap from {} to an unknown end", gap.start());
                missing += gap.end() - gap.start() + 1;
            }
            Entry::Gap(gap) => {
                println!("  gap {gap:?}");
                missing += gap.end() - gap.start() + 1;
            }
            Entry::Ended(end) => {
                println!("  ended: {end:?}");
                return Ok((handled, missing, end));
            }
        }
    }
    Err("the control node has stopped".into())
}
