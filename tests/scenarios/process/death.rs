//! When a worker's process dies abruptly, only programs that asked to be kept survive.

use std::process::Command;
use std::time::Duration;

use phalanx::TaskError;
use phalanx_drivers::process::{Exit, LogState, Program, Run};
use tests::{first, soon, until};

use super::apart::Apart;
use super::stage::{Stage, marker, policy, processes, shell};

/// Starts a program that ignores SIGTERM and has a child outside its process group and a grandchild.
async fn start(stage: &Stage, worker: &str, marker: &str) -> Program {
    let script = format!(
        "trap '' TERM HUP; setsid sleep {marker} & sh -c 'sleep {marker} & wait' & echo before; read x; sleep {marker}"
    );
    let handle = stage.worker(worker);
    let run = shell(&script);
    let program = first("the worker joins and the program starts", async || {
        phalanx_drivers::process::run(&handle, run.clone()).await.ok()
    })
    .await;
    until("all processes are running", async || processes(marker).len() == 3).await;
    program
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_killed_leaves_no_process() {
    let folder = tempfile::tempdir().unwrap();
    let stage = Stage::start("killed-c", folder.path().to_owned(), []).await;
    let mut worker = Apart::start(&stage, "killed-w", folder.path(), "kill");
    let sleeps = marker(11);
    let _program = start(&stage, "killed-w", &sleeps).await;
    worker.kill();
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    stage.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_dropped_leaves_no_process_even_where_programs_may_be_kept() {
    let folder = tempfile::tempdir().unwrap();
    let keeps = policy(folder.path()).allow_keeping();
    let mut stage = Stage::start("stops-c", folder.path().to_owned(), [("stops-w", keeps)]).await;
    let sleeps = marker(13);
    let _program = start(&stage, "stops-w", &sleeps).await;
    drop(stage.cluster.take_worker("stops-w"));
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    stage.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_supervisor_that_is_killed_takes_its_program_with_it_and_the_task_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let policy = policy(folder.path());
    let stage = Stage::start("super-c", folder.path().to_owned(), [("super-w", policy)]).await;
    let sleeps = marker(14);
    let program =
        stage.shell("super-w", &format!("echo $PPID; setsid sleep {sleeps} & sleep {sleeps}")).await;
    until("both processes are running", async || processes(&sleeps).len() == 2).await;
    let said =
        stage.listener.wait(&program, "the program prints its parent's PID", |said| said.len() == 2).await;
    let parent = super::stage::text(&said, phalanx_drivers::process::Stream::Stdout);
    let killed = Command::new("kill").args(["-KILL", parent.trim()]).status().unwrap();
    assert!(killed.success());
    let end = soon("the task ends", program.finished()).await;
    let expected =
        matches!(end, Err(TaskError::Failed(phalanx_drivers::process::ProcessError::SupervisorLost(_))));
    assert!(expected, "{end:?}");
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    let page = program.follow(0, Duration::ZERO).await.unwrap();
    let page = program.follow(page.next, Duration::ZERO).await.unwrap();
    assert_eq!(page.state, LogState::Lost);
    stage.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_kills_the_orphans_of_a_supervisor_that_died_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let stage = Stage::start("orphans-c", folder.path().to_owned(), []).await;
    let mut worker = Apart::start(&stage, "orphans-w", folder.path(), "keep");
    let (handle, [orphans, kept]) = (stage.worker("orphans-w"), [15, 16].map(marker));
    let start = async |run: Run| {
        first("the program starts", async || phalanx_drivers::process::run(&handle, run.clone()).await.ok())
            .await
    };
    let bystander = start(shell(&format!("exec sleep {kept}")).keep()).await;
    let program =
        start(shell(&format!("echo $PPID; sleep {orphans} & env -i setsid sleep {orphans} >&- 2>&- & wait")))
            .await;
    let said =
        stage.listener.wait(&program, "the program prints its parent's PID", |said| said.len() == 2).await;
    stage.listener.wait(&bystander, "the kept program starts", |said| !said.is_empty()).await;
    until("all processes are running", async || {
        processes(&orphans).len() == 2 && processes(&kept).len() == 1
    })
    .await;

    worker.signal("-STOP");
    let supervisor = super::stage::text(&said, phalanx_drivers::process::Stream::Stdout);
    assert!(Command::new("kill").args(["-KILL", supervisor.trim()]).status().unwrap().success());
    worker.kill();
    // Wait for the supervisor to exit, which releases its lock.
    until("the supervisor is gone", async || {
        !processes("--phalanx-supervise").contains(&supervisor.trim().parse().unwrap())
    })
    .await;
    let _again = Apart::start(&stage, "orphans-w", folder.path(), "keep");
    until("the orphans are killed", async || processes(&orphans).is_empty()).await;
    first("the kept program is readopted", async || bystander.signal(15).await.ok()).await;
    assert_eq!(soon("the kept program ends", bystander.finished()).await.unwrap().exit, Exit::Signal(15));
    stage.cluster.shutdown().await;
}
