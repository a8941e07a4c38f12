//! A lost worker is reported as disconnected, and a restarted one is a new generation of the same worker.

use std::time::Duration;

use phalanx::{CallError, ClusterEvent, NodeStatus, Notice, Reason, TaskError};
use tests::{Cluster, EntryKind, Probe, ProbeCommand, ProbeRequest, Work, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn lost_worker_is_reported_as_disconnected_immediately() {
    let mut cluster = Cluster::start(&["gone-c1", "gone-c2"], &["gone-w"]).await;
    let (owner, other) = (cluster.ring_owner("gone-w"), cluster.non_owner("gone-w"));
    let mut events = cluster.control(&owner).subscribe();
    drop(cluster.take_worker("gone-w"));
    soon("the owner reports the disconnection", async {
        loop {
            match events.next().await {
                Some(ClusterEvent::Worker { worker, status: NodeStatus::NotConnected, .. })
                    if worker.as_str() == "gone-w" =>
                {
                    return;
                }
                Some(_) => {}
                None => panic!("the event stream of a running control node ended"),
            }
        }
    })
    .await;
    for control in [&owner, &other] {
        let answer =
            cluster.through(control, "gone-w").request::<Probe>(ProbeRequest::Echo(1, String::new())).await;
        assert_eq!(answer, Err(CallError::NotExecuted(Reason::NotConnected)), "{control}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_lost_worker_ends_with_unknown_outcome() {
    let mut cluster = Cluster::start(&["doubt-c1", "doubt-c2"], &["doubt-w"]).await;
    let calls: Vec<_> = [cluster.ring_owner("doubt-w"), cluster.non_owner("doubt-w")]
        .iter()
        .zip(1..)
        .map(|(control, number)| {
            let handle = cluster.through(control, "doubt-w");
            tokio::spawn(async move { handle.request::<Probe>(ProbeRequest::Hang(number)).await })
        })
        .collect();
    cluster.ledger.wait_begun(1).await;
    cluster.ledger.wait_begun(2).await;
    drop(cluster.take_worker("doubt-w"));
    for call in calls {
        let answer = soon("the call ends long before its deadline", call).await.unwrap();
        assert!(matches!(answer, Err(CallError::Unknown(_))), "{answer:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_is_new_boot_and_its_tasks_are_lost() {
    let mut cluster = Cluster::start(&["boot-c1", "boot-c2"], &["boot-w"]).await;
    let controls = [cluster.ring_owner("boot-w"), cluster.non_owner("boot-w")];
    let mut tasks = Vec::new();
    for control in &controls {
        tasks.push(cluster.through(control, "boot-w").start::<Probe>(Work::Listen).await.unwrap());
    }
    tasks[0].command(ProbeCommand::Emit(3)).await.unwrap();
    let old = cluster.record.wait_events(tasks[0].id(), 3).await[0].generation;

    drop(cluster.take_worker("boot-w"));
    cluster.add_worker("boot-w").await;
    cluster.settled().await;
    for (control, number) in controls.iter().zip(1..) {
        let handle = cluster.through(control, "boot-w");
        let answer = handle.request::<Probe>(ProbeRequest::Echo(number, "back".into())).await;
        assert_eq!(answer.map(|answer| answer.text), Ok("back".into()), "{control}");
    }
    for task in &tasks {
        assert_eq!(soon("the task is reported as lost", task.output()).await, Err(TaskError::Lost));
        let command = soon("a command to the lost task fails", task.command(ProbeCommand::Note(1))).await;
        assert_eq!(command, Err(CallError::NotExecuted(Reason::OtherGeneration)));
        let stop = soon("a stop of the lost task fails", task.stop(Duration::from_secs(1))).await;
        assert_eq!(stop, Err(CallError::NotExecuted(Reason::OtherGeneration)));
        let sent = soon("a transfer to the lost task fails", task.send_bytes("late")).await;
        assert_eq!(sent, Err(phalanx::TransferError::Refused(Reason::OtherGeneration)));
    }
    let seen = cluster.record.wait_ended(tasks[0].id()).await;
    let [.., gap, end] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!(gap.what, EntryKind::Gap(4..=u64::MAX), "the gap should have no upper bound");
    assert_eq!(end.what, EntryKind::Ended(Err(TaskError::Lost)));
    let task = cluster.through(&controls[0], "boot-w").start::<Probe>(Work::Count(1)).await.unwrap();
    assert!(cluster.record.wait_ended(task.id()).await[0].generation > old);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_worker_wins_name_conflict_and_keeps_its_tasks() {
    let mut cluster = Cluster::start(&["twin-c1"], &["twin-w"]).await;
    let first = cluster.take_worker("twin-w");
    let worker = || cluster.through("twin-c1", "twin-w");
    let task = worker().start::<Probe>(Work::Listen).await.unwrap();
    let second = cluster.worker_builder("twin-w").start().await.unwrap();
    for node in [&second, &first] {
        let has_notice =
            || node.notices().borrow().iter().any(|notice| matches!(notice, Notice::NameTwice { .. }));
        until("both workers report the name conflict", async || has_notice()).await;
    }
    assert_eq!((second.owner(), first.status()), (None, NodeStatus::Ready));
    let answer = worker().request::<Probe>(ProbeRequest::Echo(1, "first".into())).await;
    assert_eq!(answer.unwrap().text, "first");
    let tasks = worker().tasks().await.unwrap();
    assert!(tasks.iter().any(|running| running.task == *task.id()), "{tasks:?}");
    second.shutdown().await;
    first.shutdown().await;
    cluster.shutdown().await;
}
