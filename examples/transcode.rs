//! Sending commands to a running task. A worker transcodes a camera feed and reports its progress, and the
//! caller pauses, resumes and finishes the task.
//!
//! ```text
//! cargo run -p examples --bin transcode
//! ```

use std::error::Error;
use std::time::Duration;

use phalanx::prelude::*;
use tokio::time::sleep;

/// The simulated time to transcode one frame.
const FRAME_TIME: Duration = Duration::from_millis(10);

/// A command for a running task.
#[derive(Serialize, Deserialize)]
enum Knob {
    Pause,
    Resume,
    Finish,
}

job_class! {
    /// The job class that callers and workers share: a name, a version and the message types.
    struct Transcode = "transcode", version 1 {
        /// Asks whether the worker can read a format.
        request: String => bool,
        /// Transcodes a source and returns its number of frames.
        task: String => u64,
        /// A command that controls the task. The reply is the number of frames done so far.
        command: Knob => u64,
        /// Reports progress as the number of frames done so far.
        event: u64,
        error: String,
    }
}

/// The task handler, which runs on the worker. The task survives lost connections and ends when this function
/// returns.
async fn transcode(cx: TaskContext<Transcode>, source: String) -> Result<u64, String> {
    let (mut frames, mut is_paused) = (0, false);
    loop {
        tokio::select! {
            biased;
            signal = cx.recv() => match signal {
                Some(Signal::Command(knob, reply)) => {
                    reply.send(Ok(frames)).await;
                    match knob {
                        Knob::Pause => is_paused = true,
                        Knob::Resume => is_paused = false,
                        Knob::Finish => return Ok(frames),
                    }
                }
                Some(Signal::Stop { .. }) | None => return Err(format!("{source} was stopped at frame {frames}")),
                Some(Signal::Status(_)) => {}
            },
            () = sleep(FRAME_TIME), if !is_paused => {
                frames += 1;
                cx.emit(frames).await?;
            }
        }
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let secret = Secret::random(); // or parse a string from `secret.expose()`

    // The control node handles the task's events. In a cluster with several control nodes, use `peers` to
    // give each the addresses of some others.
    let control = Control::builder("media", &secret)
        .id("control-1")
        .listen("127.0.0.1:0") // the default is `0.0.0.0:7000`
        .events::<Transcode>(event_fn(async |cx: EventContext, frame| {
            println!("  {}: frame {frame} is done", cx.worker);
        }))
        .start()
        .await?;

    // Workers get a credential instead of the full secret, so they cannot impersonate a control node.
    let worker = Worker::builder("media", secret.worker_credential())
        .id("camera-7")
        .peers(control.local_addr())
        .job::<Transcode>(request_fn(async |format| Ok(format == "h264")).with(task_fn(transcode)))
        .start()
        .await?;
    worker.wait_ready().await?;

    // Any control node can call any worker, even one that is connected to another control node.
    let camera = control.worker(worker.id());
    println!("reads h264: {}", camera.request::<Transcode>("h264".to_owned()).await?);
    let task = camera.start::<Transcode>("the harbour".to_owned()).await?;
    sleep(5 * FRAME_TIME).await;
    let paused = task.command(Knob::Pause).await?;
    println!("paused after {paused} frames");
    sleep(5 * FRAME_TIME).await;
    let resumed = task.command(Knob::Resume).await?;
    assert_eq!(paused, resumed, "a paused task should make no progress");
    println!("resumed after {resumed} frames");
    sleep(5 * FRAME_TIME).await;
    let finished = task.command(Knob::Finish).await?;
    let output = task.output().await?;
    assert_eq!(finished, output);
    println!("finished: {output} frames");

    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}
