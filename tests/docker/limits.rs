//! Resource limits of a single container, and the policy's limits across all containers.

use phalanx::TaskError;
use phalanx_drivers::docker::{DockerError, Limits, MountSource};
use test_kit::docker::Engine;
use tests::{first, soon, until};

use crate::docker::fixture::{Fixture, IGNORES_SIGTERM, shell};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn memory_and_process_limits_are_enforced() {
    let all = Limits { memory_bytes: Some(32 << 20), processes: Some(20), cpu_percent: Some(150) };
    let fixture = Fixture::start_with(|policy| policy.limits(all)).await;
    // A requested limit above the policy's limit is lowered to it.
    let requested = Limits { memory_bytes: Some(1 << 40), ..Limits::default() };
    let greedy = shell("exec dd if=/dev/zero of=/dev/null bs=128M count=1").limits(requested);
    // The container is always killed, but the daemon may see the exit before the OOM event, so retry.
    first("the daemon reports the OOM kill", async || {
        let finished = fixture.finish(greedy.clone()).await;
        assert_eq!(finished.exit_code, 128 + 9, "{finished:?}");
        finished.oom_killed.then_some(())
    })
    .await;

    let modest = fixture.finish(shell("dd if=/dev/zero of=/dev/null bs=1M count=1")).await;
    assert_eq!((modest.exit_code, modest.oom_killed), (0, false));

    let script = "i=0; while test $i -lt 40; do sleep 1000 & i=$((i+1)); done; echo all";
    let finished = fixture.finish(shell(script)).await;
    assert!(finished.exit_code != 0 && !finished.last_lines.contains(&"all".to_owned()), "{finished:?}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker, cgroup v1"]
async fn a_limit_that_the_daemon_cannot_hold_refuses_the_container() {
    let fixture = Fixture::start_on(Engine::DockerWithoutLimits, |policy| policy).await;
    let container = fixture.shell("echo unlimited").await;
    let end = soon("the container is refused", container.finished()).await;
    let Err(TaskError::Failed(DockerError::Invalid(why))) = &end else { panic!("{end:?}") };
    assert!(why.contains("PIDs limit discarded"), "{why}");
    until("the container is removed", async || fixture.daemon.containers().is_empty()).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn policy_limits_running_and_kept_containers() {
    let fixture = Fixture::start_with(|policy| policy.containers_max(2).kept_max(1)).await;
    let running = [fixture.shell(IGNORES_SIGTERM).await, fixture.shell(IGNORES_SIGTERM).await];
    for container in &running {
        fixture.ready(container).await;
    }
    let third = fixture.shell("true").await;
    let end = soon("the container is refused", third.finished()).await;
    assert_eq!(end, Err(TaskError::Failed(DockerError::TooMany(2))));
    for container in running {
        container.signal(9).await.unwrap();
        soon("the container exits", container.finished()).await.unwrap();
    }
    let kept = fixture.finish(shell("echo kept").keep()).await;
    let second = fixture.run(shell("true").keep()).await;
    assert_eq!(
        soon("the container is refused", second.finished()).await,
        Err(TaskError::Failed(DockerError::TooManyKept(1)))
    );
    assert_eq!(fixture.daemon.docker(&["logs", kept.kept.as_ref().unwrap()]), "kept\n");
    phalanx_drivers::docker::remove(&fixture.worker(), kept.kept.unwrap()).await.unwrap();
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn allowed_directories_and_volumes_are_mounted() {
    use phalanx_drivers::docker::Access;
    let shared = tempfile::tempdir().unwrap();
    std::fs::write(shared.path().join("in"), "from outside").unwrap();
    let fixture = Fixture::start_with(|policy| {
        policy.allow_directory(shared.path(), Access::ReadWrite).allow_volume("data", Access::ReadWrite)
    })
    .await;
    let host = || MountSource::Host(shared.path().to_str().unwrap().to_owned());
    let volume = || MountSource::Volume("data".to_owned());
    let writes = shell("cat /host/in; echo from inside > /host/out; echo stays > /data/file");
    let finished = fixture.finish(writes.mount(host(), "/host").mount(volume(), "/data")).await;
    assert_eq!((finished.exit_code, &finished.last_lines[..]), (0, &["from outside".to_owned()][..]));
    assert_eq!(std::fs::read_to_string(shared.path().join("out")).unwrap(), "from inside\n");
    let reads =
        shell("cat /data/file; echo x > /data/file || echo refused").mount_read_only(volume(), "/data");
    let lines = fixture.finish(reads).await.last_lines;
    assert!(lines.contains(&"stays".to_owned()) && lines.contains(&"refused".to_owned()), "{lines:?}");
    fixture.shutdown().await;
}
