//! An attached program's output is subject to backpressure. The reader gets all of it, once and in order,
//! even across failovers.

use std::time::Duration;

use phalanx::{CallError, NodeId, WorkerHandle};
use phalanx_drivers::process::{
    Exit, LogState, Output, OutputError, Process, ProcessError, Program, Programs, Run, Stream, run,
};
use tests::{Cluster, first, soon, until};

use super::fixture::{CAPPED, WORKER, fixture, policy, shell};

/// Returns the output of `seq 1 last`.
fn numbers(last: u32) -> String {
    (1..=last).map(|number| format!("{number}\n")).collect()
}

async fn start(worker: &WorkerHandle, what: Run) -> (Program, Output) {
    let program = soon("the program starts", run(worker, what.attached())).await.unwrap();
    let mut output = program.output();
    soon("the output stream opens", output.begin()).await.unwrap();
    (program, output)
}

/// Reads output into `text` until at least `bytes` bytes have arrived in total. Returns `false` if the output
/// ends first.
async fn read(output: &mut Output, bytes: u64, text: &mut [Vec<u8>; 2]) -> bool {
    while output.received() < bytes {
        let Some(chunk) = soon("the next chunk arrives", output.next()).await else { return false };
        let chunk = chunk.unwrap();
        assert_eq!(chunk.offset, text.iter().map(|text| text.len() as u64).sum::<u64>());
        text[chunk.stream as usize].extend_from_slice(&chunk.bytes);
    }
    true
}

/// A program must block while nobody reads its output. Once reading resumes, the reader must get all of the
/// output, even though the worker's log can hold only a seventh of it.
#[tokio::test(flavor = "multi_thread")]
async fn program_writes_no_faster_than_it_is_read() {
    let worker = fixture().worker(CAPPED);
    let script = "echo begins >&2; seq 1 2000000; echo ends >&2; exit 5";
    let (program, mut output) = start(&worker, shell(script)).await;
    let mut text = [Vec::new(), Vec::new()];
    assert!(read(&mut output, 1_000, &mut text).await);
    // The stalled program does not block other attached programs.
    for _ in 0..3 {
        let (_, mut other) = start(&worker, shell("seq 1 300000")).await;
        let mut text = [Vec::new(), Vec::new()];
        assert!(!read(&mut other, u64::MAX, &mut text).await);
        assert!(text[Stream::Stdout as usize] == numbers(300_000).as_bytes());
    }
    // The worker buffers 4 MiB of unread output, and the pipes hold a little more.
    let page = soon("the log is read", program.follow(8 << 20, Duration::ZERO)).await.unwrap();
    assert!(
        page.state == LogState::GoesOn && page.chunks.is_empty() && page.gap.is_none(),
        "the program should be blocked: {page:?}"
    );
    assert!(!read(&mut output, u64::MAX, &mut text).await);
    assert!(text[Stream::Stdout as usize] == numbers(2_000_000).as_bytes());
    assert_eq!(text[Stream::Stderr as usize], b"begins\nends\n");
    assert_eq!(output.exit(), Some(Exit::Code(5)));
    let finished = soon("the task ends", program.finished()).await.unwrap();
    assert_eq!(
        (finished.exit, finished.stdout_bytes + finished.stderr_bytes),
        (Exit::Code(5), output.received())
    );
}

/// No output is lost or repeated when the worker's owner crashes and the next owner leaves while a lot of
/// output is in flight.
#[tokio::test(flavor = "multi_thread")]
async fn output_resumes_when_worker_changes_owner() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&["attached-c1", "attached-c2", "attached-c3"], &[]).await;
    let programs = Programs::new(policy(directory.path())).unwrap();
    let builder = cluster.worker_builder("attached-w").job::<Process>(programs);
    cluster.adopt_worker(builder.start().await.unwrap());
    cluster.formed().await;
    let first_owner = cluster.ring_owner("attached-w");
    let reader = cluster.non_owner("attached-w");
    let worker = cluster.control(&reader).worker(NodeId::new("attached-w").unwrap());
    let (_program, mut output) = start(&worker, shell("seq 1 4000000")).await;
    let mut text = [Vec::new(), Vec::new()];
    assert!(read(&mut output, 6 << 20, &mut text).await);
    drop(cluster.take_control(&first_owner));
    assert!(read(&mut output, 14 << 20, &mut text).await);
    cluster.settled().await;
    let second_owner = cluster.ring_owner("attached-w");
    if second_owner != reader {
        let leaving = cluster.take_control(&second_owner);
        let leaves = tokio::spawn(async move { leaving.shutdown().await });
        assert!(read(&mut output, 22 << 20, &mut text).await);
        soon("the second owner shuts down", leaves).await.unwrap();
    }
    assert!(!read(&mut output, u64::MAX, &mut text).await);
    assert!(text[Stream::Stdout as usize] == numbers(4_000_000).as_bytes());
    assert_eq!(output.exit(), Some(Exit::Code(0)));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn program_continues_after_reader_disconnects() {
    let (program, mut output) = start(&fixture().worker(WORKER), shell("seq 1 1000000; exit 3")).await;
    assert!(read(&mut output, 1_000, &mut [Vec::new(), Vec::new()]).await);
    drop(output);
    let finished = soon("the program ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stdout_bytes), (Exit::Code(3), numbers(1_000_000).len() as u64));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_reader_is_attached_and_others_get_an_error() {
    let (program, mut former) =
        start(&fixture().worker(WORKER), shell("echo one; read x; echo two").open_stdin()).await;
    let mut text = [Vec::new(), Vec::new()];
    assert!(read(&mut former, 4, &mut text).await);
    let mut next = program.output();
    soon("the second reader replaces the first", next.begin()).await.unwrap();
    assert_eq!(soon("the first reader gets an error", former.next()).await, Some(Err(OutputError::Over)));
    assert!(former.next().await.is_none());
    program.write("\n").await.unwrap();
    let mut text = [Vec::new(), Vec::new()];
    assert!(!read(&mut next, u64::MAX, &mut text).await);
    assert_eq!(text[Stream::Stdout as usize], b"one\ntwo\n");

    let alone = fixture().run(WORKER, shell("read x").open_stdin()).await;
    let refused = soon("the reader is refused", alone.output().begin()).await;
    assert!(matches!(&refused, Err(OutputError::Refused(why)) if why.contains("its log")), "{refused:?}");
    alone.close_stdin().await.unwrap();
}

/// Once the first reader has acknowledged several megabytes of output, the worker discards them, so it must
/// refuse a second reader. The first reader must still get all of the output.
#[tokio::test(flavor = "multi_thread")]
async fn late_reader_does_not_displace_first_reader() {
    let (program, mut output) = start(&fixture().worker(WORKER), shell("seq 1 2000000")).await;
    let mut text = [Vec::new(), Vec::new()];
    assert!(read(&mut output, 6 << 20, &mut text).await);
    let refused = soon("the late reader is refused", program.output().begin()).await;
    assert!(
        matches!(&refused, Err(OutputError::Refused(why)) if why.contains("another reader")),
        "{refused:?}"
    );
    assert!(!read(&mut output, u64::MAX, &mut text).await);
    assert!(text[Stream::Stdout as usize] == numbers(2_000_000).as_bytes());
}

/// Writing to an exited program fails with `StdinClosed`, although its task lives on until the output has
/// been read.
#[tokio::test(flavor = "multi_thread")]
async fn exited_program_refuses_input() {
    let (program, mut output) = start(&fixture().worker(WORKER), shell("echo all").open_stdin()).await;
    until("the program exits", async || {
        let page = program.follow(u64::MAX, Duration::ZERO).await.unwrap();
        page.state == LogState::Ended(Exit::Code(0))
    })
    .await;
    until("a write is refused", async || {
        program.write("x").await == Err(CallError::Failed(ProcessError::StdinClosed))
    })
    .await;
    assert!(!read(&mut output, u64::MAX, &mut [Vec::new(), Vec::new()]).await);
    assert_eq!(output.exit(), Some(Exit::Code(0)));
}

/// A program ignores SIGTERM, and is blocked because nobody reads its output. Stopping it must still work: it
/// is killed after the grace period.
#[tokio::test(flavor = "multi_thread")]
async fn blocked_program_can_be_stopped() {
    let (program, mut output) = start(&fixture().worker(WORKER), shell("trap '' TERM; seq 1 4000000")).await;
    program.stop(Duration::from_secs(1)).await.unwrap();
    let finished = soon("the program ends", program.finished()).await.unwrap();
    let end = first("the reader sees the output end", async || match output.next().await {
        Some(Ok(_)) => None,
        end => Some(end),
    })
    .await;
    // How much output was in flight varies, but the reader must either get all of it or get an error.
    match end {
        None => assert_eq!(output.received(), finished.stdout_bytes),
        Some(end) => {
            assert_eq!(end, Err(OutputError::Over));
            assert!(output.received() < finished.stdout_bytes, "{finished:?}");
        }
    }
}
