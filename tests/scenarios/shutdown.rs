//! Nodes shut down gracefully even on an overloaded machine.

use std::thread;

use tests::{Cluster, Probe, ProbeCommand, Work, logs, soon};
use tokio::runtime::Runtime;

/// The number of clusters that run at once. That many overload the machine, so that threads are delayed at
/// arbitrary points.
const THREADS: usize = 8;
const ROUNDS: usize = 60;

/// Starts a cluster, runs one task, and shuts the cluster down. If `number` is even, a second control node
/// joins after the start.
async fn run_cluster(number: usize) {
    let (control, worker) = (format!("stops-c{number}"), format!("stops-w{number}"));
    let mut cluster = Cluster::start(&[&control], &[&worker]).await;
    if number.is_multiple_of(2) {
        cluster.add_control(&format!("stops-d{number}")).await;
        cluster.formed().await;
    }
    let task = cluster.through(&control, &worker).start::<Probe>(Work::Tick(5)).await.unwrap();
    cluster.record.wait_events(task.id(), 2).await;
    task.command(ProbeCommand::Finish).await.unwrap();
    soon("the task ends", task.output()).await.unwrap();
    cluster.shutdown().await;
}

#[test]
#[ignore = "slow: starts 480 clusters, which takes two minutes"]
fn shutdown_never_hangs() {
    // The log line does not name its node.
    if test_kit::rerun_in_own_process() {
        return;
    }

    let threads: Vec<_> = (0..THREADS)
        .map(|lane| {
            thread::spawn(move || {
                // Dropping a runtime waits for its blocking tasks.
                (0..ROUNDS)
                    .for_each(|round| Runtime::new().unwrap().block_on(run_cluster(lane * ROUNDS + round)));
            })
        })
        .collect();
    for lane in threads {
        lane.join().unwrap();
    }
    assert_eq!(logs().with(&["a shutdown stage timed out"]), Vec::<String>::new());
}
