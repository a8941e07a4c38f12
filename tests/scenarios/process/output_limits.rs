//! A flood of output stays within the log and event limits, and the omitted ranges are reported.

use std::time::Duration;

use phalanx_drivers::process::{Exit, LogState, Said};
use tests::soon;

use super::fixture::{CAPPED, fixture, shell};

/// The number of bytes that the test program writes.
const WRITTEN: u64 = 20_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn output_flood_is_bounded_and_gaps_are_reported() {
    let program = fixture().run(CAPPED, shell(&format!("yes | head -c {WRITTEN}"))).await;
    let finished = soon("the flood ends", program.finished()).await.unwrap();
    assert_eq!((finished.exit, finished.stdout_bytes, finished.stderr_bytes), (Exit::Code(0), WRITTEN, 0));
    assert_eq!(finished.last_lines, vec!["y"; 50]);

    // In the events, the sent and skipped ranges together cover all output in order, and little is sent.
    let is_complete = |reported: &[Said]| match reported.last() {
        Some(Said::Output(chunk)) => chunk.offset + chunk.bytes.len() as u64 == WRITTEN,
        Some(Said::Skipped { to, .. }) => *to == WRITTEN,
        _ => false,
    };
    let reported = fixture().event_log.wait(&program, "the events reach the last offset", is_complete).await;
    let (mut offset, mut sent) = (0, 0);
    for reported in &reported[1..] {
        offset = match reported {
            Said::Output(chunk) => {
                assert_eq!(chunk.offset, offset);
                sent += chunk.bytes.len() as u64;
                offset + chunk.bytes.len() as u64
            }
            Said::Skipped { from, to } => {
                assert_eq!(*from, offset);
                *to
            }
            other => panic!("{other:?}"),
        };
    }
    assert!(sent < WRITTEN / 4, "{sent} bytes were sent as events");

    // In the log, one gap is followed by the rest of the output.
    let page = program.follow(0, Duration::ZERO).await.unwrap();
    let gap = page.gap.expect("the oldest segments were dropped");
    assert_eq!(gap.from, 0);
    // At least three quarters of the size limit is retained, minus the records' length prefixes.
    assert!((WRITTEN - (2 << 20)..WRITTEN - (1_500 << 10)).contains(&gap.to), "{gap:?}");
    let mut next = gap.to;
    let mut page = page;
    loop {
        for chunk in &page.chunks {
            assert_eq!(chunk.offset, next);
            next += chunk.bytes.len() as u64;
            assert!(
                chunk.bytes.iter().zip(chunk.offset..).all(|(byte, at)| *byte == b"y\n"[(at % 2) as usize])
            );
        }
        assert_eq!(page.next, next);
        if page.state != LogState::GoesOn {
            break;
        }
        page = program.follow(next, Duration::ZERO).await.unwrap();
        assert_eq!(page.gap, None);
    }
    assert_eq!((next, page.state), (WRITTEN, LogState::Ended(Exit::Code(0))));

    let task = program.task().id();
    let name = format!("task-{}-{}-{}", task.0.caller.node, task.0.caller.generation, task.0.sequence);
    let directory = fixture().directory.join("capped/logs").join(name);
    let sizes = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len());
    assert!(sizes.sum::<u64>() <= (2 << 20) + 1_000);
}
