//! A program's standard input, output and error.

use std::time::Duration;

use phalanx::CallError;
use phalanx_drivers::process::{
    Exit, LogState, ProcessError, Run, STDIN_WRITES_MAX, Said, Stream, WRITE_BYTES_MAX,
};
use tests::soon;

use super::fixture::{WORKER, fixture, shell, text};

const FOLLOW_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn output_arrives_in_order_with_offsets_and_separate_streams() {
    // The script writes each line only after the test has received the previous one, which fixes the order
    // across the two streams.
    let script = "echo one; read x; echo two >&2; read x; printf three; read x; echo four >&2";
    let program = fixture().run(WORKER, shell(script).open_stdin()).await;
    let event_log = &fixture().event_log;
    for (stream, expected) in
        [(Stream::Stdout, "one\n"), (Stream::Stderr, "two\n"), (Stream::Stdout, "one\nthree")]
    {
        event_log.wait_text(&program, stream, expected).await;
        program.write("\n").await.unwrap();
    }
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(0));
    assert_eq!((finished.stdout_bytes, finished.stderr_bytes), (9, 9));
    assert_eq!(
        finished.last_lines,
        ["one", "two", "four", "three"],
        "lines should be ordered by when they end"
    );

    let reported = event_log
        .wait(&program, "all output arrives", |reported| text(reported, Stream::Stderr) == "two\nfour\n")
        .await;
    let [Said::Started { pid, folder: directory, .. }, output @ ..] = reported.as_slice() else {
        panic!("{reported:?}")
    };
    assert!(*pid > 1);
    assert!(directory.ends_with("general/root"), "{directory}");
    let mut offset = 0;
    let mut streams = Vec::new();
    for reported in output {
        let Said::Output(chunk) = reported else { panic!("{reported:?}") };
        assert_eq!(chunk.offset, offset);
        offset += chunk.bytes.len() as u64;
        streams.push(chunk.stream);
    }
    assert_eq!(offset, 18);
    assert_eq!(streams, [Stream::Stdout, Stream::Stderr, Stream::Stdout, Stream::Stderr]);

    // After the program ends, the log returns the same output from any offset.
    let page = program.follow(0, FOLLOW_TIMEOUT).await.unwrap();
    let logged: Vec<Said> = page.chunks.iter().cloned().map(Said::Output).collect();
    assert_eq!(logged, output);
    assert_eq!((page.gap, page.next, page.state), (None, 18, LogState::Ended(Exit::Code(0))));
    let page = program.follow(6, FOLLOW_TIMEOUT).await.unwrap();
    assert_eq!((page.chunks[0].offset, &page.chunks[0].bytes[..]), (6, &b"o\n"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn input_to_cat_is_echoed() {
    let program = fixture().run(WORKER, Run::new("cat").open_stdin()).await;
    let mut expected = String::new();
    for number in 0..30 {
        let line = format!("line {number}\n");
        program.write(line.clone()).await.unwrap();
        expected.push_str(&line);
    }
    fixture().event_log.wait_text(&program, Stream::Stdout, &expected).await;
    program.close_stdin().await.unwrap();
    let late = program.write("late").await;
    let finished = soon("cat ends", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Code(0));
    assert_eq!(finished.stdout_bytes, expected.len() as u64);
    assert!(
        matches!(&late, Err(CallError::Failed(ProcessError::StdinClosed)))
            || late.as_ref().is_err_and(|error| error.reason().is_some()),
        "{late:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stdin_is_closed_by_default() {
    let program = fixture().run(WORKER, Run::new("cat")).await;
    let finished = soon("cat ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stdout_bytes), (Exit::Code(0), 0));
    let program = fixture().shell(WORKER, "sleep 30").await;
    assert_eq!(program.write("x").await, Err(CallError::Failed(ProcessError::StdinClosed)));
    program.signal(9).await.unwrap();
    soon("the program is killed", program.finished()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_stdin_refuses_writes_but_signals_still_arrive() {
    let program = fixture().run(WORKER, shell("exec sleep 30").open_stdin()).await;
    let mut taken = 0;
    let refused = loop {
        match program.write(vec![b'x'; WRITE_BYTES_MAX]).await {
            Ok(()) => taken += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused, CallError::Failed(ProcessError::StdinFull));
    assert!((STDIN_WRITES_MAX..=STDIN_WRITES_MAX + 2).contains(&taken), "{taken}");
    let too_large = program.write(vec![0; WRITE_BYTES_MAX + 1]).await;
    assert!(matches!(too_large, Err(CallError::Failed(ProcessError::Invalid(_)))), "{too_large:?}");
    program.signal(15).await.unwrap();
    let finished = soon("the signal ends the program", program.finished()).await.unwrap();
    assert_eq!(finished.exit, Exit::Signal(15));
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_stdin_is_reported() {
    let program = fixture().run(WORKER, shell("exec <&-; echo closed; sleep 30").open_stdin()).await;
    fixture().event_log.wait_text(&program, Stream::Stdout, "closed\n").await;
    program.write("x").await.unwrap();
    fixture()
        .event_log
        .wait(&program, "the closed stdin is reported", |events| events.contains(&Said::StdinClosed))
        .await;
    assert_eq!(program.write("x").await, Err(CallError::Failed(ProcessError::StdinClosed)));
    program.signal(9).await.unwrap();
    soon("the program is killed", program.finished()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn log_reader_waits_for_new_output() {
    let run = shell("read x; echo $x; read x").open_stdin().without_output_events();
    let program = fixture().run(WORKER, run).await;
    // The log exists once the program has started.
    fixture().event_log.wait(&program, "the program starts", |events| !events.is_empty()).await;
    let empty = program.follow(0, Duration::ZERO).await.unwrap();
    assert_eq!((empty.chunks.len(), empty.next, empty.state), (0, 0, LogState::GoesOn));
    let reading = tokio::spawn({
        let program = program.clone();
        async move { program.follow(0, FOLLOW_TIMEOUT).await }
    });
    program.write("hello\n").await.unwrap();
    let page = soon("the reader gets the new output", reading).await.unwrap().unwrap();
    assert_eq!(&page.chunks[0].bytes[..], b"hello\n");
    let reading = tokio::spawn({
        let program = program.clone();
        async move { program.follow(6, FOLLOW_TIMEOUT).await }
    });
    program.close_stdin().await.unwrap();
    let page = soon("the reader sees the program end", reading).await.unwrap().unwrap();
    assert_eq!((page.chunks.len(), page.next, page.state), (0, 6, LogState::Ended(Exit::Code(1))));
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.last_lines), (Exit::Code(1), vec!["hello".to_owned()]));
    assert_eq!(fixture().event_log.unique_events(&program).len(), 1, "there should be no output events");
}
