//! Containers left behind by a killed worker.

use std::process::{Command, Stdio};
use std::time::Duration;

use phalanx::{CallError, OnDisconnect, TaskError};
use phalanx_drivers::docker::{Container, DockerError, Orphan, load_bytes, orphans, remove, run};
use test_kit::Process;
use test_kit::docker::{IMAGE, archive, image};
use tests::{first, known_result, soon, until};

use crate::docker::fixture::{Fixture, IGNORES_SIGTERM, TRAPS_SIGNALS, WORKER, shell};

/// Starts a worker in a separate process.
fn start_worker(fixture: &Fixture, on_orphans: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_container-worker"));
    command.arg(fixture.cluster.secret.expose()).arg(fixture.cluster.addresses()[0].to_string());
    command.arg(WORKER).arg(fixture.daemon.socket()).arg(on_orphans);
    Process::spawn(command.stdin(Stdio::null())).unwrap()
}

async fn start_worker_with_image(fixture: &Fixture, on_orphans: &str) -> Process {
    let worker = start_worker(fixture, on_orphans);
    let archive = archive(&image("first"), &[IMAGE]);
    first("the worker loads the image", async || load_bytes(&fixture.worker(), archive.clone()).await.ok())
        .await;
    worker
}

/// Starts a container and then kills its worker.
async fn make_orphan(fixture: &Fixture, on_orphans: &str) -> Container {
    let mut worker = start_worker_with_image(fixture, on_orphans).await;
    let container =
        soon("the container starts", run(&fixture.worker(), shell(IGNORES_SIGTERM))).await.unwrap();
    fixture.ready(&container).await;
    worker.kill();
    assert_eq!(fixture.daemon.containers().len(), 1, "the container should outlive its worker");
    container
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn restarted_worker_removes_its_orphans() {
    let fixture = Fixture::without_worker().await;
    let container = make_orphan(&fixture, "remove").await;
    // Containers that Phalanx did not create must be left alone.
    let foreign = ["run", "--detach", "--network=none", "--name=foreign", IMAGE, "sleep", "1000"];
    fixture.daemon.docker(&foreign);
    let _again = start_worker(&fixture, "remove");
    until("the orphan is removed", async || fixture.daemon.containers() == ["foreign"]).await;
    assert_eq!(
        known_result("the orphan's task is reported as lost", async || container.finished().await).await,
        Err(TaskError::Lost)
    );
    let left = first("the worker responds", async || orphans(&fixture.worker()).await.ok()).await;
    assert_eq!(left, []);
    fixture.daemon.docker(&["rm", "--force", "foreign"]);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn report_policy_lists_orphans_and_removes_them_on_request() {
    let fixture = Fixture::without_worker().await;
    let container = make_orphan(&fixture, "report").await;
    let _again = start_worker(&fixture, "report");
    let left = first("the orphan is listed", async || orphans(&fixture.worker()).await.ok()).await;
    let [Orphan { container: id, task, is_running: true, is_kept: false, .. }] = &left[..] else {
        panic!("{left:?}")
    };
    assert_eq!(*task, container.task().id().to_string());
    for wrong in ["", &id[..12], "../..", "foreign"] {
        let error = remove(&fixture.worker(), wrong).await;
        assert_eq!(error, Err(CallError::Failed(DockerError::NoSuchContainer(wrong.to_owned()))));
    }
    // The container of a running task is not an orphan.
    let running = soon("the container starts", run(&fixture.worker(), shell(IGNORES_SIGTERM))).await.unwrap();
    fixture.ready(&running).await;
    assert_eq!(orphans(&fixture.worker()).await.unwrap(), left);
    remove(&fixture.worker(), id.clone()).await.unwrap();
    assert_eq!(orphans(&fixture.worker()).await.unwrap(), []);
    running.signal(9).await.unwrap();
    soon("the container exits", running.finished()).await.unwrap();
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn deadlines_hold_while_the_worker_is_frozen_or_dead() {
    let fixture = Fixture::without_worker().await;
    let mut worker = start_worker_with_image(&fixture, "remove").await;
    let has_exited =
        |code: u8| !fixture.daemon.docker(&["ps", "-aq", &format!("--filter=exited={code}")]).is_empty();
    let leasing = fixture.worker().on_disconnect(OnDisconnect::StopAfter { milliseconds: 10_000 });
    fixture.ready(&run(&leasing, shell(TRAPS_SIGNALS)).await.unwrap()).await;
    fixture.ready(&fixture.run(shell(IGNORES_SIGTERM).timeout(Duration::from_secs(1))).await).await;
    worker.signal("STOP").unwrap();
    until("the container with a timeout is killed", async || has_exited(137)).await;
    worker.kill();
    until("the container with a lease gets its stop signal", async || has_exited(5)).await;
    fixture.cluster.shutdown().await;
}
