//! Programs end by exiting, by a signal, or by a stop request. Their descendants end with them.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx::{CallError, TaskError};
use phalanx_drivers::process::{Exit, ProcessError, Run, Stream};
use tests::{soon, until};

use super::fixture::{WORKER, fixture, marker, processes};

#[tokio::test(flavor = "multi_thread")]
async fn exit_codes_and_signals_are_exact() {
    let ends = [
        ("exit 0", Exit::Code(0)),
        ("exit 1", Exit::Code(1)),
        ("exit 127", Exit::Code(127)),
        ("exit 255", Exit::Code(255)),
        ("no-such-program", Exit::Code(127)),
        ("kill -HUP $$", Exit::Signal(1)),
        ("kill -KILL $$", Exit::Signal(9)),
        ("kill -SEGV $$", Exit::Signal(11)),
        ("kill -PIPE $$", Exit::Signal(13)),
        ("kill -TERM $$", Exit::Signal(15)),
    ];
    for (script, exit) in ends {
        let program = fixture().shell(WORKER, script).await;
        let finished = soon(script, program.finished()).await.unwrap();
        assert_eq!(finished.exit, exit, "{script}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_reach_the_program() {
    let program = fixture()
        .shell(WORKER, "trap 'echo caught; exit 5' USR1; echo ready; while :; do sleep 0.05; done")
        .await;
    fixture().event_log.wait_text(&program, Stream::Stdout, "ready\n").await;
    for wrong in [0, -1, 99, i32::MAX, i32::MIN] {
        assert_eq!(program.signal(wrong).await, Err(CallError::Failed(ProcessError::NoSuchSignal(wrong))));
    }
    program.signal(10).await.unwrap();
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(5));
    assert!(finished.last_lines.contains(&"caught".to_owned()), "{finished:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_program_has_time_to_clean_up() {
    let script = "trap 'echo cleaning; sleep 0.1; exit 7' TERM; echo ready; while :; do sleep 0.05; done";
    let program = fixture().shell(WORKER, script).await;
    fixture().event_log.wait_text(&program, Stream::Stdout, "ready\n").await;
    program.stop(Duration::from_secs(60)).await.unwrap();
    let finished = soon("the program ends well within its grace period", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(7));
    assert!(finished.last_lines.contains(&"cleaning".to_owned()), "{finished:?}");

    // Stopping the task through the framework has the same effect.
    let program = fixture().shell(WORKER, script).await;
    fixture().event_log.wait_text(&program, Stream::Stdout, "ready\n").await;
    program.task().stop(Duration::from_secs(60)).await.unwrap();
    assert_eq!(soon("the program ends", program.finished()).await.unwrap().exit, Exit::Code(7));
}

/// Returns a script with children, grandchildren and a descendant outside its process group, all of which
/// ignore SIGTERM.
fn ignoring_script(marker: &str) -> String {
    let again = format!("trap '' TERM INT HUP; sleep {marker}");
    format!(
        "trap '' TERM INT HUP; sleep {marker} & sh -c '(trap \"\" TERM; sleep {marker}) & sleep {marker}' &
         setsid sh -c \"{again}\" & echo ready; while :; do sleep {marker}; done"
    )
}

/// Waits until all five `sleep` processes of [`ignoring_script`] are running.
async fn wait_until_all_running(marker: &str) {
    until("all processes are running", async || processes(marker).len() == 5).await;
}

async fn wait_until_none_left(marker: &str) {
    until("no process is left", async || processes(marker).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn program_that_ignores_stop_is_killed_with_descendants_after_grace() {
    let sleeps = marker();
    let program = fixture().shell(WORKER, &ignoring_script(&sleeps)).await;
    wait_until_all_running(&sleeps).await;
    program.stop(Duration::from_millis(300)).await.unwrap();
    assert_eq!(processes(&sleeps).len(), 5, "nothing should be killed during the grace period");
    assert_eq!(soon("the program is killed", program.finished()).await.unwrap().exit, Exit::Signal(9));
    assert!(processes(&sleeps).is_empty(), "all processes should be gone before the task ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn program_exit_kills_remaining_descendants() {
    let sleeps = marker();
    let script =
        format!("sleep {sleeps} & setsid sleep {sleeps} & while test -z \"$x\"; do read x; done; exit 4");
    let program = fixture().run(WORKER, super::fixture::shell(&script).open_stdin()).await;
    until("both processes are running", async || processes(&sleeps).len() == 2).await;
    program.write("go\n").await.unwrap();
    assert_eq!(soon("the program ends", program.finished()).await.unwrap().exit, Exit::Code(4));
    assert!(processes(&sleeps).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn exited_orphans_are_reaped_while_program_runs() {
    // The script waits for each orphan to disappear from `/proc`, which happens only once it is reaped. The
    // first orphan exits, and the second is killed by a real-time signal.
    let script = "for end in 'exit 1' 'kill -40 $$'; do orphan=$(sh -c \"$end\" & echo $!); \
                  while test -e /proc/$orphan; do sleep 0.02; done; done; exit 6";
    let program = fixture().shell(WORKER, script).await;
    assert_eq!(
        soon("the program sees both orphans disappear", program.finished()).await.unwrap().exit,
        Exit::Code(6)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_task_leaves_no_process() {
    let sleeps = marker();
    let program = fixture().shell(WORKER, &ignoring_script(&sleeps)).await;
    wait_until_all_running(&sleeps).await;
    // With no grace period, the worker drops the task.
    program.task().stop(Duration::ZERO).await.unwrap();
    let end = soon("the task ends", program.finished()).await;
    match end {
        Err(TaskError::Stopped) => {}
        Ok(finished) => assert_eq!(finished.exit, Exit::Signal(9)),
        other => panic!("{other:?}"),
    }
    wait_until_none_left(&sleeps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_programs_have_separate_output() {
    let programs = (0..20).map(|number| async move {
        let run = Run::new("sh")
            .arguments(["-c", "i=0; while [ $i -lt 50 ]; do echo $0 $i; i=$((i+1)); done; exit $0"]);
        let program = fixture().run(WORKER, run.argument(number.to_string())).await;
        let finished = soon("a program ends", program.finished()).await.unwrap();
        (number, program, finished)
    });
    for (number, program, finished) in join_all(programs).await {
        assert_eq!(finished.exit, Exit::Code(number));
        let expected: String = (0..50).map(|line| format!("{number} {line}\n")).collect();
        assert_eq!(finished.stdout_bytes, expected.len() as u64);
        assert_eq!(finished.last_lines.join("\n") + "\n", expected);
        fixture().event_log.wait_text(&program, Stream::Stdout, &expected).await;
    }
}
