//! Batch items in containers.

#[allow(dead_code, reason = "the process tests use the rest")]
#[path = "../../crates/phalanx-drivers/tests/items/batch.rs"]
mod batch;

use std::sync::Arc;
use std::time::Duration;

use phalanx::{JobHandler, NodeId, SystemEntropy};
use phalanx_drivers::docker::Containers;
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{Cause, Command, ItemRun, WarningKind};
use tests::CLUSTER_NAME;

use self::batch::{Batch, command, failure, scripts, warning};
use crate::docker::fixture::Fixture;
use crate::docker::registry::Registry;
use test_kit::docker::{IMAGE, image};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_items_pass_the_policy_and_exchange_only_regular_files() {
    let fixture = Fixture::start().await;
    let name = NodeId::new("items-w").unwrap();
    let cache = tempfile::tempdir().unwrap();
    let policy = fixture.policy().cache_in(cache.path());
    let containers = Containers::open(policy, CLUSTER_NAME, &name, &SystemEntropy::new()).await.unwrap();
    let command_in = |image: &str, command| Command { image: Some(image.to_owned()), ..command };
    let (launcher, chunks) = (containers.launcher().unwrap(), Arc::default());
    let mut batch = Batch { launcher, command: command_in("alpine", scripts()), chunks };
    assert!(batch.launcher.check(&batch.template()).is_err());
    assert_eq!(failure(&batch.run("true").await).0, Cause::NotStarted);

    batch.launcher.release(batch::ID);
    let script = "cat $0 lib/data > $1; busybox ln $1 out/same; echo $PHALANX_INDEX";
    batch.command = command_in(IMAGE, command(&["sh", "-c", script, "{in}", "{out}"]));
    batch.upload("lib/data", b"upload").await;
    let (path, text) = (format!("{0}/{0}", "long".repeat(50)), "0123456789".repeat(60_000));
    let end = batch.attempt(batch.file_item(&path, text.as_bytes()).await).await;
    assert!(batch.files(&end).await == [format!("{path}={text}upload"), format!("same={text}upload")]);
    assert_eq!(batch.text(&end.output).await, "7\n");

    batch.launcher.release(batch::ID);
    batch.command = command_in(IMAGE, scripts());
    assert_eq!(failure(&batch.run("echo oops >&2; exit 3").await), (Cause::Exit(3), "oops"));
    assert!(failure(&batch.run("busybox ln -s /bin/busybox out/link").await).1.contains("out/link,"));
    let end =
        batch.run("cd out; busybox mkdir d; printf 1 > d/a; busybox ln -s a d/b; busybox ln -s d e").await;
    assert_eq!(batch.files(&end).await, ["d/a=1", "d/b=1", "e/a=1", "e/b=1"]);
    assert_eq!(batch.output("busybox rmdir out").await, "");
    let step = batch.step_item("cd inputs; echo *; cat a/y/z", &["a/", "a/y/z", "b/"]).await;
    assert_eq!(batch.text(&batch.attempt(step).await.output).await, "a b\na/y/z");
    let slow = batch.item("trap exit TERM; echo started; printf part > $2; sleep 60 & wait");
    let probe = slow.probe.clone();
    let mut end = batch.attempt(ItemRun { timeout: Some(Duration::from_secs(1)), ..slow }).await;
    assert_eq!((failure(&end).0, &*batch.text(&end.output).await), (Cause::Timeout, "started\n"));
    assert_eq!(probe.lock().output.as_ref().unwrap().sizes()[0], 8);
    end.load_partial_files(&*batch.chunks).await.unwrap();
    assert_eq!(batch.text(&end.files[0].content).await, "part");
    check_verdicts(&batch).await;
    check_trees(&batch).await;
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: docker"]
async fn container_comes_from_a_private_registry_and_gets_only_reserved_gpus() {
    let fixture = Fixture::without_worker().await;
    let registry = Registry::start_with(&image("private"), Some("YW5uOmE6Yj8/Pz4+Pg=="));
    let (name, cache) = (NodeId::new("items-w").unwrap(), tempfile::tempdir().unwrap());
    let policy = fixture.policy().allow_image(registry.image("app")).allow_pull().cache_in(cache.path());
    let containers = Containers::open(policy, CLUSTER_NAME, &name, &SystemEntropy::new()).await.unwrap();
    let command = Command { image: Some(registry.image("app:1")), ..scripts() };
    let batch = Batch { launcher: containers.launcher().unwrap(), command, chunks: Arc::default() };
    let script = "echo $(cat /mark) $PHALANX_REGISTRY_LOGIN $NVIDIA_VISIBLE_DEVICES $CUDA_VISIBLE_DEVICES";
    let with_login = |login: &'static str| {
        let secrets = SecretValues(vec![("PHALANX_REGISTRY_LOGIN=login".parse().unwrap(), login.into())]);
        ItemRun { secrets: secrets.into(), ..batch.item(script) }
    };
    assert_eq!(failure(&batch.run(script).await).0, Cause::NotStarted);
    for (login, expected) in [("hunter2", "USER:PASSWORD"), ("ann:hunter2", "*** is wrong")] {
        let end = batch.attempt(with_login(login)).await;
        let (_, message) = failure(&end);
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
    }
    let end = batch.attempt(with_login("ann:a:b???>>>\n")).await;
    assert_eq!(batch.text(&end.output).await, "private\n", "{end:?}");

    let devices = vec![("CUDA_VISIBLE_DEVICES".to_owned(), "2,5".to_owned())];
    let end = batch.attempt(ItemRun { devices, ..batch.item(script) }).await;
    assert_eq!(batch.text(&end.output).await, "private 2,5 0,1\n", "{end:?}");
    fixture.shutdown().await;
}

/// Runs two batches with the same uploads and shared files, of which only the first fetches them.
async fn check_trees(batch: &Batch) {
    let trees = batch.sample_trees().await;
    let script = "cat src/link src/large $(find data -name model) && [ src/small -ot src/large ] && ! echo > data/model";
    for store in [batch.chunks.clone(), Arc::default()] {
        batch.launcher.release(batch::ID);
        let end = batch.attempt(ItemRun { uploads: Some(trees.clone()), store, ..batch.item(script) }).await;
        assert_eq!((warning(&end), end.output.size()), (Some(WarningKind::NoFile), 304_000));
    }
}

/// Runs items that exit with 0, although their results may be wrong or missing.
async fn check_verdicts(batch: &Batch) {
    let needs = Arc::new(phalanx::Resources::new().memory(32 << 20));
    let stopped = batch.item("(trap 'sleep 0.2; echo saved; exit' TERM; sleep 60 & wait) & wait");
    let probe = stopped.probe.clone();
    let (late, stuck, daemon, elsewhere, recent, killed, stopped) = tokio::join!(
        batch.run("(sleep 2; printf late > $2) &"),
        batch.run("sleep 90 | cat &"),
        batch.run("touch $2; sleep 90 &"),
        batch.run("touch model"),
        batch.run("busybox find in -mtime -1"),
        batch.attempt(ItemRun { needs, ..batch.item("dd if=/dev/zero bs=200M count=1 | cat") }),
        batch.attempt(ItemRun { timeout: Some(Duration::from_secs(10)), ..stopped }),
    );
    assert_eq!([batch.files(&late).await, batch.files(&daemon).await], [["7=late"], ["7="]]);
    assert_eq!([failure(&stuck).0, failure(&killed).0], [Cause::Aborted, Cause::OutOfMemory]);
    assert!(probe.lock().usage.peak_memory.is_some());
    let expected = [WarningKind::KilledProcess, WarningKind::DiscardedFile, WarningKind::NoFile];
    assert_eq!([&daemon, &elsewhere, &recent].map(warning), expected.map(Some));
    assert_eq!([batch.text(&recent.output).await, batch.text(&stopped.output).await], ["in\n", "saved\n"]);
}
