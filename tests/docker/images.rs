//! Loading images from archives and pulling them from a registry.

use bytes::Bytes;
use futures_util::stream;
use phalanx::TaskError;
use phalanx_drivers::docker::{DockerError, ImageError, Pull, Run, Said, load, load_bytes, pull};
use test_kit::docker::{IMAGE, archive, image};
use tests::soon;

use crate::docker::fixture::{Fixture, shell};
use crate::docker::registry::Registry;

fn failed<T: std::fmt::Debug>(result: Result<T, ImageError>) -> DockerError {
    match result {
        Err(ImageError::Task(TaskError::Failed(error))) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn archive_sent_in_chunks_loads_a_runnable_image() {
    let fixture = Fixture::start().await;
    let archive = archive(&image("second"), &[IMAGE, "busybox:also"]);
    let chunks: Vec<Result<Bytes, String>> =
        archive.chunks(100_000).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
    let loaded = soon("the image is loaded", load(&fixture.worker(), stream::iter(chunks))).await.unwrap();
    assert_eq!(loaded, ["docker.io/library/busybox:test", "docker.io/library/busybox:also"]);
    for name in [IMAGE, "busybox:also"] {
        let run = Run::new(name).pull(Pull::Never).command(["cat", "/mark"]);
        assert_eq!(fixture.finish(run).await.last_lines, ["second"]);
    }
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn invalid_or_interrupted_archive_changes_nothing() {
    let fixture = Fixture::start().await;
    let complete = archive(&image("broken"), &[IMAGE]);
    let broken: Vec<Result<Bytes, String>> =
        vec![Ok(complete.clone().into()), Ok(Bytes::from(vec![0; 1_000])), Err("the disk failed".to_owned())];
    let error = failed(soon("the load fails", load(&fixture.worker(), stream::iter(broken))).await);
    assert!(matches!(error, DockerError::LoadFailed(_)), "{error:?}");
    let run = || Run::new(IMAGE).command(["cat", "/mark"]);
    assert_eq!(
        fixture.finish(run()).await.last_lines,
        ["first"],
        "an interrupted load should have no effect, even if only padding was missing"
    );
    let error = failed(soon("the load fails", load_bytes(&fixture.worker(), vec![b'x'; 5_000])).await);
    assert!(matches!(error, DockerError::LoadFailed(_)), "{error:?}");
    // The policy allows images by name, so an unnamed image could never be run.
    let nameless = archive(&image("nameless"), &[]);
    let error = failed(soon("the load fails", load_bytes(&fixture.worker(), nameless)).await);
    assert!(
        matches!(&error, DockerError::LoadFailed(text) if text.contains("contains no named image")),
        "{error:?}"
    );
    assert_eq!(fixture.finish(run()).await.last_lines, ["first"]);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn archive_cannot_claim_disallowed_names() {
    let fixture = Fixture::start().await;
    fixture.daemon.docker(&["tag", IMAGE, "payroll:1"]);
    let ids = |fixture: &Fixture| fixture.daemon.docker(&["images", "--no-trunc", "--quiet", "payroll:1"]);
    let before = ids(&fixture);
    let hijacking = archive(&image("taking"), &["payroll:1", "other:1", IMAGE]);
    let error = failed(soon("the load fails", load_bytes(&fixture.worker(), hijacking)).await);
    assert!(matches!(error, DockerError::ImageNotAllowed(_)), "{error:?}");
    assert_eq!(ids(&fixture), before, "the name should still refer to the original image");
    assert_eq!(fixture.daemon.docker(&["images", "--quiet", "other"]), "");
    fixture.shutdown().await;
}

/// After an archive fails to load, an existing image name must still refer to its original image. The risk is
/// that the Docker daemon reassigns the archive's first name before it finds that the second name is invalid.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn partly_loaded_archive_claims_no_names() {
    let fixture = Fixture::start().await;
    fixture.daemon.docker(&["tag", IMAGE, "payroll:1"]);
    let ids = |fixture: &Fixture| fixture.daemon.docker(&["images", "--no-trunc", "--quiet", "payroll:1"]);
    let before = ids(&fixture);
    let hijacking = archive(&image("taking"), &["payroll:1", "untagged"]);
    failed(soon("the load fails", load_bytes(&fixture.worker(), hijacking)).await);
    assert_eq!(ids(&fixture), before, "the name should still refer to the original image");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn missing_image_is_pulled_with_progress_events() {
    let registry = Registry::start(&image("pulled"));
    let name = registry.image("app:1");
    let pattern = registry.image("app");
    let fixture = Fixture::start_with(|policy| policy.allow_image(pattern).allow_pull()).await;
    let container = fixture.run(Run::new(&name).command(["cat", "/mark"])).await;
    let finished = soon("the image is pulled and runs", container.finished()).await.unwrap();
    assert_eq!(finished.last_lines, ["pulled"]);
    let has_progress = |events: &[Said]| events.iter().any(|events| matches!(events, Said::Pulling(_)));
    fixture.listener.wait(container.task().id(), "progress", has_progress).await;
    // The image is now present, so only an explicit pull contacts the registry.
    registry.close();
    assert_eq!(fixture.finish(Run::new(&name).command(["cat", "/mark"])).await.exit_code, 0);
    let error = failed(soon("the pull fails", pull(&fixture.worker(), &name)).await);
    assert!(matches!(error, DockerError::PullFailed { .. }), "{error:?}");
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn image_missing_from_the_registry_is_not_found() {
    let registry = Registry::start(&image("pulled"));
    let pattern = registry.image("*");
    let fixture = Fixture::start_with(|policy| policy.allow_image(pattern).allow_pull()).await;
    let id = soon("the image is pulled", pull(&fixture.worker(), registry.image("app:1"))).await.unwrap();
    assert!(id.starts_with("sha256:"), "{id}");
    let absent = registry.image("absent:1");
    let container = fixture.run(Run::new(&absent)).await;
    let end = soon("the task ends", container.finished()).await;
    assert_eq!(end, Err(TaskError::Failed(DockerError::ImageNotFound(absent))));
    // The registry does not reveal to unauthorized clients whether a private image exists.
    let error = failed(soon("the pull fails", pull(&fixture.worker(), registry.image("private:1"))).await);
    assert!(matches!(&error, DockerError::PullFailed { text, .. } if text.contains("denied")), "{error:?}");
    assert_eq!(fixture.finish(shell("true")).await.exit_code, 0);
    fixture.shutdown().await;
}
