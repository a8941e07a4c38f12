//! A program's deadlines: its stop grace period, its timeout, and the lease that enforces `stop-after`.

use std::time::Duration;

use phalanx::{OnDisconnect, TaskError, TaskState, WorkerHandle};
use phalanx_drivers::process::{Exit, ProcessError, Program, Run, Stream, run};
use test_kit::TestDirectory;
use tests::{Cluster, first, known_result, soon, until};

use super::fixture::{Fixture, WORKER, fixture, marker, policy, processes, shell};
use super::worker_process::WorkerProcess;

const HOUR: Duration = Duration::from_secs(3_600);

async fn start(worker: &WorkerHandle, program: &Run) -> Program {
    first("the program starts", async || run(worker, program.clone()).await.ok()).await
}

/// Waits for the program's task to end, and returns its final state and the reason.
async fn exit_status(worker: &WorkerHandle, program: &Program) -> (TaskState, String) {
    let note = async || worker.task_note(program.task().id()).await.ok()??.ending;
    let exit_status = first("the task ends", note).await;
    (exit_status.state, exit_status.words)
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_shutdown_honors_task_stop_grace() {
    let directory = TestDirectory::new();
    let mut fixture =
        Fixture::start("grace-c", directory.path().to_owned(), [("grace-w", policy(directory.path()))]).await;
    let program = fixture.run("grace-w", shell("trap '' TERM; echo ready; read x").open_stdin()).await;
    fixture.event_log.wait_text(&program, Stream::Stdout, "ready\n").await;
    let handle = fixture.worker("grace-w");
    handle.set_stop_grace(program.task().id(), HOUR).await.unwrap();
    let worker = fixture.cluster.take_worker("grace-w");
    let shutdown = tokio::spawn(async move { worker.shutdown().await });
    let left = async || handle.stop_progress().await.ok()?.named.first()?.ends_in_ms;
    assert!(Duration::from_millis(first("the task gets a kill deadline", left).await) > HOUR / 2);
    // The worker may shut down before its response arrives.
    let _ = program.close_stdin().await;
    soon("the worker shuts down once its task ends", shutdown).await.unwrap();
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn program_that_exceeds_timeout_fails_regardless_of_exit_status() {
    let worker = fixture().worker(WORKER);
    for (on_term, grace, exit) in [("exit 0", HOUR, Exit::Code(0)), ("", Duration::ZERO, Exit::Signal(9))] {
        let script = format!("trap '{on_term}' TERM; while :; do sleep 0.05; done");
        let program = fixture().run(WORKER, shell(&script).timeout(Duration::from_secs(2))).await;
        worker.set_stop_grace(program.task().id(), grace).await.unwrap();
        let end = soon("the program is stopped", program.finished()).await;
        assert!(
            matches!(&end, Err(TaskError::Failed(ProcessError::ExitedBadly(end))) if end.exit == exit),
            "{end:?}"
        );
        let reason = "it exceeded its timeout of 2s, and was stopped".to_owned();
        assert_eq!(exit_status(&worker, &program).await, (TaskState::Failed, reason));
    }
    let program = fixture().run(WORKER, Run::new("env").timeout(HOUR)).await;
    let finished = soon("the program ends before its timeout", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stdout_bytes), (Exit::Code(0), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn deadlines_are_enforced_while_worker_is_frozen_or_dead() {
    let directories = [(); 2].map(|()| TestDirectory::new());
    let mut config = Cluster::config();
    config.jobs.beat_interval = Duration::from_millis(200);
    let fixture = Fixture::start_with(config, "lease-c", directories[0].path().to_owned(), []).await;
    let spawn_worker = |name: &str, index: usize| {
        WorkerProcess::start_with_script(
            "SILENCE_MS=2000 exec \"$0\" \"$@\"",
            &fixture,
            name,
            directories[index].path(),
            "keep",
            None,
        )
    };
    let (frozen, mut killed) = (spawn_worker("lease-frozen", 0), spawn_worker("lease-killed", 1));
    let stop_after = OnDisconnect::StopAfter { milliseconds: 1_000 };
    let [at_frozen, at_killed] =
        ["lease-frozen", "lease-killed"].map(|name| fixture.worker(name).on_disconnect(stop_after));
    let running = marker();
    // The script prints `ready` only after its first lease would have expired, and exits with 0 on SIGTERM.
    let script = format!(
        "trap 'exit 0' TERM; sleep 4; echo ready; while test -d {}; do sleep 0.05; done",
        directories[0].path().display()
    );
    let leased = shell(&script).argument(&running).must_succeed();
    let programs = [
        (&at_frozen, start(&at_frozen, &leased).await),
        (&at_killed, start(&at_killed, &leased.keep()).await),
    ];
    for (_, program) in &programs {
        fixture.event_log.wait_text(program, Stream::Stdout, "ready\n").await;
    }
    let timed = shell("exec sleep $0").argument(&running).keep().timeout(Duration::from_secs(2));
    let timed = start(&fixture.worker("lease-killed"), &timed).await;
    fixture.event_log.wait(&timed, "the program starts", |events| !events.is_empty()).await;

    frozen.signal("STOP");
    killed.kill();
    until("the supervisors stop all three programs", async || processes(&running).is_empty()).await;
    frozen.signal("CONT");
    let _again = spawn_worker("lease-killed", 1);
    for (worker, program) in &programs {
        let (state, reason) = exit_status(worker, program).await;
        assert!(state == TaskState::Killed && reason.contains("stop-after"), "{state:?}: {reason}");
    }
    let end = known_result("the timeout is reported", async || timed.finished().await).await;
    assert!(matches!(end, Err(TaskError::Failed(ProcessError::ExitedBadly(_)))), "{end:?}");
    fixture.cluster.shutdown().await;
}
