//! How containers exit, and that they are removed afterwards.

use std::time::Duration;

use phalanx::{CallError, TaskError};
use phalanx_drivers::docker::{DockerError, Run, Said};
use test_kit::docker::IMAGE;
use tests::{soon, until};

use crate::docker::fixture::{Fixture, IGNORES_SIGTERM, TRAPS_SIGNALS, shell};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_runs_the_image_command_and_is_removed_afterwards() {
    let fixture = Fixture::start().await;
    let container = fixture.run(Run::new(IMAGE)).await;
    let finished = soon("the container exits", container.finished()).await.unwrap();
    assert_eq!((finished.exit_code, finished.oom_killed, &finished.kept), (0, false, &None));
    assert_eq!(finished.last_lines, ["as the image says"]);
    assert_eq!((finished.stdout_bytes, finished.stderr_bytes), (18, 0));
    assert_eq!(
        fixture.daemon.containers(),
        Vec::<String>::new(),
        "the container should be removed before the task ends"
    );
    let events =
        fixture.listener.wait(container.task().id(), "both events arrive", |events| events.len() == 2).await;
    assert!(matches!(&events[0], Said::Started { image, .. } if image.starts_with("sha256:")), "{events:?}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn exit_codes_are_exact() {
    let fixture = Fixture::start().await;
    for (script, exit_code) in [("exit 7", 7), ("exit 255", 255), ("no-such-program", 127)] {
        assert_eq!(fixture.finish(shell(script)).await.exit_code, exit_code, "{script}");
    }
    // PID 1 ignores signals from inside its container. With an init process, the shell is not PID 1.
    assert_eq!(fixture.finish(shell("kill -TERM $$").init()).await.exit_code, 128 + 15);
    let absent = fixture.run(Run::new(IMAGE).command(["/no/such/program"])).await;
    let error = soon("the container fails to start", absent.finished()).await.unwrap_err();
    assert!(
        matches!(&error, TaskError::Failed(DockerError::Api { text, .. }) if text.contains("/no/such/program"))
    );
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn environment_directory_and_user_are_applied() {
    let fixture = Fixture::start().await;
    let run = shell("echo $FROM $GIVEN; pwd; id -u; id -g; cat /mark");
    let run = run.environment("GIVEN", "a b=c").directory("/work").user("1000:1001");
    let finished = fixture.finish(run).await;
    assert_eq!(finished.last_lines, ["image a b=c", "/work", "1000", "1001", "first"]);
    let entrypoint = Run::new(IMAGE).entrypoint(["/bin/echo", "one"]).command(["two"]);
    assert_eq!(fixture.finish(entrypoint).await.last_lines, ["one two"]);
    let read_only = shell("touch /x && echo writes; touch /tmp/x && echo memory").read_only();
    let memory = phalanx_drivers::docker::MountSource::Memory(1 << 20);
    let lines = fixture.finish(read_only.mount(memory, "/tmp")).await.last_lines;
    assert!(lines.contains(&"memory".to_owned()) && !lines.contains(&"writes".to_owned()), "{lines:?}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn signals_and_stop_requests_reach_the_container() {
    let fixture = Fixture::start().await;
    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    for wrong in [0, -1, 65, i32::MAX] {
        assert_eq!(container.signal(wrong).await, Err(CallError::Failed(DockerError::NoSuchSignal(wrong))));
    }
    container.signal(10).await.unwrap();
    let finished = soon("the container exits", container.finished()).await.unwrap();
    assert_eq!((finished.exit_code, finished.last_lines.last().unwrap().as_str()), (5, "caught"));

    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    container.stop(Duration::from_secs(60)).await.unwrap();
    assert_eq!(
        soon("the container exits before its grace period ends", container.finished())
            .await
            .unwrap()
            .exit_code,
        5
    );

    // Stopping the task has the same effect as stopping the container.
    let container = fixture.shell(TRAPS_SIGNALS).await;
    fixture.ready(&container).await;
    container.task().stop(Duration::from_secs(60)).await.unwrap();
    assert_eq!(soon("the container exits", container.finished()).await.unwrap().exit_code, 5);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_that_ignores_stop_is_killed_after_the_grace_period() {
    let fixture = Fixture::start().await;
    let container = fixture.shell(IGNORES_SIGTERM).await;
    fixture.ready(&container).await;
    container.stop(Duration::from_millis(300)).await.unwrap();
    assert_eq!(soon("the container is killed", container.finished()).await.unwrap().exit_code, 128 + 9);
    // With an init process, a program without signal handlers is terminated by SIGTERM.
    let container = fixture.run(shell("echo ready; sleep 1000").init()).await;
    fixture.ready(&container).await;
    container.stop(Duration::from_secs(60)).await.unwrap();
    assert_eq!(soon("the container exits", container.finished()).await.unwrap().exit_code, 128 + 15);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn aborted_task_and_stopped_worker_leave_no_container() {
    let mut fixture = Fixture::start().await;
    let container = fixture.shell(IGNORES_SIGTERM).await;
    fixture.ready(&container).await;
    container.task().stop(Duration::ZERO).await.unwrap();
    let end = soon("the task ends", container.finished()).await;
    assert!(matches!(end, Err(TaskError::Stopped) | Ok(_)), "{end:?}");
    until("no container is left", async || fixture.daemon.containers().is_empty()).await;

    let container = fixture.shell(IGNORES_SIGTERM).await;
    fixture.ready(&container).await;
    drop(fixture.cluster.take_worker(crate::docker::fixture::WORKER));
    until("no container is left", async || fixture.daemon.containers().is_empty()).await;
    fixture.shutdown().await;
}
