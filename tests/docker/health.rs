//! Health checks of containers.

use std::time::Duration;

use phalanx::TaskError;
use phalanx_drivers::docker::{Container, DockerError};
use phalanx_drivers::health::{HealthCheck, Probe};
use tests::{first, soon, until};

use crate::docker::fixture::{Fixture, TRAPS_SIGNALS, shell};

/// Returns a health check that runs `script` in the container, with no start period.
fn check(script: &str, timeout: Duration) -> HealthCheck {
    let mut check = HealthCheck::new(Probe::Command(["sh", "-c", script].map(str::to_owned).into()));
    (check.every, check.timeout) = (Duration::from_millis(100), timeout);
    (check.failures_max, check.start_period) = (2, Duration::ZERO);
    check
}

/// Waits until a container is stopped for failing its health check, and returns the reason.
async fn failure_reason(fixture: &Fixture, container: &Container) -> String {
    let end = soon("the container's task fails", container.finished()).await;
    assert!(matches!(end, Err(TaskError::Failed(DockerError::ExitedBadly(_)))), "{end:?}");
    let worker = fixture.worker();
    let note = first("the task's exit status is recorded", async || {
        worker.task_note(container.task().id()).await.ok()?
    })
    .await;
    note.ending.unwrap().words
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_that_fails_its_health_check_is_stopped() {
    let fixture = Fixture::start().await;
    let script = format!("touch /well; trap 'rm /well' USR2; {TRAPS_SIGNALS}");
    let health_check = check("test -e /well || { echo ill >&2; exit 4; }", Duration::from_secs(60));
    // Allow a start period, because the first check may run before the file exists.
    let mut lenient = health_check.clone();
    lenient.start_period = Duration::from_secs(600);
    let container = fixture.run(shell(&script).health_check(&lenient).unwrap()).await;
    fixture.ready(&container).await;
    let (worker, task) = (fixture.worker(), container.task().id().clone());
    until("the container is healthy", async || worker.task_health(&task).await == Ok(Some(true))).await;
    container.signal(12).await.unwrap();
    let why = failure_reason(&fixture, &container).await;
    assert_eq!(why, "its health check command has failed 2 times in a row");
    let log = worker.task_details(&task).await.unwrap().unwrap().log;
    assert!(log.iter().any(|line| line.ends_with("exit code 4: ill")), "{log:?}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn hanging_health_check_fails_and_is_not_started_again() {
    let fixture = Fixture::start().await;
    // A second command would exit at once, and its exit code would become the result of the last check. The test does
    // not count the commands, because a slow daemon may stop the container before it has started the first one.
    let hangs = check("mkdir /running || exit 9; sleep 100000", Duration::from_millis(200));
    let container = fixture.run(shell(TRAPS_SIGNALS).health_check(&hangs).unwrap()).await;

    let why = failure_reason(&fixture, &container).await;
    assert_eq!(why, "its health check command has failed 2 times in a row");
    let details = fixture.worker().task_details(container.task().id()).await.unwrap().unwrap();
    let still_running = "the previous health check command is still running: no response within 200ms";
    assert!(details.log.iter().any(|line| line.ends_with(still_running)), "{details:?}");
    fixture.shutdown().await;
}
