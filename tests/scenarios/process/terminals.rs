//! Programs that run in a pseudo-terminal.

use std::time::Duration;

use phalanx::CallError;
use phalanx_drivers::process::{Exit, ProcessError, Run, Stream, Tell};
use tests::{soon, until};

use super::stage::{WORKER, marker, processes, shell, stage, text};

/// Waits until the program's terminal output contains `expected`.
async fn shows(program: &phalanx_drivers::process::Program, expected: &str) {
    stage()
        .listener
        .wait(program, &format!("the terminal shows {expected:?}"), |said| {
            text(said, Stream::Stdout).contains(expected)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_three_streams_are_one_terminal_of_the_size_that_was_asked_for() {
    let script = "tty; tty <&1; tty <&2; stty size; exec 3</dev/tty && echo controls; echo oops >&2";
    let program = stage().run(WORKER, shell(script).terminal(31, 77)).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stderr_bytes), (Exit::Code(0), 0));
    let lines: Vec<&str> = finished.last_lines.iter().map(|line| line.trim_end()).collect();
    let [first, second, third, "31 77", "controls", "oops"] = lines[..] else { panic!("{lines:?}") };
    assert!(first.starts_with("/dev/pts/"), "{first}");
    assert_eq!((first, first), (second, third));

    let program = stage().run(WORKER, Run::new("tty")).await;
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.last_lines, ["not a tty"]);
    assert_eq!(finished.exit, Exit::Code(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shell_is_talked_to_and_sees_its_terminal_change() {
    let program = stage().run(WORKER, shell("PS1='> ' exec sh -i").terminal(24, 80)).await;
    shows(&program, "> ").await;
    program.write("echo $((6 * 7))\n").await.unwrap();
    shows(&program, "42\r\n").await;
    program.resize(40, 132).await.unwrap();
    program.write("stty size\n").await.unwrap();
    shows(&program, "40 132\r\n").await;
    // Ctrl-C interrupts the foreground process, not the shell.
    let sleeps = marker(61);
    program.write(format!("sleep {sleeps}\n")).await.unwrap();
    until("the `sleep` process runs", async || !processes(&sleeps).is_empty()).await;
    program.write(vec![3]).await.unwrap();
    until("the `sleep` process is interrupted", async || processes(&sleeps).is_empty()).await;
    program.write("echo still\"\" here\n").await.unwrap();
    shows(&program, "still here\r\n").await;
    // Closing a terminal's input sends the end-of-file character.
    program.write("(exit 9)\n").await.unwrap();
    program.close_stdin().await.unwrap();
    let finished = soon("the shell ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_hangs_up_and_leaves_nothing() {
    let sleeps = marker(62);
    let program = stage().run(WORKER, shell("PS1='> ' exec sh -i").terminal(24, 80)).await;
    shows(&program, "> ").await;
    // A background job has its own process group, and this one ignores SIGHUP.
    program.write(format!("(trap '' HUP; sleep {sleeps}) &\n")).await.unwrap();
    until("the `sleep` process runs", async || !processes(&sleeps).is_empty()).await;
    program.stop(Duration::from_secs(3_600)).await.unwrap();
    soon("the shell, which ignores SIGTERM, ends well within its grace period", program.finished())
        .await
        .unwrap();
    until("no process is left", async || processes(&sleeps).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_has_no_terminal_has_no_size() {
    let program = stage().run(WORKER, shell("read x").open_stdin()).await;
    let refused =
        program.task().command(Tell::Resize(phalanx_drivers::process::TerminalSize { rows: 1, columns: 1 }));
    assert_eq!(refused.await, Err(CallError::Failed(ProcessError::NoTerminal)));
    program.close_stdin().await.unwrap();
    soon("the program ends", program.finished()).await.unwrap();
}
