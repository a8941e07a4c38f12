//! A program's deadlines: its stop grace period, its timeout, and the lease that enforces `stop-after`.

use std::time::Duration;

use phalanx::{OnDisconnect, TaskError, TaskState, WorkerHandle};
use phalanx_drivers::process::{Exit, ProcessError, Program, Run, Stream, run};
use tests::{Cluster, first, known_end, soon, until};

use super::apart::Apart;
use super::stage::{Stage, WORKER, marker, policy, processes, shell, stage};

const HOUR: Duration = Duration::from_secs(3_600);

async fn start(worker: &WorkerHandle, program: &Run) -> Program {
    first("the program starts", async || run(worker, program.clone()).await.ok()).await
}

/// Waits for the program's task to end, and returns its final state and the reason.
async fn ending(worker: &WorkerHandle, program: &Program) -> (TaskState, String) {
    let note = async || worker.task_note(program.task().id()).await.ok()??.ending;
    let ending = first("the task ends", note).await;
    (ending.state, ending.words)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_shuts_down_gives_a_task_its_stop_grace() {
    let folder = tempfile::tempdir().unwrap();
    let mut stage =
        Stage::start("grace-c", folder.path().to_owned(), [("grace-w", policy(folder.path()))]).await;
    let program = stage.run("grace-w", shell("trap '' TERM; echo ready; read x").open_stdin()).await;
    stage.listener.wait_text(&program, Stream::Stdout, "ready\n").await;
    let handle = stage.worker("grace-w");
    handle.set_stop_grace(program.task().id(), HOUR).await.unwrap();
    let worker = stage.cluster.take_worker("grace-w");
    let shutdown = tokio::spawn(async move { worker.shutdown().await });
    let left = async || handle.stop_progress().await.ok()?.named.first()?.ends_in_ms;
    assert!(Duration::from_millis(first("the task gets a kill deadline", left).await) > HOUR / 2);
    // The worker may shut down before its response arrives.
    let _ = program.close_stdin().await;
    soon("the worker shuts down once its task ends", shutdown).await.unwrap();
    stage.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_exceeds_its_timeout_fails_however_it_exits() {
    let worker = stage().worker(WORKER);
    for (on_term, grace, exit) in [("exit 0", HOUR, Exit::Code(0)), ("", Duration::ZERO, Exit::Signal(9))] {
        let script = format!("trap '{on_term}' TERM; while :; do sleep 0.05; done");
        let program = stage().run(WORKER, shell(&script).timeout(Duration::from_secs(2))).await;
        worker.set_stop_grace(program.task().id(), grace).await.unwrap();
        let end = soon("the program is stopped", program.finished()).await;
        assert!(
            matches!(&end, Err(TaskError::Failed(ProcessError::ExitedBadly(end))) if end.exit == exit),
            "{end:?}"
        );
        let reason = "it exceeded its timeout of 2s, and was stopped".to_owned();
        assert_eq!(ending(&worker, &program).await, (TaskState::Failed, reason));
    }
    let program = stage().run(WORKER, Run::new("env").timeout(HOUR)).await;
    let finished = soon("the program ends before its timeout", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stdout_bytes), (Exit::Code(0), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn deadlines_hold_while_the_worker_is_frozen_or_dead() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut config = Cluster::config();
    config.jobs.beat_interval = Duration::from_millis(200);
    let stage = Stage::start_with(config, "lease-c", folders[0].path().to_owned(), []).await;
    let apart = |name: &str, index: usize| {
        Apart::start_by(
            "SILENCE_MS=2000 exec \"$0\" \"$@\"",
            &stage,
            name,
            folders[index].path(),
            "keep",
            None,
        )
    };
    let (frozen, mut killed) = (apart("lease-frozen", 0), apart("lease-killed", 1));
    let stop_after = OnDisconnect::StopAfter { milliseconds: 1_000 };
    let [at_frozen, at_killed] =
        ["lease-frozen", "lease-killed"].map(|name| stage.worker(name).on_disconnect(stop_after));
    let running = marker(61);
    // The script prints `ready` only after its first lease would have expired, and exits with 0 on SIGTERM.
    let script = format!(
        "trap 'exit 0' TERM; sleep 4; echo ready; while test -d {}; do sleep 0.05; done",
        folders[0].path().display()
    );
    let leased = shell(&script).argument(&running).must_succeed();
    let programs = [
        (&at_frozen, start(&at_frozen, &leased).await),
        (&at_killed, start(&at_killed, &leased.keep()).await),
    ];
    for (_, program) in &programs {
        stage.listener.wait_text(program, Stream::Stdout, "ready\n").await;
    }
    let timed = shell("exec sleep $0").argument(&running).keep().timeout(Duration::from_secs(2));
    let timed = start(&stage.worker("lease-killed"), &timed).await;
    stage.listener.wait(&timed, "the program starts", |said| !said.is_empty()).await;

    frozen.signal("-STOP");
    killed.kill();
    until("the supervisors stop all three programs", async || processes(&running).is_empty()).await;
    frozen.signal("-CONT");
    let _again = apart("lease-killed", 1);
    for (worker, program) in &programs {
        let (state, reason) = ending(worker, program).await;
        assert!(state == TaskState::Killed && reason.contains("stop-after"), "{state:?}: {reason}");
    }
    let end = known_end("the timeout is reported", async || timed.finished().await).await;
    assert!(matches!(end, Err(TaskError::Failed(ProcessError::ExitedBadly(_)))), "{end:?}");
    stage.cluster.shutdown().await;
}
