//! Container output: complete, ordered, separated by stream and rate-limited.

use phalanx_drivers::docker::{Said, Stream};
use tests::soon;

use crate::docker::fixture::{Fixture, shell, text};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn stdout_and_stderr_arrive_separately_with_exact_offsets() {
    let fixture = Fixture::start().await;
    let container = fixture.shell("echo out; echo err >&2; echo -n more; head -c 200000 /dev/zero >&2").await;
    let finished = soon("the container exits", container.finished()).await.unwrap();
    assert_eq!((finished.stdout_bytes, finished.stderr_bytes), (8, 200_004));
    let length = |events: &[Said], stream| text(events, stream).len();
    let is_complete =
        |events: &[Said]| length(events, Stream::Stdout) == 8 && length(events, Stream::Stderr) == 200_004;
    let events = fixture.listener.wait(container.task().id(), "all output arrives", is_complete).await;
    assert_eq!(text(&events, Stream::Stdout), "out\nmore");
    assert_eq!(text(&events, Stream::Stderr), format!("err\n{}", "\0".repeat(200_000)));
    let mut next = 0;
    for events in &events {
        let Said::Output(chunk) = events else { continue };
        assert_eq!(chunk.offset, next);
        next += chunk.bytes.len() as u64;
    }
    assert_eq!(next, 200_012);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn excess_output_is_reported_as_skipped_and_last_lines_are_kept() {
    let fixture = Fixture::start_with(|policy| policy.event_bytes_per_second_max(100_000)).await;
    let script =
        "yes aaaaaaaaaaaaaaa | head -n 500000; i=0; while test $i -lt 60; do echo $i; i=$((i+1)); done";
    let container = fixture.shell(script).await;
    let finished = soon("the container exits", container.finished()).await.unwrap();
    let numbers: String = (0..60).map(|number| format!("{number}\n")).collect();
    let bytes = 500_000 * 16 + numbers.len() as u64;
    assert_eq!(finished.stdout_bytes, bytes);
    let expected: Vec<String> = (10..60).map(|number| number.to_string()).collect();
    assert_eq!(finished.last_lines, expected);
    let accounted = |events: &[Said]| {
        let mut next = 0;
        for events in events {
            match events {
                Said::Output(chunk) if chunk.offset == next => next += chunk.bytes.len() as u64,
                Said::Skipped { from, to } if *from == next => next = *to,
                Said::Output(_) | Said::Skipped { .. } => return false,
                _ => {}
            }
        }
        next == bytes
    };
    let events = fixture
        .listener
        .wait(container.task().id(), "each byte is delivered or reported as skipped", accounted)
        .await;
    assert!(events.iter().any(|events| matches!(events, Said::Skipped { .. })));

    let quiet = fixture.run(shell("echo unheard").without_output_events()).await;
    assert_eq!(soon("the container exits", quiet.finished()).await.unwrap().last_lines, ["unheard"]);
    let quiet_events = fixture.listener.events(quiet.task().id());
    assert!(
        !quiet_events.iter().any(|events| matches!(events, Said::Output(_) | Said::Skipped { .. })),
        "{quiet_events:?}"
    );
    fixture.shutdown().await;
}
