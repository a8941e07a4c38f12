//! The Docker driver against Podman's Docker-compatible API.

use phalanx::CallError;
use phalanx_drivers::docker::{DockerError, Exec, Limits, Stream};
use test_kit::docker::Engine;
use tests::soon;

use crate::docker::fixture::{Fixture, TRAPS_SIGNALS, shell, text};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker, podman"]
async fn podman_containers_run_as_tasks() {
    let fixture = Fixture::start_on(Engine::Podman, |policy| policy.allow_exec().kept_max(1)).await;
    let limits = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(150), processes: Some(50) };
    let finished = fixture.finish(shell("echo out; echo err >&2; exit 3").limits(limits)).await;
    assert_eq!((finished.exit_code, finished.stdout_bytes, finished.stderr_bytes), (3, 4, 4), "{finished:?}");
    let status = fixture.finish(shell("while read line; do echo $line; done < /proc/self/status")).await;
    assert!(status.last_lines.contains(&"NoNewPrivs: 1".to_owned()), "{status:?}");

    let container = fixture.run(shell(TRAPS_SIGNALS).limits(limits)).await;
    fixture.ready(&container).await;
    let exec = Exec { command: ["cat", "/mark"].map(str::to_owned).into(), ..Exec::default() };
    assert_eq!(&soon("the command exits", container.exec(exec)).await.unwrap().stdout[..], b"first");
    let stats = soon("the stats arrive", container.stats()).await.unwrap();
    assert!(stats.memory_bytes > 0 && stats.memory_bytes_max == 64 << 20, "{stats:?}");
    container.stop(std::time::Duration::from_secs(20)).await.unwrap();
    assert_eq!(soon("the container exits", container.finished()).await.unwrap().exit_code, 5);
    let events = fixture.listener.events(container.task().id());
    assert_eq!(text(&events, Stream::Stdout), "ready\ncaught\n");
    assert_eq!(container.stats().await, Err(CallError::Failed(DockerError::NotRunning)));

    let kept = fixture.finish(shell("echo kept").keep()).await;
    assert_eq!(fixture.daemon.docker(&["logs", kept.kept.as_ref().unwrap()]), "kept\n");
    phalanx_drivers::docker::remove(&fixture.worker(), kept.kept.unwrap()).await.unwrap();
    fixture.shutdown().await;
}
