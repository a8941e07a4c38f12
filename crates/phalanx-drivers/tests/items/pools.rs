//! Items that a pooled process reads from its standard input.

use std::time::Duration;

use phalanx_jobs::items::{Cause, Command, ItemRun, Pool, WarningKind};

use crate::batch::{ID, command, failure, warning};
use crate::fixture::{is_running, start, until};

fn pool(pool: Pool, script: &str) -> Command {
    Command { pool: Some(pool), ..command(&["sh", "-c", script]) }
}

/// A pooled process that runs each line as a command.
const EVALUATE: &str = "while read -r line; do eval \"$line\"; done";

#[tokio::test]
async fn one_process_serves_many_items_until_released() {
    let (batch, _directory) = start(pool(Pool::Lines, EVALUATE), |policy| policy);
    let pid = batch.output("echo $$").await;
    let end = batch.run("echo note >&2; echo $$").await;
    assert_eq!([batch.text(&end.output).await, batch.text(&end.log).await], [&pid, "note\n"]);
    assert_eq!(failure(&batch.run("a\nb").await).0, Cause::NotStarted);
    let mut ambiguous = batch.item("echo\ta");
    ambiguous.item.values.push("b".into());
    assert!(failure(&batch.attempt(ambiguous).await).1.contains("contains a tab"));
    assert_eq!(batch.run("echo").await.log.size(), 0);
    let other = ItemRun { devices: vec![("GPU".into(), "1".into())], ..batch.item("echo $GPU") };
    assert_eq!(batch.text(&batch.attempt(other).await.output).await, "1\n");
    assert_eq!(batch.output("echo $$").await, pid);
    batch.launcher.release(ID);
    until("the process ends", || !is_running(pid.trim())).await;
}

#[tokio::test]
async fn idle_process_ends() {
    let (batch, _directory) = start(pool(Pool::Lines, EVALUATE), |policy| policy);
    let pid = batch.output("echo $$").await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(20)).await;
    tokio::time::resume();
    until("the process ends", || !is_running(pid.trim())).await;
}

#[tokio::test]
async fn item_larger_than_a_pipe_does_not_deadlock() {
    let (batch, _directory) = start(pool(Pool::Lines, "exec cat"), |policy| policy);
    let mut run = batch.item("a".repeat(500_000));
    run.item.values.push("b".into());
    assert!(batch.text(&batch.attempt(run).await.output).await == "a".repeat(500_000) + "\tb\n");
}

#[tokio::test]
async fn misbehaving_process_fails_one_item_and_is_replaced() {
    let (batch, _directory) = start(pool(Pool::Lines, EVALUATE), |policy| policy);
    let cases = [
        ("echo oops >&2; exit 3", Cause::Exit(3)),
        ("printf half; exit", Cause::Exit(0)),
        ("cat /dev/zero", Cause::OutputLimit),
        ("printf 'one\\ntwo\\n'", Cause::Aborted),
        ("sleep 60", Cause::Timeout),
    ];
    for (line, cause) in cases {
        let pid = batch.output("echo $$").await;
        let timeout = (cause == Cause::Timeout).then_some(Duration::from_millis(50));
        assert_eq!(failure(&batch.attempt(ItemRun { timeout, ..batch.item(line) }).await).0, cause, "{line}");
        assert!(!is_running(pid.trim()), "{line}");
    }
    for _ in 0..5 {
        assert_eq!(batch.output("echo last; exit").await, "last\n", "an exit between items fails neither");
    }
}

#[tokio::test]
async fn late_line_is_not_the_next_items_result() {
    let (batch, directory) = start(pool(Pool::Lines, EVALUATE), |policy| policy);
    let path = directory.path().display();
    batch
        .output(format!(
            "echo; (until [ -e {path}/go ]; do sleep 0.01; done; echo late; touch {path}/done) &"
        ))
        .await;
    std::fs::write(directory.path().join("go"), "").unwrap();
    until("the line is written", || directory.path().join("done").exists()).await;
    assert!(failure(&batch.run("echo next").await).1.contains("answers no item"));
    assert_eq!(batch.output("echo next").await, "next\n");
}

#[tokio::test]
async fn message_before_a_slow_result_is_not_taken_as_the_result() {
    let (batch, _directory) = start(pool(Pool::Lines, EVALUATE), |policy| policy);
    for work in ["sleep 0.1", "x=$(sleep 0.1)", "seq 500000 > /dev/null"] {
        let end = batch.run(format!("echo loading; {work}; echo result")).await;
        assert_eq!((failure(&end).0, end.warning().unwrap().kind), (Cause::Aborted, WarningKind::ExtraLine));
        assert_eq!(batch.output("echo next").await, "next\n");
    }
}

#[tokio::test]
async fn process_that_cannot_be_seen_to_wait_is_tested_once() {
    for (line, kind) in [("echo $$", None), ("echo $$; sleep 0.3; echo", Some(WarningKind::ExtraLine))] {
        let (batch, _directory) = start(pool(Pool::Lines, &format!("cat | {EVALUATE}")), |policy| policy);
        assert_eq!(batch.run(line).await.warning().map(|warning| warning.kind), kind);
        assert!(kind.is_some() || batch.output(line).await == batch.output(line).await);
    }
}

#[tokio::test]
async fn final_check_finds_what_the_processes_still_do() {
    let opaque = format!("cat | {EVALUATE}");
    let with_summary = format!("({EVALUATE}); echo summary");
    for (script, line, kind) in [
        (&*opaque, "echo", None),
        (&with_summary, "echo", None),
        (&opaque, "echo retrying; cat; echo", Some(WarningKind::ExtraLine)),
        (EVALUATE, "(sleep 60; : > result) & echo", Some(WarningKind::KilledProcess)),
    ] {
        let (batch, _directory) = start(pool(Pool::Lines, script), |policy| policy);
        for line in ["echo", "echo", line] {
            assert_eq!(warning(&batch.run(line).await), None);
        }
        assert_eq!(batch.launcher.check_pool(ID).await.map(|it| it.kind), kind, "{script}: {line}");
    }
}

#[tokio::test]
async fn files_of_a_pooled_process_are_not_lost_silently() {
    let (batch, directory) =
        start(pool(Pool::Lines, &format!("{EVALUATE}; : > ../../flushed")), |policy| policy);
    assert_eq!(batch.run(": > result; echo").await.warning().unwrap().kind, WarningKind::DiscardedFile);
    batch.launcher.release(ID);
    until("the process sees the end of its input", || directory.path().join("root/flushed").exists()).await;
}

#[tokio::test]
async fn frames_carry_any_bytes_and_a_status() {
    // Logs each request of 22 bytes, and responds to item 7 with a success and then a failure.
    let script = r"for status in 0 1 0; do
        dd bs=22 count=1 status=none | od -An -tx1 -w22 >&2
        printf '\0\0\0\014\0\0\0\0\0\0\0\07\'$status'a\nb'
    done; cat";
    let (batch, _directory) = start(pool(Pool::Frames, script), |policy| policy);
    let end = batch.run("\n\0").await;
    assert_eq!((&end.failure, &*batch.text(&end.output).await), (&None, "a\nb"));
    let request = " 00 00 00 12 00 00 00 00 00 00 00 07 00 00 00 02 00 00 00 02 0a 00\n";
    assert_eq!(batch.text(&end.log).await, request);
    assert_eq!(failure(&batch.run("xy").await), (Cause::Error, "b"));
    let other = batch.attempt(ItemRun { index: 0, ..batch.item("xy") }).await;
    assert!(failure(&other).1.contains("answers no item"));
}
