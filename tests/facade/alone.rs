//! Runs a cluster in which every pluggable component is replaced.

use std::sync::Arc;
use std::time::Duration;

use facade::{
    Clock, Double, Doubler, EventLog, FixedResolver, Load, MapStore, OwnerLog, Peers, Random, Sockets, Spans,
    Threads,
};
use phalanx::{Control, Environment, Requirements, Secret, SystemEntropy, TokioSpawn, Worker};
use tokio::time::{sleep, timeout};

/// The test's timeout, which is far longer than it needs.
const DEADLINE: Duration = Duration::from_secs(30);

fn environment(sockets: &Sockets, owner_log: &OwnerLog) -> std::io::Result<Environment> {
    Ok(Environment {
        network: Arc::new(sockets.clone()),
        wall_clock: Arc::new(Clock),
        entropy: Arc::new(Random(SystemEntropy::new())),
        resolver: Arc::new(FixedResolver),
        store: Arc::new(MapStore::default()),
        spawn: Arc::new(Threads(TokioSpawn::new()?)),
        observer: Arc::new(owner_log.clone()),
        meter: Some(Arc::new(Load)),
        ..Environment::real()?
    })
}

#[tokio::test]
async fn cluster_runs_on_custom_trait_implementations() -> Result<(), Box<dyn std::error::Error>> {
    let (sockets, owner_log, events) = (Sockets::default(), OwnerLog::default(), EventLog::default());
    let spans = Spans::default();
    let secret = Secret::generate(&SystemEntropy::new());
    let control = Control::builder("facade", &secret)
        .id("c")
        .listen("127.0.0.1:0")
        .environment(environment(&sockets, &owner_log)?)
        .tracer(spans.clone())
        .events::<Double>(events.clone());
    let control = control.start().await?;
    let worker = Worker::builder("facade", secret.worker_credential())
        .id("w")
        .listen("127.0.0.1:0")
        .environment(environment(&sockets, &owner_log)?)
        .tracer(spans.clone())
        .discover(Peers(control.local_addr().port()))
        .job::<Double>(Doubler);
    let worker = worker.start().await?;
    let work = async {
        control.wait_for_workers(&Requirements::default(), 2).await?;
        assert_eq!(control.worker(worker.id()).request::<Double>(21).await?, 42);
        assert_eq!(control.run::<Double>(4).await?, 8);
        // A task that may run on any worker has a span for each step of its path.
        while events.all() != [4, 8] || spans.ended().len() < 5 {
            sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, Box<dyn std::error::Error>>(())
    };
    timeout(DEADLINE, work).await??;
    assert!(owner_log.owners().iter().any(|owner| owner == control.boot()));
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
