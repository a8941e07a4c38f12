//! Programs that run in a pseudo-terminal.

use std::time::Duration;

use phalanx::CallError;
use phalanx_drivers::process::{Exit, ProcessError, Run, Stream, Tell};
use tests::{soon, until};

use super::fixture::{WORKER, fixture, marker, processes, shell, text};

/// Waits until the program's terminal output contains `expected`.
async fn wait_for_output(program: &phalanx_drivers::process::Program, expected: &str) {
    fixture()
        .event_log
        .wait(program, &format!("the terminal shows {expected:?}"), |events| {
            text(events, Stream::Stdout).contains(expected)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_streams_share_one_terminal_of_requested_size() {
    let script = "tty; tty <&1; tty <&2; stty size; exec 3</dev/tty && echo controls; echo oops >&2";
    let program = fixture().run(WORKER, shell(script).terminal(31, 77)).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stderr_bytes), (Exit::Code(0), 0));
    let lines: Vec<&str> = finished.last_lines.iter().map(|line| line.trim_end()).collect();
    let [first, second, third, "31 77", "controls", "oops"] = lines[..] else { panic!("{lines:?}") };
    assert!(first.starts_with("/dev/pts/"), "{first}");
    assert_eq!((first, first), (second, third));

    let program = fixture().run(WORKER, Run::new("tty")).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.last_lines, ["not a tty"]);
    assert_eq!(finished.exit, Exit::Code(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn interactive_shell_handles_input_resize_and_interrupt() {
    let program = fixture().run(WORKER, shell("PS1='> ' exec sh -i").terminal(24, 80)).await;
    wait_for_output(&program, "> ").await;
    program.write("echo $((6 * 7))\n").await.unwrap();
    wait_for_output(&program, "42\r\n").await;
    program.resize(40, 132).await.unwrap();
    program.write("stty size\n").await.unwrap();
    wait_for_output(&program, "40 132\r\n").await;
    // Ctrl-C interrupts the foreground process, not the shell.
    let sleeps = marker();
    program.write(format!("sleep {sleeps}\n")).await.unwrap();
    until("the `sleep` process runs", async || !processes(&sleeps).is_empty()).await;
    program.write(vec![3]).await.unwrap();
    until("the `sleep` process is interrupted", async || processes(&sleeps).is_empty()).await;
    program.write("echo still\"\" here\n").await.unwrap();
    wait_for_output(&program, "still here\r\n").await;
    // Closing a terminal's input sends the end-of-file character.
    program.write("(exit 9)\n").await.unwrap();
    program.close_stdin().await.unwrap();
    let finished = soon("the shell ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_hangs_up_terminal_and_leaves_no_process() {
    let sleeps = marker();
    let program = fixture().run(WORKER, shell("PS1='> ' exec sh -i").terminal(24, 80)).await;
    wait_for_output(&program, "> ").await;
    // Stopping the shell must also end a background job, even though the job has its own process group and
    // ignores SIGHUP.
    program.write(format!("(trap '' HUP; sleep {sleeps}) &\n")).await.unwrap();
    until("the `sleep` process runs", async || !processes(&sleeps).is_empty()).await;
    program.stop(Duration::from_secs(3_600)).await.unwrap();
    soon("the shell, which ignores SIGTERM, ends well within its grace period", program.finished())
        .await
        .unwrap();
    until("no process is left", async || processes(&sleeps).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resize_without_terminal_is_refused() {
    let program = fixture().run(WORKER, shell("read x").open_stdin()).await;
    let refused =
        program.task().command(Tell::Resize(phalanx_drivers::process::TerminalSize { rows: 1, columns: 1 }));
    assert_eq!(refused.await, Err(CallError::Failed(ProcessError::NoTerminal)));
    program.close_stdin().await.unwrap();
    soon("the program ends", program.finished()).await.unwrap();
}
