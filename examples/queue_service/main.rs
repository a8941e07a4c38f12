//! A web service with a durable queue. Each instance is an HTTP server, a control node and a worker.
//!
//! ```text
//! export SECRET=$(phalanx secret generate)
//! NAME=web-1 DATA=web-1.redb cargo run -p examples --bin queue_service
//!
//! curl -X POST localhost:8080/reports/order-17 -d 500    # prints the report's path, such as /v2/0
//! curl localhost:8080/v2/0                               # its state, progress or result
//! curl -X DELETE localhost:8080/v2/0                     # cancels it
//! ```
//!
//! For a cluster, start three instances with `INSTANCES=3`, their own `HTTP` and `LISTEN` addresses, and the same
//! `PEERS`. To deploy, send SIGTERM to one at a time, start it again, and wait until `/ready` succeeds. With `RELEASE=1`,
//! an instance stands for the previous build, which knows only version 1 of the job class.

mod report;
mod routes;

use std::time::Duration;

use anyhow::Context;
use phalanx::prelude::*;
use phalanx::{Environment, FileStore, Resources};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use self::report::{OldReport, ProgressRecorder, Report};

/// How long the running reports may take after SIGTERM. Those that need longer run again on another instance.
const GRACE: Duration = Duration::from_secs(30);

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

#[tokio::main]
pub(crate) async fn main() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let secret: Secret = std::env::var("SECRET").context("set SECRET")?.parse()?;
    let name = setting("NAME", "web");
    let listen = setting("LISTEN", "127.0.0.1:7000");
    let peers = setting("PEERS", &listen);
    let peers = Vec::from_iter(peers.split(','));
    let is_current = setting("RELEASE", "2") != "1";

    // Without a store on disk, the queue would last only as long as the process.
    let store = FileStore::open(setting("DATA", "reports.redb"))?;
    let recorder = ProgressRecorder::default();
    let mut control = Control::builder("reports", &secret)
        .id(&name)
        .listen(&listen)
        .peers(peers.clone())
        .expected_controls(setting("INSTANCES", "1").parse()?)
        .environment(Environment::real()?.with_store(store))
        .events::<OldReport>(recorder.clone());
    let mut worker = Worker::builder("reports", &secret)
        .id(&format!("{name}-worker"))
        .peers(peers)
        .resources(Resources::new().cores(4.0))
        .job::<OldReport>(task_fn(report::handle::<OldReport>));
    if is_current {
        control = control.events::<Report>(recorder.clone());
        worker = worker.job::<Report>(task_fn(report::handle::<Report>));
    }

    let control = control.start().await?;
    recorder.attach(control.state());
    control.wait_ready().await?;
    let worker = worker.start().await?;

    let app = routes::router(&control, is_current).await?;
    let listener = TcpListener::bind(setting("HTTP", "127.0.0.1:8080")).await?;
    eprintln!("listening on {}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(async move { _ = terminate.recv().await }).await?;

    // The control node stops last, because it may be the one that records the worker's results.
    if tokio::time::timeout(GRACE, worker.finish_tasks()).await.is_err() {
        eprintln!("stopping the remaining reports");
    }
    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}
