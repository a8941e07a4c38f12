//! Requests that the policy does not allow are refused before they reach the daemon.

use phalanx::TaskError;
use phalanx_drivers::docker::{DockerError, ImageError, MountSource, Pull, Run, load_bytes, pull};
use test_kit::docker::{IMAGE, archive, image};
use tests::soon;

use crate::docker::fixture::{Fixture, shell};

async fn refusal(fixture: &Fixture, run: Run) -> DockerError {
    let container = fixture.run(run).await;
    match soon("the task ends", container.finished()).await {
        Err(TaskError::Failed(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn each_run_option_needs_permission() {
    let fixture = Fixture::start().await;
    for image in ["alpine", "registry.example/busybox:test", "busybox/x", "BusyBox", "", "sha256:00"] {
        assert_eq!(refusal(&fixture, Run::new(image)).await, DockerError::ImageNotAllowed(image.to_owned()));
    }
    let true_ = || shell("true");
    for run in [
        true_().privileged(),
        true_().keep(),
        true_().network("host"),
        true_().network("container:x"),
        true_().port(80, 8080),
        true_().mount(MountSource::Host("/".to_owned()), "/host"),
        true_().mount(MountSource::Volume("data".to_owned()), "/data"),
        Run::new("busybox:other"),
        true_().pull(Pull::Always),
    ] {
        let error = refusal(&fixture, run.clone()).await;
        assert!(matches!(error, DockerError::Refused(_)), "{run:?}: {error:?}");
    }
    // The ID of an allowed image cannot be used instead of its name.
    let id = fixture.daemon.docker(&["images", "--quiet", "--no-trunc"]);
    let short = id.trim().strip_prefix("sha256:").unwrap()[..12].to_owned();
    assert_eq!(refusal(&fixture, Run::new(short.clone())).await, DockerError::ImageNotAllowed(short));
    let never = Run::new("busybox:other").pull(Pull::Never);
    assert_eq!(
        refusal(&fixture, never).await,
        DockerError::ImageNotFound("docker.io/library/busybox:other".to_owned())
    );
    let pulled = pull(&fixture.worker(), IMAGE).await;
    assert!(
        matches!(&pulled, Err(ImageError::Task(TaskError::Failed(DockerError::Refused(_))))),
        "{pulled:?}"
    );
    assert_eq!(fixture.listener.all(), [], "no container should have started");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn archive_over_the_size_limit_is_refused() {
    let fixture = Fixture::start_with(|policy| policy.allow_archives(4 << 20)).await;
    let mut large = archive(&image("large"), &[IMAGE]);
    large.resize((4 << 20) + 1, 0);
    let error = soon("the archive is refused", load_bytes(&fixture.worker(), large)).await.unwrap_err();
    assert_eq!(error, ImageError::Task(TaskError::Failed(DockerError::ArchiveTooLarge(4 << 20))));
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_is_privileged_only_on_request() {
    let fixture = Fixture::start_with(|policy| policy.allow_privileged()).await;
    let script = "cat /proc/self/status | head -n 60; test -e /dev/kmsg && echo has devices";
    let ordinary = fixture.finish(shell(script)).await.last_lines;
    assert!(ordinary.contains(&"NoNewPrivs:\t1".to_owned()), "{ordinary:?}");
    assert!(!ordinary.contains(&"has devices".to_owned()), "{ordinary:?}");
    let container = fixture.run(shell(script).privileged()).await;
    match soon("the container exits", container.finished()).await {
        Ok(finished) => {
            assert!(finished.last_lines.contains(&"has devices".to_owned()), "{:?}", finished.last_lines);
        }
        // Privileged mode needs all capabilities, so it fails if root on the host lacks one. The error still
        // shows that privileged mode was requested.
        Err(TaskError::Failed(DockerError::Api { text, .. })) => assert!(text.contains("caps"), "{text}"),
        other => panic!("{other:?}"),
    }
    fixture.shutdown().await;
}
