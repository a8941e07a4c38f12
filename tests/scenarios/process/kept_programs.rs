//! A kept program outlives its worker's process, and its task continues when the worker restarts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use phalanx::{NodeId, TaskError};
use phalanx_drivers::process::{Exit, LogState, ProcessError, Program, Run, Said, run};
use test_kit::TestDirectory;
use tests::{first, known_result, soon, until};

use super::fixture::{Fixture, kill, marker, processes, shell};
use super::worker_process::WorkerProcess;

/// Prefixes a script with the function `here`, which succeeds while the test's directory exists. Loops check
/// it so that a failed test leaves no process.
fn guarded(directory: &Path, script: &str) -> String {
    format!("here() {{ test -d {}; }}; {script}", directory.display())
}

/// Starts a program, retrying until its worker has joined.
async fn start(fixture: &Fixture, worker: &str, program: &Run) -> Program {
    let handle = fixture.worker(worker);
    first("the program starts", async || run(&handle, program.clone()).await.ok()).await
}

/// Waits until one of the program's output events contains `text`.
async fn wait_for_output(fixture: &Fixture, program: &Program, text: &str) {
    until(&format!("the output contains {text:?}"), async || {
        let reported = fixture.event_log.all(program);
        reported.iter().any(|reported| {
            matches!(reported, Said::Output(chunk) if String::from_utf8_lossy(&chunk.bytes).contains(text))
        })
    })
    .await;
}

/// Returns the program's complete output and final state from its log, asserting that the log has no gaps.
async fn read_log(program: &Program) -> (String, LogState) {
    let (mut bytes, mut next) = (Vec::new(), 0);
    loop {
        let page =
            first("a page of the log is read", async || program.follow(next, Duration::ZERO).await.ok())
                .await;
        assert_eq!(page.gap, None);
        page.chunks.iter().for_each(|chunk| bytes.extend_from_slice(&chunk.bytes));
        if page.state != LogState::GoesOn {
            return (String::from_utf8(bytes).unwrap(), page.state);
        }
        next = page.next;
    }
}

/// Returns the number of processes with a file open under `directory`. Only supervisors open files there.
fn holders(directory: &Path) -> usize {
    let holds = |entry: &fs::DirEntry| {
        let Ok(open) = fs::read_dir(entry.path().join("fd")) else { return false };
        open.flatten().any(|open| fs::read_link(open.path()).is_ok_and(|path| path.starts_with(directory)))
    };
    fs::read_dir("/proc").unwrap().flatten().filter(holds).count()
}

fn kept(fixture: &Fixture, program: &Program) -> usize {
    fixture.event_log.all(program).iter().filter(|reported| matches!(reported, Said::Kept { .. })).count()
}

async fn finished(program: &Program) -> Exit {
    known_result("the program ends", async || program.finished().await).await.unwrap().exit
}

/// Asserts that `log` consists of consecutively numbered lines.
fn assert_numbered(log: &str) {
    // Skip the line in which the shell reports the signal that killed its child.
    let lines: Vec<&str> = log.lines().filter(|line| !line.contains("signal")).collect();
    let expected: Vec<String> = (1..=lines.len()).map(|number| format!("line {number}")).collect();
    assert_eq!(lines, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_programs_survive_worker_restart_and_others_are_killed() {
    let directory = TestDirectory::new();
    let real = fs::canonicalize(directory.path()).unwrap();
    let fixture = Fixture::start("again-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "again-w", directory.path(), "keep");
    let [kept_marker, short_marker, killed_marker] = [marker(), marker(), marker()];
    let go = directory.path().join("go");
    let keeps =
        |script: &str, marker: &str| shell(&guarded(directory.path(), script)).argument(marker).keep();

    let (mut writers, mut readers, mut short, mut killed) = (vec![], vec![], vec![], vec![]);
    for number in 0..4 {
        let script = format!(
            "trap 'exit 2{number}' USR1; n=0; while here; do n=$((n + 1)); echo line $n; sleep 0.1; done"
        );
        writers.push(start(&fixture, "again-w", &keeps(&script, &kept_marker)).await);
    }
    for number in 0..3 {
        let script = format!("echo ready; while read x; do echo got $x; done; exit 4{number}");
        readers.push(start(&fixture, "again-w", &keeps(&script, &kept_marker).open_stdin()).await);
    }
    for number in 0..3 {
        let wait = format!("while here && ! test -e {}; do sleep 0.05; done", go.display());
        let script = format!("echo ready; {wait}; echo last; exit 6{number}");
        short.push(start(&fixture, "again-w", &keeps(&script, &short_marker)).await);
    }
    for _ in 0..10 {
        let script = format!("trap '' TERM HUP; echo ready; sleep {killed_marker} & sleep {killed_marker}");
        killed.push(start(&fixture, "again-w", &shell(&guarded(directory.path(), &script))).await);
    }
    for program in &writers {
        wait_for_output(&fixture, program, "line 2\n").await;
    }
    for program in readers.iter().chain(&short).chain(&killed) {
        wait_for_output(&fixture, program, "ready\n").await;
    }
    readers[0].write("before\n").await.unwrap();
    wait_for_output(&fixture, &readers[0], "got before\n").await;
    let run_time = async || {
        fixture.worker("again-w").task_details(writers[0].task().id()).await.unwrap().unwrap().running_ms
    };
    // The programs appear to have started in 1970.
    let mut backdate = Command::new("find");
    backdate.arg(&real).args(["-name", "kept", "-exec", "touch", "-t", "197001020000", "{}", "+"]);
    assert!(backdate.status().unwrap().success());

    worker.kill();
    until("the programs that are not kept are gone", async || processes(&killed_marker).is_empty()).await;
    assert!(
        !processes(&short_marker).is_empty() && !processes(&kept_marker).is_empty(),
        "the kept programs should still run"
    );
    fs::write(&go, "").unwrap();
    until("three programs exit while the worker is down", async || processes(&short_marker).is_empty()).await;
    let _again = WorkerProcess::start(&fixture, "again-w", directory.path(), "keep");

    for program in &killed {
        assert_eq!(
            known_result("the task is reported as lost", async || program.finished().await).await,
            Err(TaskError::Lost)
        );
    }
    for (program, number) in short.iter().zip(60..) {
        let finished =
            known_result("the exit status is reported", async || program.finished().await).await.unwrap();
        assert_eq!(
            (finished.exit, finished.last_lines),
            (Exit::Code(number), vec!["ready".into(), "last".into()])
        );
    }
    for (program, number) in readers.iter().zip(40..) {
        program.write("after\n").await.unwrap();
        wait_for_output(&fixture, program, "got after\n").await;
        program.close_stdin().await.unwrap();
        assert_eq!(finished(program).await, Exit::Code(number));
    }
    assert!(run_time().await > 86_400_000, "the run time includes the time before the restart");
    for (program, number) in writers.iter().zip(20..) {
        program.signal(10).await.unwrap();
        assert_eq!(finished(program).await, Exit::Code(number));
        let (log, state) = read_log(program).await;
        assert_eq!(state, LogState::Ended(Exit::Code(number)));
        assert_numbered(&log);
        let is_complete = async || fixture.event_log.contiguous_output_end(program) == log.len() as u64;
        until("all output has arrived as events", is_complete).await;
    }
    for program in writers.iter().chain(&readers).chain(&short) {
        until("each kept task emits one `Kept` event", async || kept(&fixture, program) == 1).await;
    }
    assert!(killed.iter().all(|program| kept(&fixture, program) == 0));
    let all = [&kept_marker, &short_marker, &killed_marker];
    until("no process is left", async || all.iter().all(|marker| processes(marker).is_empty())).await;
    until("no supervisor is left", async || holders(&real) == 0).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_shutdown_leaves_kept_programs_and_stops_the_rest() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("order-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "order-w", directory.path(), "keep");
    let [keeps, stops] = [marker(), marker()];
    let script = "echo ready; while read x; do echo got $x; done; exit 5";
    let kept = start(&fixture, "order-w", &shell(script).argument(&keeps).open_stdin().keep()).await;
    let script =
        format!("trap 'echo stopped; exit 3' TERM; echo ready; while :; do sleep 0.05; done; : {stops}");
    let stopped = start(&fixture, "order-w", &shell(&script).argument(&stops)).await;
    wait_for_output(&fixture, &kept, "ready\n").await;
    wait_for_output(&fixture, &stopped, "ready\n").await;
    worker.stop();
    assert!(processes(&stops).is_empty(), "the worker should stop the program and wait for it");
    assert_eq!(processes(&keeps).len(), 1);
    let mut worker = WorkerProcess::start(&fixture, "order-w", directory.path(), "keep");
    // Calls fail until the worker is back, so retry.
    first("the kept program accepts input", async || kept.write("after\n").await.ok()).await;
    wait_for_output(&fixture, &kept, "got after\n").await;

    // Restart again, this time after a crash.
    worker.kill();
    let _again = WorkerProcess::start(&fixture, "order-w", directory.path(), "keep");
    first("the kept program accepts input again", async || kept.write("again\n").await.ok()).await;
    wait_for_output(&fixture, &kept, "got again\n").await;
    kept.close_stdin().await.unwrap();
    assert_eq!(finished(&kept).await, Exit::Code(5));
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn program_is_not_kept_after_stop_or_if_policy_forbids_it() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("told-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "told-w", directory.path(), "keep");
    let [stopping, left, killed] = [marker(), marker(), marker()];
    let ignoring_term = |marker: &str| {
        let script = format!("trap '' TERM; echo ready; while here; do sleep 0.05; done; : {marker}");
        shell(&guarded(directory.path(), &script)).argument(marker).keep()
    };
    let program = start(&fixture, "told-w", &ignoring_term(&killed)).await;
    wait_for_output(&fixture, &program, "ready\n").await;
    program.task().kill().await.unwrap();
    until("the killed program is gone", async || processes(&killed).is_empty()).await;

    let (stopped, kept) = (
        start(&fixture, "told-w", &ignoring_term(&stopping)).await,
        start(&fixture, "told-w", &ignoring_term(&left)).await,
    );
    wait_for_output(&fixture, &stopped, "ready\n").await;
    wait_for_output(&fixture, &kept, "ready\n").await;
    stopped.task().stop(Duration::from_secs(3_600)).await.unwrap();
    stopped.signal(28).await.unwrap();
    worker.kill();
    until("the stopping program dies with the worker", async || processes(&stopping).is_empty()).await;
    assert!(!processes(&left).is_empty());
    let _again = WorkerProcess::start(&fixture, "told-w", directory.path(), "kill");
    for program in [&stopped, &kept] {
        assert_eq!(finished(program).await, Exit::Signal(9));
    }
    let refused = start(&fixture, "told-w", &ignoring_term(&left)).await;
    let refused = soon("the new kept program is refused", refused.finished()).await;
    assert_eq!(refused, Err(TaskError::Failed(ProcessError::KeepNotAllowed)));
    until("no process is left", async || processes(&left).is_empty()).await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn supervisor_that_dies_while_worker_is_down_ends_its_program() {
    let directory = TestDirectory::new();
    let fixture = Fixture::start("alone-c", directory.path().to_owned(), []).await;
    let mut worker = WorkerProcess::start(&fixture, "alone-w", directory.path(), "keep");
    let sleeps = marker();
    let program =
        start(&fixture, "alone-w", &shell(&format!("echo parent $PPID; exec sleep {sleeps}")).keep()).await;
    wait_for_output(&fixture, &program, "\n").await;
    let reported = super::fixture::text(
        &fixture.event_log.unique_events(&program),
        phalanx_drivers::process::Stream::Stdout,
    );
    let parent = reported.trim().strip_prefix("parent ").unwrap();
    until("the `sleep` process runs", async || !processes(&sleeps).is_empty()).await;
    worker.kill();
    kill(parent);
    until("no process is left", async || processes(&sleeps).is_empty()).await;
    let mut again = WorkerProcess::start(&fixture, "alone-w", directory.path(), "keep");
    let end = known_result("the task ends", async || program.finished().await).await;
    assert!(matches!(end, Err(TaskError::Failed(ProcessError::SupervisorLost(_)))), "{end:?}");

    // The exit status is reported only once. After another restart the worker does not know the task.
    again.kill();
    let _third = WorkerProcess::start(&fixture, "alone-w", directory.path(), "keep");
    let id = NodeId::new("alone-w").unwrap();
    let generation = fixture.cluster.controls().next().unwrap().worker(id);
    first("the third worker process responds", async || generation.info().await.ok()).await;
    until("the task is reported as lost", async || program.finished().await == Err(TaskError::Lost)).await;
    fixture.cluster.shutdown().await;
}
