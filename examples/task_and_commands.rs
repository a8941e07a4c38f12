//! A countdown task that reports progress as events, accepts commands and receives a large transfer on a
//! separate stream.
//!
//! ```text
//! cargo run -p examples --bin task_and_commands
//! ```

use std::error::Error;
use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx::TaskError;
use phalanx::prelude::*;
use tracing_subscriber::filter::LevelFilter;

job_class! {
    /// A job class whose task counts down to a launch.
    struct Launch = "launch", version 1 {
        task: u32 => String,
        command: Action => u32,
        event: Progress,
        error: String,
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Hold,
    Resume,
}

#[derive(Debug, Serialize, Deserialize)]
enum Progress {
    Fuelled { bytes: u64 },
    Count(u32),
    Holding,
}

/// The task handler, which runs on the worker. A task lasts until the handler's `task` method returns.
struct Pad;

impl JobHandler<Launch> for Pad {
    async fn task(&self, cx: TaskContext<Launch>, from: u32) -> Result<String, String> {
        let mut fuel = cx.transfer().await.ok_or("the worker is shutting down")?;
        let mut bytes = 0;
        while let Some(chunk) = fuel.next().await {
            bytes += chunk?.len() as u64;
        }
        cx.send_event(Progress::Fuelled { bytes }).await?;

        let (mut count, mut holding) = (from, false);
        while count > 0 {
            tokio::select! {
                biased;
                signal = cx.recv() => match signal {
                    Some(Signal::Command(Action::Hold, reply)) => {
                        holding = true;
                        cx.send_event(Progress::Holding).await?;
                        reply.send(Ok(count)).await;
                    }
                    Some(Signal::Command(Action::Resume, reply)) => {
                        holding = false;
                        reply.send(Ok(count)).await;
                    }
                    Some(Signal::Stop { .. }) | None => return Err(format!("scrubbed at {count}")),
                    Some(Signal::Status(_)) => {}
                },
                () = tokio::time::sleep(Duration::from_millis(100)), if !holding => {
                    cx.send_event(Progress::Count(count)).await?;
                    count -= 1;
                }
            }
        }
        Ok(format!("lift-off from {} with {bytes} bytes of fuel", cx.worker()))
    }
}

/// The event handler, which runs on the control node.
struct Monitor;

impl EventHandler<Launch> for Monitor {
    type State = u32;

    async fn event(&self, cx: &EventContext, seen: &mut u32, progress: Progress) {
        *seen += 1;
        println!("  event {} of {}: {progress:?}", cx.sequence, cx.worker);
    }

    async fn gap(&self, cx: &EventContext, _: &mut u32, missing: RangeInclusive<u64>) {
        println!("  events {missing:?} of {} were lost", cx.worker);
    }

    async fn ended(&self, cx: &EventContext, seen: &mut u32, end: Result<String, TaskError<String>>) {
        println!("  the task on {} ended after {seen} events: {end:?}", cx.worker);
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::random();
    let control = Control::builder("cape", &secret)
        .id("houston")
        .listen("127.0.0.1:0")
        .events::<Launch>(Monitor)
        .start()
        .await?;
    let worker = Worker::builder("cape", &secret)
        .id("pad-39a")
        .peers(control.local_addr())
        .job::<Launch>(Pad)
        .start()
        .await?;
    worker.wait_ready().await?;
    let pad: NodeId = "pad-39a".parse()?;

    println!("starting a countdown from 6");
    let task = control.worker(&pad).start::<Launch>(6).await?;
    let receipt = task.send_bytes(vec![7; 3 << 20]).await?;
    println!(
        "sent {} bytes; the hash that the worker computed starts with {:02x?}",
        receipt.bytes,
        &receipt.blake3[..4]
    );

    tokio::time::sleep(Duration::from_millis(250)).await;
    println!("hold: at {}", task.command(Action::Hold).await?);
    tokio::time::sleep(Duration::from_millis(300)).await;
    println!("resume: at {}", task.command(Action::Resume).await?);
    println!("output: {}", task.output().await?);

    println!("\nstarting another countdown and stopping it");
    let task = control.worker(&pad).start::<Launch>(1_000).await?;
    task.send_bytes("a little").await?;
    tokio::time::sleep(Duration::from_millis(250)).await;
    task.stop(Duration::from_secs(1)).await?;
    println!("output: {:?}", task.output().await);

    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}
