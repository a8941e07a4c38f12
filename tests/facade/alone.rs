//! Runs a cluster in which every pluggable component is replaced.

use std::sync::Arc;
use std::time::Duration;

use facade::{
    Bits, Census, Clock, Double, Doubler, Heard, Load, Names, Peers, Shelf, Sockets, Spans, Threads,
};
use phalanx::{Control, Environment, Requirements, Secret, SystemEntropy, TokioSpawn, Worker};
use tokio::time::{sleep, timeout};

/// The test's timeout, which is far longer than it needs.
const DEADLINE: Duration = Duration::from_secs(30);

fn environment(sockets: &Sockets, census: &Census) -> std::io::Result<Environment> {
    Ok(Environment {
        network: Arc::new(sockets.clone()),
        wall_clock: Arc::new(Clock),
        entropy: Arc::new(Bits(SystemEntropy::new())),
        resolver: Arc::new(Names),
        store: Arc::new(Shelf::default()),
        spawn: Arc::new(Threads(TokioSpawn::new()?)),
        observer: Arc::new(census.clone()),
        meter: Some(Arc::new(Load)),
        ..Environment::real()?
    })
}

#[tokio::test]
async fn a_cluster_runs_on_implementations_that_know_the_facade() -> Result<(), Box<dyn std::error::Error>> {
    let (sockets, census, heard) = (Sockets::default(), Census::default(), Heard::default());
    let spans = Spans::default();
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder("facade", &secret)
        .id("c")
        .listen("127.0.0.1:0")
        .environment(environment(&sockets, &census)?)
        .tracer(spans.clone())
        .events::<Double>(heard.clone());
    let control = control.start().await?;
    let worker = Worker::builder("facade", secret.worker_credential())
        .id("w")
        .listen("127.0.0.1:0")
        .environment(environment(&sockets, &census)?)
        .tracer(spans.clone())
        .discover(Peers(control.local_addr().port()))
        .job::<Double>(Doubler);
    let worker = worker.start().await?;
    let work = async {
        control.wait_for_workers(&Requirements::default(), 2).await?;
        assert_eq!(control.worker(worker.id()).request::<Double>(21).await?, 42);
        assert_eq!(control.run::<Double>(4).await?, 8);
        // A task that may run on any worker has a span for each step of its path.
        while heard.all() != [4, 8] || spans.ended().len() < 5 {
            sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, Box<dyn std::error::Error>>(())
    };
    timeout(DEADLINE, work).await??;
    assert!(census.owners().iter().any(|owner| owner == control.boot()));
    assert!(sockets.sent() > 0);
    let discovery = worker.discovery().borrow().clone();
    assert_eq!(discovery.strategies[0].name, "Peers");
    assert!(
        discovery.sockets.iter().any(|socket| socket.node.as_ref() == Some(control.id())),
        "{discovery:?}"
    );
    worker.shutdown().await;
    control.shutdown().await;
    Ok(())
}
