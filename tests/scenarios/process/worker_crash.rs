//! When a worker's process dies abruptly, only programs that asked to be kept survive.

use std::time::Duration;

use phalanx::TaskError;
use phalanx_drivers::process::{Exit, LogState, Program, Run};
use test_kit::TestDirectory;
use tests::{first, soon, until};

use super::fixture::{Fixture, kill, marker, policy, processes, shell};
use super::worker_process::WorkerProcess;

/// Starts a program that ignores SIGTERM and has a child outside its process group and a grandchild.
async fn start(fixture: &Fixture, worker: &str, marker: &str) -> Program {
    let script = format!(
        "trap '' TERM HUP; setsid sleep {marker} & sh -c 'sleep {marker} & wait' & echo before; read x; sleep {marker}"
    );
    let handle = fixture.worker(worker);
    let run = shell(&script);
    let program = first("the worker joins and the program starts", async || {
        phalanx_drivers::process::run(&handle, run.clone()).await.ok()
    })
    .await;
    until("all processes are running", async || processes(marker).len() == 3).await;
    program
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_worker_leaves_no_process() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("killed-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "killed-w", directory.path(), "kill");
    let sleeps = marker();
    let _program = start(&fixture, "killed-w", &sleeps).await;
    worker.kill();
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_worker_leaves_no_process_even_if_policy_allows_keeping() {
    let directory = TestDirectory::new();
    let keeps = policy(directory.path()).allow_keeping();
    let mut fixture = Fixture::start("stops-c", directory.path().to_owned(), [("stops-w", keeps)]).await;
    let sleeps = marker();
    let _program = start(&fixture, "stops-w", &sleeps).await;
    drop(fixture.cluster.take_worker("stops-w"));
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_supervisor_ends_its_program_and_fails_the_task() {
    let directory = TestDirectory::new();
    let policy = policy(directory.path());
    let fixture = Fixture::start("super-c", directory.path().to_owned(), [("super-w", policy)]).await;
    let sleeps = marker();
    let program =
        fixture.shell("super-w", &format!("echo $PPID; setsid sleep {sleeps} & sleep {sleeps}")).await;
    until("both processes are running", async || processes(&sleeps).len() == 2).await;
    let events = fixture
        .event_log
        .wait(&program, "the program prints its parent's PID", |events| events.len() == 2)
        .await;
    let parent = super::fixture::text(&events, phalanx_drivers::process::Stream::Stdout);
    kill(parent.trim());
    let end = soon("the task ends", program.finished()).await;
    let expected =
        matches!(end, Err(TaskError::Failed(phalanx_drivers::process::ProcessError::SupervisorLost(_))));
    assert!(expected, "{end:?}");
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    let page = program.follow(0, Duration::ZERO).await.unwrap();
    let page = program.follow(page.next, Duration::ZERO).await.unwrap();
    assert_eq!(page.state, LogState::Lost);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_worker_kills_orphans_of_dead_supervisor() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("orphans-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "orphans-w", directory.path(), "keep");
    let (handle, [orphans, kept]) = (fixture.worker("orphans-w"), [marker(), marker()]);
    let start = async |run: Run| {
        first("the program starts", async || phalanx_drivers::process::run(&handle, run.clone()).await.ok())
            .await
    };
    let bystander = start(shell(&format!("exec sleep {kept}")).keep()).await;
    let program =
        start(shell(&format!("echo $PPID; sleep {orphans} & env -i setsid sleep {orphans} >&- 2>&- & wait")))
            .await;
    let events = fixture
        .event_log
        .wait(&program, "the program prints its parent's PID", |events| events.len() == 2)
        .await;
    fixture.event_log.wait(&bystander, "the kept program starts", |events| !events.is_empty()).await;
    until("all processes are running", async || {
        processes(&orphans).len() == 2 && processes(&kept).len() == 1
    })
    .await;

    worker.signal("STOP");
    let supervisor = super::fixture::text(&events, phalanx_drivers::process::Stream::Stdout);
    kill(supervisor.trim());
    worker.kill();
    // Wait for the supervisor to exit, which releases its lock.
    until("the supervisor is gone", async || {
        !processes("--phalanx-supervise").contains(&supervisor.trim().parse().unwrap())
    })
    .await;
    let _again = WorkerProcess::start(&fixture, "orphans-w", directory.path(), "keep");
    until("the orphans are killed", async || processes(&orphans).is_empty()).await;
    first("the kept program is readopted", async || bystander.signal(15).await.ok()).await;
    assert_eq!(soon("the kept program ends", bystander.finished()).await.unwrap().exit, Exit::Signal(15));
    fixture.cluster.shutdown().await;
}
