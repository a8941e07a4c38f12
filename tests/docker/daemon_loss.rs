//! Losing the daemon while containers are running.

use std::path::PathBuf;
use std::time::Duration;

use phalanx::TaskError;
use phalanx_drivers::docker::{DockerError, Said, Stream};
use tests::{soon, until};

use crate::docker::fixture::{Fixture, TRAPS_SIGNALS, shell};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn stopping_the_daemon_ends_container_tasks() {
    let mut fixture = Fixture::start_with(|policy| policy.daemon_away_max(Duration::from_secs(2))).await;
    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    fixture.daemon.stop().await;
    let end = soon("the task ends", container.finished()).await;
    // Both outcomes are valid, because the daemon can exit before it has reported the container's exit code.
    match end {
        Ok(finished) => assert_eq!(finished.exit_code, 5),
        Err(TaskError::Failed(DockerError::DaemonLost(_))) => {}
        other => panic!("{other:?}"),
    }
    let next = fixture.shell("true").await;
    let end = soon("the next container is refused", next.finished()).await;
    assert!(matches!(end, Err(TaskError::Failed(DockerError::DaemonAbsent(_)))), "{end:?}");
    fixture.daemon.launch(&[]).await.unwrap();
    assert_eq!(fixture.finish(shell("echo again")).await.last_lines, ["again"]);
    until("leftover containers are removed", async || fixture.daemon.containers().is_empty()).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn task_fails_if_a_killed_daemon_does_not_return() {
    let mut fixture = Fixture::start_with(|policy| policy.daemon_away_max(Duration::from_secs(1))).await;
    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    fixture.daemon.kill().await;
    let end = soon("the task ends", container.finished()).await;
    assert!(matches!(end, Err(TaskError::Failed(DockerError::DaemonLost(_)))), "{end:?}");
    let events = fixture.listener.events(container.task().id());
    assert!(events.iter().any(|events| matches!(events, Said::DaemonLost(_))), "{events:?}");
    fixture.daemon.launch(&[]).await.unwrap();
    until("leftover containers are removed", async || fixture.daemon.containers().is_empty()).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn task_survives_a_daemon_restart_with_live_restore() {
    let mut fixture = Fixture::start().await;
    fixture.daemon.stop().await;
    fixture.daemon.launch(&["--live-restore"]).await.unwrap();

    // Docker can drop a line that arrives just as it exits, so the container waits until the daemon is down.
    let script = "trap 'echo after; exit 6' USR1; echo ready; until test -e /tmp/down; do sleep 0.05; done; \
                  echo during; touch /tmp/written; while :; do sleep 0.05; done";
    let container = fixture.shell(script).await;
    fixture.ready(&container).await;
    let name = &fixture.daemon.containers()[0];
    let pid = fixture.daemon.docker(&["inspect", "--format", "{{.State.Pid}}", name]);
    let files: PathBuf = ["/proc", pid.trim(), "root", "tmp"].iter().collect();

    fixture.daemon.stop().await;
    std::fs::write(files.join("down"), "").unwrap();
    until("the container writes output", async || files.join("written").exists()).await;
    fixture.daemon.launch(&["--live-restore"]).await.unwrap();

    let back = |events: &[Said]| events.iter().any(|events| matches!(events, Said::DaemonBack));
    fixture.listener.wait(container.task().id(), "the daemon is back", back).await;
    container.signal(10).await.unwrap();
    let finished = soon("the container exits", container.finished()).await.unwrap();
    assert_eq!(finished.exit_code, 6);
    assert_eq!(finished.last_lines, ["ready", "during", "after"]);
    fixture.listener.wait_text(&container, Stream::Stdout, "ready\nduring\nafter\n").await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn task_ends_when_its_container_is_removed_externally() {
    let fixture = Fixture::start().await;
    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    fixture.daemon.docker(&["rm", "--force", &fixture.daemon.containers()[0]]);
    assert_eq!(soon("the container exits", container.finished()).await.unwrap().exit_code, 128 + 9);
    fixture.shutdown().await;
}
