//! When a worker's owner fails, another control node takes the worker over, and its tasks are unaffected.

use std::time::Duration;

use phalanx::{CallOptions, NodeId, NodeStatus, Placement, StartError};
use tests::{
    Cluster, EntryKind, OWN_ADDRESS, Probe, ProbeCommand, ProbeEvent, ProbeRequest, RecordEntry, Work, first,
    soon,
};
use tokio::time::Instant;

/// Asserts that every event was handled, in order. After a crash an event may be redelivered with the same
/// sequence number, and the handler's state resumes from the checkpoint that the worker stored.
fn assert_no_gap(entries: &[RecordEntry]) {
    let mut last = 0;
    for seen in entries {
        assert!(!matches!(seen.what, EntryKind::Gap(_)), "{seen:?}");
        assert!(seen.sequence <= last + 1, "{} came after {last}: {entries:?}", seen.sequence);
        assert_eq!(seen.before, seen.sequence - 1, "the handler's state should match the event: {seen:?}");
        if let EntryKind::Event(ProbeEvent::Number(number)) = seen.what {
            assert_eq!(number, seen.sequence, "{seen:?}");
        }
        last = last.max(seen.sequence);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_fail_over_and_their_tasks_continue() {
    let workers = ["lost-w1", "lost-w2", "lost-w3"];
    let mut cluster = Cluster::start(&["lost-c1", "lost-c2", "lost-c3"], &workers).await;
    let worker = workers[0];
    let (owner, survivor) = (cluster.ring_owner(worker), cluster.non_owner(worker));
    let handle = cluster.through(&survivor, worker);
    let task = handle.start::<Probe>(Work::Tick(20)).await.unwrap();
    cluster.record.wait_events(task.id(), 10).await;
    let waiting = tokio::spawn({
        let task = task.clone();
        async move { task.output().await }
    });
    let in_flight = tokio::spawn({
        let options = CallOptions { deadline: Duration::from_secs(3), ..CallOptions::default() };
        let handle = handle.clone().with(options);
        async move {
            let since = Instant::now();
            (handle.request::<Probe>(ProbeRequest::Hang(1)).await, since.elapsed())
        }
    });
    cluster.ledger.wait_begun(1).await;

    drop(cluster.take_control(&owner));
    let (answer, took) = soon("the in-flight request ends", in_flight).await.unwrap();
    assert!(answer.is_err() && took < Duration::from_secs(4), "{answer:?} after {took:?}");
    let elsewhere = |seen: &[RecordEntry]| seen.iter().filter(|seen| seen.control != owner).count() >= 10;
    cluster.record.wait_for("events arrive at another control node", task.id(), elsewhere).await;
    cluster.settled().await;

    assert_eq!(task.command(ProbeCommand::Note(3)).await, Ok(1));
    task.command(ProbeCommand::Finish).await.unwrap();
    assert_eq!(soon("the earlier caller gets the output", waiting).await.unwrap(), Ok("3".into()));
    assert_eq!(soon("a later caller gets the output", task.output()).await, Ok("3".into()));
    assert_no_gap(&cluster.record.wait_ended(task.id()).await);
    for (name, number) in workers.iter().zip(10..) {
        assert_eq!(cluster.worker(name).status(), NodeStatus::Ready);
        for control in cluster.controls() {
            let handle = control.worker(NodeId::new(name).unwrap());
            let echo = handle.request::<Probe>(ProbeRequest::Echo(number, "on".into()));
            assert_eq!(echo.await.unwrap().text, "on");
        }
    }
    assert_eq!(
        (cluster.ledger.begun(1), cluster.ledger.was_dropped(1)),
        (1, true),
        "the request should start once and be cancelled"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_stay_on_their_standby_after_ring_changes() {
    let workers: Vec<String> = (0..12).map(|number| format!("once-w{number}")).collect();
    let workers: Vec<&str> = workers.iter().map(String::as_str).collect();
    let mut cluster = Cluster::start(&["once-c1", "once-c2", "once-c3", "once-c4"], &workers).await;
    let lost = cluster.ring_owner(workers[0]);
    let survivor = cluster.non_owner(workers[0]);
    let orphans: Vec<&str> =
        workers.iter().copied().filter(|worker| cluster.ring_owner(worker) == lost).collect();
    let placement = first("the placement fails over to first standbys", async || {
        let control = cluster.control(&survivor);
        let placement = control.ownership().borrow().placement().clone();
        let with_standbys = Placement::with_heirs(&control.cluster().borrow().roster);
        (placement == with_standbys).then_some(placement)
    })
    .await;
    let first_standby = |worker: &&str| {
        let owner = placement.owner_of(&NodeId::new(worker).unwrap()).unwrap();
        owner.standbys[0].to_string()
    };
    let standbys: Vec<String> = orphans.iter().map(first_standby).collect();
    drop(cluster.take_control(&lost));
    let lost = NodeId::new(&lost).unwrap();
    first("the ring has changed", async || {
        let control = cluster.control(&survivor);
        let ownership = control.ownership().borrow().clone();
        (!ownership.placement().owner_nodes().contains(&lost)).then_some(())
    })
    .await;
    let owners: Vec<String> = orphans.iter().map(|worker| cluster.ring_owner(worker)).collect();
    assert_eq!(owners, standbys);
    cluster.settled().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_outlives_all_control_nodes() {
    let mut cluster = Cluster::start(&[], &[]).await;
    cluster.adopt_control(cluster.control_builder("alone-c1").listen(OWN_ADDRESS).start().await.unwrap());
    cluster.add_worker("alone-w").await;
    cluster.formed().await;
    let task = cluster.through("alone-c1", "alone-w").start::<Probe>(Work::Tick(10)).await.unwrap();
    cluster.record.wait_events(task.id(), 5).await;
    let old = cluster.take_control("alone-c1");
    let address = old.local_addr().to_string();
    old.shutdown().await;
    drop(old);
    let before = cluster.record.of(task.id()).len();
    // Restart with the same name and port but no stored state. The handler's state survives only in the
    // worker's checkpoint.
    let control = first("the port is free again", async || {
        match cluster.control_builder("alone-c1").listen(&address).start().await {
            Ok(control) => Some(control),
            Err(StartError::Bind(_)) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await;
    cluster.adopt_control(control);
    assert_no_gap(&cluster.record.wait_events(task.id(), before + 20).await);
    cluster.shutdown().await;
}
